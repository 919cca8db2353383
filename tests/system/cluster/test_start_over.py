"""A project can be added again after its config has been deleted."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.node_commands import cli
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster

CONFIG = "connect-four"


def test_a_deleted_config_starts_over_with_a_new_first_model(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    project = str(tmp_path / "project")
    cli("init", project)
    cluster = TestCluster(tmp_path / "cluster", voters=1)
    cluster.configure_nodes()
    voter = cluster.nodes["v1"]
    monkeypatch.setenv("RINGRIFT_API", voter.url)
    try:
        cluster.start_nodes()
        cli("pause")
        cli("projects", "add", project, "--no-gpus", "--no-try")
        cli("configs", "delete", CONFIG, "--yes", "--stop")

        cli("projects", "add", project, "--no-gpus")
        cli("resume")

        models = wait_until(lambda: voter.get("/models")["models"], "the first model", 60.0)
        assert (models[0]["config"], models[0]["generation"]) == (CONFIG, 0)
    finally:
        cluster.stop()

"""The project that `ringrift-node init` creates learns on a real node."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.node_commands import cli
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-learning")]


def test_the_starter_project_promotes_a_stronger_model(tmp_path: Path) -> None:
    cluster, project = TestCluster(tmp_path / "cluster", voters=1), tmp_path / "My Game"
    cli("init", str(project))
    try:
        cluster.start()
        voter = cluster.nodes["v1"]
        cli("projects", "add", str(project), "--no-gpus", "--json", "--api", voter.url)

        def has_promoted() -> bool:
            models = voter.get("/state/dump?table=models")["tables"]["models"].values()
            return any(model["status"] == "former" for model in models)

        wait_until(has_promoted, "a promotion", 300.0)
        assert voter.get("/models/g0?config=connect-four")["model"]["work"] == ""
        cli("models", "get", "connect-four", "--out", str(tmp_path / "champion.json"), "--api", voter.url)
    finally:
        cluster.stop()
    match = [sys.executable, project / "match.py", tmp_path / "champion.json", "random", "--games", "400"]
    wins = int(subprocess.check_output(match).split()[0])
    assert wins > 220

"""The core trains a project without any optional feature."""

from __future__ import annotations

import subprocess
from pathlib import Path

import httpx
import pytest

from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE
from tests.support.node_launchers import build_launcher, remove_extensions
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster

LAUNCHER = build_launcher(remove_extensions)


def run_command(*words: str, code: int = 0) -> str:
    result = subprocess.run([*LAUNCHER, "ringrift_cluster", *words], capture_output=True, text=True, check=False)
    assert result.returncode == code, result.stderr
    return result.stdout


def test_a_project_reaches_a_promotion_with_an_empty_list_of_extensions(tmp_path: Path) -> None:
    cluster, project = TestCluster(tmp_path / "cluster", voters=1), tmp_path / "project"
    cluster.configure_nodes()
    for node in cluster.nodes.values():
        node.launcher = LAUNCHER
    run_command("init", str(project))
    try:
        cluster.start_nodes()
        voter = cluster.nodes["v1"]
        run_command("projects", "add", str(project), "--no-gpus", "--json", "--api", voter.url)

        def has_promoted() -> bool:
            models = voter.get("/state/dump?table=models")["tables"]["models"].values()
            return any(model["status"] == "former" for model in models)

        wait_until(has_promoted, "a promotion", 300.0)
        run_command("projects", "update", str(project), "--api", voter.url)
        assert "connect-four" in run_command("status", "--api", voter.url)
        run_command("search", "list", "--api", voter.url, code=EXIT_USAGE)
        # The first request builds the document, which takes several seconds on a busy machine.
        paths = httpx.get(f"{voter.url}/openapi.json", timeout=120).json()["paths"]
        assert "/work/add" in paths
        assert "/cmaes/start" not in paths
    finally:
        cluster.stop()


def test_a_group_omits_the_commands_of_absent_extensions() -> None:
    fleet_help = run_command("fleet", "--help")
    assert "import" in fleet_help
    assert "add-voter" not in fleet_help
    run_command("demo", code=EXIT_USAGE)

"""An engine whose network is compiled into its executable goes through the training loop on a real node."""

from __future__ import annotations

import hashlib
import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.support.checkouts import git
from tests.support.node_commands import cli
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long("test-learning"),
    pytest.mark.skipif(not (shutil.which("cc") and shutil.which("make")), reason="needs cc and make"),
]


def create_repository(project: Path) -> None:
    """Create the branch `master`, a `patch` that chooses the worst move, and a `broken` branch."""
    shutil.copytree(Path(__file__).with_name("embedded_network"), project)
    source = (project / "engine.c").read_text()
    sources = {
        "master": source,
        "patch": source.replace('"master"', '"patch"').replace("] < network[", "] > network["),
        "broken": source.replace("return best;", "return bset;"),
    }
    git(project, "init", "-q")
    for branch, text in sources.items():
        git(project, "checkout", "-qB", branch)
        (project / "engine.c").write_text(text)
        git(project, "add", "-A")
        git(project, "commit", "-qm", branch)
    git(project, "checkout", "-q", "master")


def test_the_named_model_and_code_version_play(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, project = TestCluster(tmp_path / "cluster", voters=1), tmp_path / "nim"
    create_repository(project)
    monkeypatch.chdir(project)
    try:
        cluster.start()
        voter = cluster.nodes["v1"]

        def run_command(*words: str, code: int = 0) -> str:
            return cli(*words, "--api", voter.url, code=code)

        def read_rows(table: str) -> list[Any]:
            return list(voter.get(f"/state/dump?table={table}")["tables"][table].values())

        def wait_for_job(test: str, status: str) -> Any:
            def find_jobs() -> list[Any]:
                return [job for job in read_rows("jobs") if test in job["work"] and job["actual"] == status]

            return wait_until(find_jobs, f"a {status} job of {test}", 60.0)[0]

        def read_engines(test: str) -> list[list[str]]:
            """Return the version and the network that each executable of a test reported."""
            log = run_command("logs", wait_for_job(test, "succeeded")["job"])
            return [line.split()[2:] for line in log.splitlines() if line.startswith("engine ")]

        run_command("projects", "add", ".", "--no-gpus", "--json")
        wait_until(lambda: any(model["status"] == "former" for model in read_rows("models")), "a promotion", 120.0)
        run_command("settings", "change", "config/nim", "enabled=false")
        # g0 is the random initial network, and g1 is the first trained one.
        run_command("models", "get", "nim", "g1", "--out", str(tmp_path / "g1.bin"))
        network = (tmp_path / "g1.bin").read_bytes().hex()

        run_command("tests", "start", "nim", "g1@git:patch", "g1@git:master", "--fixed", "--games", "20", "--id", "ab")
        assert read_engines("ab/") == [["patch", network], ["master", network]]
        test = json.loads(run_command("tests", "show", "ab", "--json"))
        assert test["losses"] > test["wins"]

        run_command("tests", "start", "nim", "g1@git:broken", "g1", "--id", "broken")
        job = wait_for_job("broken/", "failed")
        assert job["error"].startswith("player a cannot play: ")
        assert git(project, "rev-parse", "broken")[:10] in job["error"]
        assert "bset" in job["error"][:600]
        assert "bset" in run_command("logs", job["job"])
        run_command("tests", "cancel", "broken")

        git(project, "checkout", "-q", "broken")
        assert "bset" in run_command("projects", "update", code=2)
        git(project, "checkout", "-q", "patch")
        run_command("projects", "update")
        (tmp_path / "added.bin").write_bytes(bytes(range(32)))
        run_command("models", "add", "nim", str(tmp_path / "added.bin"))
        added = hashlib.sha256(bytes(range(32))).hexdigest()
        request = {"config": "nim", "gauntlet_id": "manual-gate", "model": added, "opponent": "g1"}
        assert voter.post("/gauntlet/run", request).is_success
        assert read_engines("manual-gate") == [["patch", bytes(range(32)).hex()], ["patch", network]]

        tried = run_command(
            "projects", "try", "nim-selfplay", "-i", f"model={tmp_path}/g1.bin", "-p", "games=3", "--json"
        )
        assert json.loads(tried)["counts"]["games"] == 3
    finally:
        cluster.stop()

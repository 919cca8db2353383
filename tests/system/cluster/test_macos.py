"""A voter without jobs and the commands, with the Linux-only calls removed. `make test-macos` covers all commands."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from ringrift_cluster.connections.local_token import LOCAL_TOKEN_FILE
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

MACOS = {"PYTHONPATH": f"{Path(__file__).parents[2]}/support/macos:{os.environ['PYTHONPATH']}"}


def python(*arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, **MACOS, **variables}
    return subprocess.run([sys.executable, *arguments], env=environment, capture_output=True, text=True, check=False)


def test_the_simulation_removes_calls_and_kernel_files() -> None:
    script = (
        "import os; from executors.process import job_processes; from executors.machine import cgroups\n"
        "print(hasattr(os, 'sched_getaffinity'), job_processes.read_proc_stat(os.getpid()), "
        "cgroups.count_usable_cores() > 0)"
    )
    assert python("-c", script).stdout.split() == ["False", "None", "True"]


def test_a_voter_flushes_the_drive_and_keeps_its_state_across_a_kill(tmp_path: Path) -> None:
    cluster, syncs = TestCluster(tmp_path, voters=1, followers=0), tmp_path / "syncs"
    cluster.configure_nodes()
    voter = cluster.nodes["v1"]
    voter.preloaded, voter.environment = False, {**MACOS, "MACOS_SYNC_LOG": str(syncs), "HOME": str(tmp_path)}
    token_file = tmp_path / LOCAL_TOKEN_FILE.removeprefix("~/")
    voter.flags = ("--disk-floor-gib", "0")

    def command(*arguments: str) -> str:
        variables = {"RINGRIFT_API": voter.url, "HOME": str(tmp_path), "SHELL": "/bin/zsh", "ZDOTDIR": ""}
        result = python("-m", "ringrift_cluster", *arguments, MACOS_SYNC_LOG=str(syncs), **variables)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    try:
        voter.start()
        voter.token = wait_until(lambda: token_file.exists() and token_file.read_text().strip(), "the local token")
        cluster.leader()
        command("pause")
        command("cluster", "backup", str(tmp_path / "backup"))
        command("--install-completion")
        voter.kill()
        voter.start()
        assert cluster.leader().get("/status")["paused"]
    finally:
        cluster.stop()
    assert set(syncs.read_text().split()) == {"F_FULLFSYNC"}
    assert "Traceback" not in voter.log

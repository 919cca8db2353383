"""`train` and a bare `serve` on a machine without a cluster."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import psutil
import pytest

from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND
from ringrift_cluster.raft.data_dir import is_node_running
from ringrift_cluster.raft.recovery import read_state_offline
from tests.support.gpu_cards import L4
from tests.support.node_commands import cli
from tests.support.node_processes import free_block
from tests.support.simulated_cuda import simulate_cuda_machine
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster


class Machine:
    def __init__(self, folder: Path) -> None:
        self.folder, port = folder, free_block(2)
        self.url = f"http://127.0.0.1:{port}"
        self.variables = {"RINGRIFT_PORT": str(port), "RINGRIFT_DATA_DIR": str(folder / "data")}
        self.variables |= {"RINGRIFT_CPU_SLOTS": "1", "RINGRIFT_DISK_FLOOR_GIB": "0"}

    @contextmanager
    def run(self, *words: str) -> Iterator[subprocess.Popen[bytes]]:
        command = [sys.executable, "-m", "ringrift_cluster", *words]
        with (self.folder / "output").open("wb") as output:
            process = subprocess.Popen(command, env=os.environ | self.variables, stdout=output, stderr=output)
        try:
            yield process
        finally:
            process.terminate()
            process.wait(60)

    def run_in_shell(self, command: str) -> str:
        """Run a printed command in a new terminal, which has none of the machine's variables."""
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        variables = {**os.environ, "PATH": path, "RINGRIFT_DISK_FLOOR_GIB": "0"}
        shell = ["sh", "-c", command]
        return subprocess.check_output(shell, env=variables, cwd=self.folder, input="quit\n", text=True, timeout=180)

    def read_output(self) -> str:
        return (self.folder / "output").read_text()

    def get(self, path: str) -> dict:
        return httpx.get(self.url + path, trust_env=False).json()

    def count_games(self) -> int:
        return self.get("/status")["totals"]["connect-four"]["games"]


def interrupt(process: subprocess.Popen[bytes], signal_number: int = signal.SIGINT) -> int:
    """Signal a command, wait until all of its descendants have exited, and return its exit code."""
    descendants = psutil.Process(process.pid).children(recursive=True)
    process.send_signal(signal_number)
    code = process.wait(60)

    def have_all_exited() -> bool:
        return not any(child.is_running() and child.status() != psutil.STATUS_ZOMBIE for child in descendants)

    wait_until(have_all_exited, "the end of the node and its jobs", 60, retry_on=(psutil.NoSuchProcess,))
    return code


@pytest.mark.long("test-learning")
def test_train_starts_stops_and_continues_a_project(tmp_path: Path) -> None:
    machine, project = Machine(tmp_path), str(tmp_path / "My Game")
    cli("init", project)
    with machine.run("train", project) as process:
        wait_until(
            lambda: re.search(r"g[1-9]\d* .*\bg0\b", machine.read_output()),
            "the announcement of a trained champion",
            300,
        )
        games, cluster_id = machine.count_games(), machine.get("/status")["cluster_id"]
        assert machine.url in machine.read_output()
        assert interrupt(process) == 0
    with machine.run("train", project) as process:
        wait_until(lambda: machine.url in machine.read_output() and machine.count_games() > games, "more games", 120)
        assert machine.get("/status")["cluster_id"] == cluster_id
        interrupt(process, signal.SIGKILL)


@pytest.mark.system
def test_a_bare_serve_stops_its_jobs_and_logs_records_to_a_file(tmp_path: Path) -> None:
    machine = Machine(tmp_path)
    with machine.run("serve") as process:
        wait_until(lambda: machine.get("/status")["ready"], "the node", 120)
        cli("run", "--api", machine.url, "--detach", "--id", "long", "--", "sleep", "600")
        wait_until(lambda: machine.get("/commands/long")["job"], "the job")
        assert interrupt(process) == 0
    assert all(line.startswith("time=") for line in machine.read_output().splitlines())


@pytest.mark.long("test-learning")
def test_a_run_moves_to_a_gpu_and_its_printed_commands_work_afterwards(tmp_path: Path) -> None:
    machine = Machine(tmp_path)
    with machine.run("train", "tic_tac_toe", "--pause-after-generations", "1") as process:
        assert process.wait(600) == 0, machine.read_output()
    first_models = set(read_state_offline(tmp_path / "data").state.models)
    commands = re.findall(r"`([^`]*ringrift-node (?:games|models) [^`]*)`", machine.read_output())
    assert len(commands) == 2
    for command in commands:
        machine.run_in_shell(command)
    assert len(list(tmp_path.glob("*.onnx"))) == 1
    assert not is_node_running(tmp_path / "data")

    machine.variables |= simulate_cuda_machine(tmp_path / "cuda", L4)
    with machine.run("train", "tic_tac_toe", "--gpu", "--pause-after-generations", "1") as process:
        assert process.wait(900) == 0, machine.read_output()
    state = read_state_offline(tmp_path / "data").state
    assert first_models < set(state.models)
    assert {job.work_type for job in state.jobs.values() if job.gpus} >= {"training", "evaluation"}


@pytest.mark.system
def test_a_model_command_starts_a_stopped_local_node_for_its_own_duration(tmp_path: Path) -> None:
    machine = Machine(tmp_path)
    with machine.run("serve") as process:
        wait_until(lambda: machine.get("/status")["ready"], "the node", 120)
    with machine.run("models", "get", "missing") as process:
        assert process.wait(120) == EXIT_NOT_FOUND, machine.read_output()
    assert not is_node_running(tmp_path / "data")

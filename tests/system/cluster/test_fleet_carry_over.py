"""`fleet create` turns a local run into an ordinary fleet over real SSH, wherever the command is killed."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from executors.storage.durable_files import sha256_of
from ringrift_cluster.client import Client
from ringrift_cluster.protocol.models import ModelFilter
from ringrift_cluster.raft.recovery import read_state_offline
from statemachine.schema.artifacts import LOSS_CURVES
from tests.support.node_processes import free_block
from tests.support.waiting import wait_until
from tests.system.cluster.test_fleet import WITHOUT_SYSTEMD, Operator

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-fleet-lifecycle"), WITHOUT_SYSTEMD]

CONFIG = "connect-four"
#: Runs the command line, and kills it after the step that the first argument names.
KILLED_COMMAND = """
import os, signal, sys
from ringrift_cluster.cli.main import main
from ringrift_cluster.client import Client
from ringrift_cluster.extensions.ssh_fleet.ssh import SshMachineConnection
from ringrift_cluster.extensions.ssh_fleet.workflows import carry_over, restore

step = sys.argv.pop(1)
send_request = SshMachineConnection.send_request

async def send_and_die(shell, op, *arguments, **fields):
    response = await send_request(shell, op, *arguments, **fields)
    if op == step:
        os.kill(os.getpid(), signal.SIGKILL)
    return response

SshMachineConnection.send_request = send_and_die
for owner in (Client, carry_over, restore):
    if function := getattr(owner, step, None):
        def call_and_die(*arguments, **options):
            function(*arguments, **options)
            os.kill(os.getpid(), signal.SIGKILL)
        setattr(owner, step, call_and_die)
        break
main()
"""


class Newcomer(Operator):
    """An operator whose own machine has a local node on a free port."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.local_port = free_block(2)
        self.data_dir = folder / "operator/.local/state/ringrift"
        self.project = str(folder / "operator/game")
        self.run("init", self.project)

    def environment(self, who: str) -> dict[str, str]:
        variables = {"RINGRIFT_PORT": str(self.local_port), "RINGRIFT_CPU_SLOTS": "1", "RINGRIFT_DISK_FLOOR_GIB": "0"}
        inherited = super().environment(who)
        inherited.pop("XDG_STATE_HOME", None)
        return inherited | variables

    @contextmanager
    def train(self) -> Iterator[tuple[subprocess.Popen[str], Client]]:
        process = self.start("train", self.project)
        try:
            assert process.stdout
            next(line for line in process.stdout if line.startswith("Dashboard"))
            with Client(f"127.0.0.1:{self.local_port}") as client:
                yield process, client
        finally:
            process.send_signal(signal.SIGINT)
            process.communicate(timeout=120)

    def create_until(self, step: str, *options: str) -> None:
        command = [sys.executable, "-c", KILLED_COMMAND, step, *self.create(), *options]
        result = subprocess.run(command, env=self.environment("operator"), capture_output=True, text=True, check=False)
        assert result.returncode == -signal.SIGKILL, (step, result.stdout + result.stderr)

    def create(self) -> list[str]:
        return [*super().create(), "--set", "cpu_slots=1", "--set", "disk_floor_gib=0"]


@pytest.fixture
def newcomer(tmp_path: Path) -> Iterator[Newcomer]:
    made = Newcomer(tmp_path)
    try:
        yield made
    finally:
        made.stop()


def count_games(client: Client) -> int:
    totals = client.status().totals.get(CONFIG)
    return totals.games if totals else 0


def test_a_run_moves_to_three_voters_although_every_step_is_interrupted(newcomer: Newcomer, tmp_path: Path) -> None:
    newcomer.run("train", newcomer.project, "--pause-after-generations", "1")
    newcomer.create_until("prepare", "--carry-over")
    newcomer.create_until("upload", "--carry-over")
    newcomer.create_until("restore")

    # No voter has started, so the run continues locally, and the next attempt must take its newer state.
    newcomer.run("train", newcomer.project, "--pause-after-generations", "1")
    local_state = read_state_offline(newcomer.data_dir).state
    newcomer.create_until("save_voter_list")
    newcomer.create_until("switch")
    newcomer.create_until("record_in_inventory")
    with newcomer.client() as client:
        client.config_set(CONFIG, {"weight": 7})
    for step in ("add_voter", "set_voters", "_wait_for_copies", "remove_peer"):
        newcomer.create_until(step)
    (result,) = newcomer.run_json(*newcomer.create())
    assert (result["carried_over"], result["training"], result["missing"]) == (str(newcomer.data_dir), [], [])

    with newcomer.client() as client:
        assert {peer.peer for peer in client.peers().peers} == {"a", "b", "c"}
        assert client.config(CONFIG).overrides["weight"] == "7"
        assert {model.digest for model in client.models(ModelFilter(config=CONFIG)).models} == set(local_state.models)
        assert client.status().champions[CONFIG] == local_state.index.champions[CONFIG]
        assert len(client.elo(CONFIG).configs[CONFIG]) > 1
        for digest in local_state.artifacts:
            client.download(digest, tmp_path / "file")
            assert sha256_of(tmp_path / "file") == digest
    assert not list(newcomer.data_dir.glob("carry-over*"))

    processes = newcomer.processes()
    newcomer.run(*newcomer.create(), "--carry-over")
    newcomer.run(*newcomer.create(), "--no-carry-over", code=2)
    assert newcomer.processes() == processes
    newcomer.run("fleet", "renew-certs")
    newcomer.run("fleet", "update", "--dry-run")
    newcomer.kill("a")
    newcomer.run("resume", CONFIG)
    with newcomer.client() as client:
        model_count = len(local_state.models)
        wait_until(lambda: client.status().totals[CONFIG].generations > model_count, "a model without voter a", 300)


def test_a_running_train_moves_to_one_voter_and_keeps_training(newcomer: Newcomer) -> None:
    command = [word for word in newcomer.create() if not word.startswith(("b=", "c="))]
    with newcomer.train() as (process, local_client):
        wait_until(lambda: count_games(local_client), "local games", 120)
        loss_file = wait_until(lambda: local_client.artifacts(kind=LOSS_CURVES).artifacts, "local loss curves", 120)[0]
        curves = local_client.job_losses(loss_file.job)
        assert curves.losses
        game_count = count_games(local_client)
        assert newcomer.run_json(*command, "--carry-over")[-1]["training"] == [CONFIG]
        process.wait(60)
    with newcomer.client() as client:
        assert client.job_losses(loss_file.job) == curves
        assert count_games(client) >= game_count
        game_count = count_games(client)
        wait_until(lambda: count_games(client) > game_count, "games on the fleet", 120)
        assert client.status().alarms == ()
    newcomer.install_follower("gpu-1", "b")
    newcomer.run("fleet", "stop", "--all")


def test_a_script_without_the_option_gets_an_empty_cluster_and_a_terminal_is_asked(newcomer: Newcomer) -> None:
    command = [word for word in newcomer.create() if not word.startswith(("b=", "c="))]
    newcomer.run(*command, "--carry-over", code=2)
    with newcomer.train():
        pass
    assert "--carry-over" in newcomer.run(*command)
    newcomer.run(*command, "--carry-over", code=2)
    with newcomer.client() as client:
        assert client.configs().configs == []
    newcomer.run("fleet", "stop", "--all")
    shutil.rmtree(newcomer.own.folder)
    # The machine still has the first cluster, which must not be replaced.
    newcomer.run(*command, "--carry-over", code=1)

    command = [word for word in newcomer.create() if not word.startswith(("a=", "c="))]
    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, b"\n")
        program = [sys.executable, "-m", "ringrift_cluster", *command]
        subprocess.run(program, stdin=terminal, stderr=terminal, env=newcomer.environment("operator"), check=True)
    finally:
        os.close(keyboard)
        os.close(terminal)
    with newcomer.client() as client:
        assert [(view.config, view.paused) for view in client.configs().configs] == [(CONFIG, False)]

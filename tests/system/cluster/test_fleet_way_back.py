"""Runs the manual's steps for a new address, a lost workstation and leaving a fleet on machines with real SSH."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from executors.storage.durable_files import sha256_of
from ringrift_cluster.client import Client, NewWork
from ringrift_cluster.fleet import node_service
from ringrift_cluster.raft.recovery import read_state_offline
from statemachine.settings.templates import Template
from tests.docs.tutorials.pages import read_sections, read_steps
from tests.support.waiting import wait_until
from tests.system.cluster.test_fleet import WITHOUT_SYSTEMD
from tests.system.cluster.test_fleet_carry_over import CONFIG, Newcomer, count_games

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long("test-fleet-lifecycle"),
    WITHOUT_SYSTEMD,
    pytest.mark.skipif(shutil.which("ssh") is None, reason="no ssh is installed (Debian: openssh-client)"),
]

PAGES = Path(__file__).resolve().parents[3] / "docs/operations"


def read_commands(page: str, heading: str) -> list[str]:
    commands = [step.command for step in read_steps(read_sections((PAGES / page).read_text(), [heading]))]
    assert commands
    return commands


class PageReader(Newcomer):
    """An operator whose machines have the addresses of the manual, with 127 in place of 10."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.home = folder / "operator"
        (self.home / ".ssh").mkdir()
        self._write_ssh_configuration()

    def _write_ssh_configuration(self) -> None:
        servers = self.machines.values()
        hosts = [f"Host {one.address}\nPort {one.port}\nIdentityFile {one.key_file}\n" for one in servers]
        keys = [f"[{one.address}]:{one.port} {one.host_key}\n" for one in servers]
        (self.home / ".ssh/config").write_text("".join([f"UserKnownHostsFile {self.home}/.ssh/known_hosts\n", *hosts]))
        (self.home / ".ssh/known_hosts").write_text("".join(keys))

    def create_voters(self, names: str, *options: str) -> None:
        machines = [f"{name}={self.machines[name].user}@{self.machines[name].address}" for name in names]
        settings = (f"port={self.port}", f"raft_port={self.raft_port}", "cpu_slots=1", "disk_floor_gib=0")
        self.run("fleet", "create", *machines, *(f"--set={setting}" for setting in settings), *options)

    def type_commands(self, commands: list[str]) -> None:
        """Run commands in one shell on a terminal, and agree to the first question."""
        script = "\n".join(commands).replace("10.0.0.", "127.0.0.").replace(":8770", f":{self.port}")
        # OpenSSH ignores HOME, and starts commands in the account's real home directory.
        functions = f"""
            ringrift-node() {{ {shlex.quote(sys.executable)} -m ringrift_cluster "$@"; }}
            ssh() {{ command ssh -n -F ~/.ssh/config "$1" cd "&&" "${{@:2}}"; }}
        """
        script = functions + script.replace("me@", f"{self.machines['a'].user}@")
        keyboard, terminal = os.openpty()
        try:
            os.write(keyboard, b"y\n")
            environment = self.environment("operator")
            subprocess.run(["bash", "-ec", script], stdin=terminal, cwd=self.home, env=environment, check=True)
        finally:
            os.close(keyboard)
            os.close(terminal)

    def move_voter_b(self) -> None:
        """Power off the machine, bring it back at the address of the manual, and follow the manual."""
        self.kill("b")
        self.machines["b"].kill()
        self.machines["b"].address = "127.0.0.12"
        self.machines["b"].start()
        self._write_ssh_configuration()
        self.type_commands(read_commands("voters.md", "Change the address of a voter"))
        with self.client() as client:
            addresses = {row.node_id: row.address for row in client.voters().voters}
            assert addresses["b"] == f"https://127.0.0.12:{self.port}"
            assert set(self.own.read_api_addresses().split(",")) == set(addresses.values())
        for path in self.folder.glob("*/.ringrift-node/*/node.toml"):
            assert "127.0.0.2:" not in path.read_text()

    def wait_until_all_nodes_respond(self) -> None:
        with self.client() as client:
            wait_until(lambda: all(row.state == "voter" for row in client.voters().voters), "the voters", 60)
            now_ms = client.raft_state().clock_ms
            wait_until(lambda: all(peer.heard_at_ms > now_ms for peer in client.peers().peers), "heartbeats", 60)

    def list_installed_nodes(self) -> list[Path]:
        return list(self.folder.glob("*/.ringrift-node/*/node.toml"))

    def stop(self) -> None:
        for path in self.folder.glob("*/.ringrift-node/*/keep.pid"):
            with suppress(node_service.ServiceFailed):
                node_service.NodeService(path.parent, path.parent.name).stop()
        super().stop()


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[PageReader]:
    operator = PageReader(tmp_path)
    try:
        yield operator
    finally:
        operator.stop()


def test_a_run_comes_home_after_its_only_voter_has_moved(reader: PageReader, tmp_path: Path) -> None:
    reader.run("train", reader.project, "--pause-after-generations", "1")
    old_models = set(read_state_offline(reader.data_dir).state.models)
    reader.create_voters("b", "--carry-over")
    reader.install_follower("gpu-1", "c", "--set", "disk_floor_gib=0")
    reader.move_voter_b()
    reader.wait_until_all_nodes_respond()
    reader.run("train", CONFIG, "--pause-after-generations", "1")
    with reader.client() as client:
        wait_until(lambda: not client.config(CONFIG).running_jobs, "the end of the jobs", 120)
        champion, game_count = client.status().champions[CONFIG], count_games(client)
        ratings = client.elo(CONFIG).configs[CONFIG]
        game_files = {file.digest for file in client.artifacts(kind="games").artifacts}
    assert game_files

    *commands, train_command = read_commands("workstation.md", "Bring a run home")
    reader.type_commands(commands)
    assert not reader.list_installed_nodes()
    assert not reader.node("b").exists()
    state = read_state_offline(reader.data_dir).state
    assert set(state.models) > old_models
    assert state.index.champions[CONFIG] == champion
    assert not state.machines()

    node = reader.start("serve")
    try:
        with Client(f"127.0.0.1:{reader.local_port}", contact_s=60, retry_s=60) as client:
            wait_until(lambda: client.status().alive_peers, "the local node", 60)
            assert [peer.peer for peer in client.peers().peers] == [f"127.0.0.1:{reader.local_port}"]
            assert client.elo(CONFIG).configs[CONFIG] == ratings
            assert count_games(client) == game_count
            assert client.status().alarms == ()
            for digest in (champion, *game_files):
                client.download(digest, tmp_path / "file")
                assert sha256_of(tmp_path / "file") == digest
    finally:
        node.terminate()
        node.communicate(timeout=120)
    reader.type_commands([f"{train_command} --pause-after-generations 1"])
    new_models = [
        model for model in read_state_offline(reader.data_dir).state.models.values() if model.digest not in state.models
    ]
    assert new_models
    assert any(model.parent in state.models for model in new_models)


def test_a_new_workstation_manages_and_uninstalls_three_voters(reader: PageReader) -> None:
    reader.create_voters("abc")
    reader.install_follower("gpu-1", "c", "--set", "cpu_slots=1", "--set", "disk_floor_gib=0")
    (reader.own.certs_dir / "ca.key").rename(reader.home / "ca.key")
    shutil.rmtree(reader.own.folder)
    reader.type_commands(read_commands("workstation.md", "Replace a lost workstation"))
    reader.run("fleet", "install", "gpu-1")
    reader.type_commands(read_commands("workstation.md", "Use your copy of the CA key"))
    reader.wait_until_all_nodes_respond()

    old_ca = reader.own.ca_cert_path.read_bytes()
    (reader.own.certs_dir / "ca.key").unlink()
    reader.type_commands(read_commands("workstation.md", "Replace a lost CA key"))
    assert reader.own.ca_cert_path.read_bytes() != old_ca
    reader.move_voter_b()
    reader.wait_until_all_nodes_respond()
    reader.run("doctor")

    # A running job must not outlive its node, nor keep it from being deleted.
    with reader.client() as client:
        client.change_setting("template/sleep", Template(argv=("sleep", "600")))
        client.work_add(NewWork(work_type="export", template="sleep"))
        wait_until(lambda: any(client.peer(peer.peer).jobs for peer in client.peers().peers), "a job", 60)
    reader.run("fleet", "uninstall", "--all", code=2)
    reader.machines["a"].kill()
    reader.run("fleet", "uninstall", "--all", "--yes", code=1)
    assert reader.list_installed_nodes() == [reader.node("a") / "node.toml"]
    reader.machines["a"].start()
    reader.type_commands(read_commands("nodes.md", "Uninstall the cluster"))
    assert not reader.list_installed_nodes()
    assert (reader.node("a") / "data/raft").is_dir()
    assert not reader.own.read_api_addresses()

"""Tests of the machines that fleet commands log in to, in particular with `--forget-host-key`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import asyncssh
import pytest
from click.testing import CliRunner

from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.extensions.ssh_fleet import install
from ringrift_cluster.extensions.ssh_fleet.ssh import MachineFailed, SshAccessOptions, SshMachineConnection
from ringrift_cluster.fleet.certificate_files import create_ca_files
from ringrift_cluster.fleet.cluster_access import ClusterAccess
from ringrift_cluster.fleet.saved_inventory import fetch_inventory_or_saved_copy
from ringrift_cluster.protocol.fleet import Fleet
from statemachine.commands.cluster import ConfigureVoters
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Machine
from statemachine.types import VoterInfo
from tests.ringrift_cluster.extensions.ssh_fleet.wheels import build_stand_in_wheel
from tests.support import state_machine as steps
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app

WHEEL = build_stand_in_wheel(SUPPORTED_FEATURE_LEVEL)
OLD_KEY = asyncssh.generate_private_key("ssh-ed25519").export_public_key().decode()
NEW_KEY = asyncssh.generate_private_key("ssh-ed25519").export_public_key().decode()


class ReadyNodeShell:
    """A connection to a machine on which every request succeeds."""

    user = "me"

    async def send_request(self, op: str, files: Mapping[str, bytes] = {}, **fields: Any) -> Any:
        if op == "look":
            installation = {"release": "", "next_release": "", "pid": 0, "node_token": "", "has_root_token": False}
            machine = {"platform": "linux", "bind": "127.0.0.1", "taken": [], "service": "process", "folder": "/nodes"}
            return installation | machine
        if op == "start":
            return {"started": True, "release": WHEEL.release}
        return {"ready": True, "answers": True, "pid": 0, "changed": False, "release": WHEEL.release}

    async def close(self) -> None:
        pass


class ReinstalledFleet:
    """A cluster whose inventory has `OLD_KEY` for each machine, although all machines now present `NEW_KEY`."""

    def __init__(self, voter: FakeVoter) -> None:
        self._voter = voter
        #: The machines on which a login has succeeded.
        self.logins: set[str] = set()

    async def open_shell(self, name: str, machine: Machine, *arguments: Any) -> ReadyNodeShell:
        if machine.host_key != NEW_KEY:
            raise MachineFailed("the host key is not trusted")
        self.logins.add(name)
        return ReadyNodeShell()

    def run_command(self, *words: str, code: int = 0) -> str:
        result = CliRunner().invoke(app, ["fleet", *words])
        assert result.exit_code == code, f"{words}: {result.output} {result.exception!r}"
        return result.output

    def read_recorded_keys(self) -> dict[str, str]:
        return {name: machine.host_key for name, machine in self._voter.machine.state.machines().items()}


@pytest.fixture
def fleet(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ReinstalledFleet]:
    async def fetch_unknown_key(machine: Machine, access: SshAccessOptions) -> str:
        return "" if machine.host_key else NEW_KEY

    voter = FakeVoter("a", tmp_path / "voter")
    voters = [VoterInfo(name, f"127.0.0.1:{n}", f"http://127.0.0.1:{n + 3}") for n, name in enumerate("abc", 1)]
    voter.commit_commands(*(steps.join_node(name) for name in "abc"), ConfigureVoters(tuple(voters)))
    for name in ("a", "gpu-1", "gpu-2"):
        voter.commit_commands(
            steps.change_setting(f"machine/{name}", Machine(address="127.0.0.1", user="me", host_key=OLD_KEY))
        )
    fleet = ReinstalledFleet(voter)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RINGRIFT_HOME", str(tmp_path / "operator"))
    monkeypatch.setattr(SshMachineConnection, "open", fleet.open_shell)
    monkeypatch.setattr("ringrift_cluster.extensions.ssh_fleet.runner.fetch_host_key_if_unknown", fetch_unknown_key)
    monkeypatch.setattr(
        "ringrift_cluster.extensions.ssh_fleet.workflows.install.find_or_build_wheel", lambda source: WHEEL
    )
    with serve_app(create_app(build_services(voter, {}, token="root-token-of-this-cluster"))) as url:
        cluster_files = SavedClusterDirectory.for_current_user()
        create_ca_files(cluster_files.certs_dir)
        cluster_files.operator_token_path.write_text("root-token-of-this-cluster")
        cluster_files.save_api_addresses([url])
        yield fleet


def test_install_trusts_and_records_the_new_key_of_only_the_named_machine(fleet: ReinstalledFleet) -> None:
    fleet.run_command("install", "gpu-1", "gpu-2", "--accept-new", code=1)
    fleet.run_command("install", "gpu-1", "--forget-host-key", "gpu-1", code=1)  # The new key is not trusted yet.
    assert not fleet.logins
    assert set(fleet.read_recorded_keys().values()) == {OLD_KEY}

    fleet.run_command("install", "gpu-1", "gpu-2", "--accept-new", "--forget-host-key", "gpu-1", code=1)
    assert fleet.logins == {"gpu-1"}
    assert fleet.read_recorded_keys() == {"a": OLD_KEY, "gpu-1": NEW_KEY, "gpu-2": OLD_KEY}
    fleet.run_command("install", "gpu-1")


@pytest.mark.parametrize("command", ["install", "start", "stop"])
@pytest.mark.parametrize("repetition", ["gpu-1", "gpu-1=me@127.0.0.1"])
def test_a_repeated_machine_is_refused_before_any_login(fleet: ReinstalledFleet, command: str, repetition: str) -> None:
    fleet.run_command(command, "gpu-1", repetition, "--accept-new", "--forget-host-key", "gpu-1", code=2)
    assert not fleet.logins


@pytest.mark.parametrize(
    "command",
    [
        "create b=me@127.0.0.1",
        "install gpu-1",
        "update",
        "start",
        "start gpu-1",
        "stop --all",
        "renew-certs",
        "add-voter gpu-1",
        "replace-voter a",
        "uninstall gpu-1",
    ],
)
def test_forgetting_the_key_of_an_unknown_machine_is_refused(fleet: ReinstalledFleet, command: str) -> None:
    options = ["--accept-new", "--forget-host-key", "gpu-3"]
    assert "gpu-3" in fleet.run_command(*command.split(), *options, code=2)
    assert not fleet.logins


@pytest.mark.parametrize("command", ["install gpu-1", "update --only gpu-1", "update --skip gpu-2 --dry-run"])
def test_install_and_update_refuse_to_forget_the_key_of_another_machine(fleet: ReinstalledFleet, command: str) -> None:
    options = ["--accept-new", "--forget-host-key", "gpu-1", "--forget-host-key", "gpu-2"]
    assert "gpu-2" in fleet.run_command(*command.split(), *options, code=2)
    assert not fleet.logins


def test_start_only_warns_about_forgetting_the_key_of_another_machine(fleet: ReinstalledFleet) -> None:
    arguments = ["start", "gpu-1", "--accept-new", "--forget-host-key", "gpu-1"]
    assert "--forget-host-key" not in fleet.run_command(*arguments)
    assert "gpu-2" in fleet.run_command(*arguments, "--forget-host-key", "gpu-2")
    assert fleet.logins == {"gpu-1"}


def test_start_forgets_the_keys_of_followers_that_the_saved_inventory_lacks(
    fleet: ReinstalledFleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fetch_once_the_voter_runs(cluster: ClusterAccess) -> tuple[Fleet, bool]:
        inventory, _ = fetch_inventory_or_saved_copy(cluster)
        if "a" in fleet.logins:
            return inventory, True
        return Fleet([view for view in inventory.machines if view.votes], []), False

    monkeypatch.setattr(
        "ringrift_cluster.extensions.ssh_fleet.workflows.start_stop.fetch_inventory_or_saved_copy",
        fetch_once_the_voter_runs,
    )
    options = [f"--forget-host-key={name}" for name in ("a", "gpu-1", "gpu-2", "gpu-3")]
    output = fleet.run_command("start", "--accept-new", *options)
    assert fleet.logins == {"a", "gpu-1", "gpu-2"}
    (warning,) = [line for line in output.splitlines() if "--forget-host-key" in line]
    assert "gpu-3" in warning


def test_update_ignores_the_old_key_of_only_the_named_machine(fleet: ReinstalledFleet) -> None:
    fleet.run_command("update", "--accept-new", code=1)
    assert not fleet.logins

    fleet.run_command("update", "--accept-new", "--forget-host-key", "gpu-1", code=1)
    assert fleet.logins == {"gpu-1"}
    fleet.run_command("update", "--only", "gpu-1", "--accept-new", "--forget-host-key", "gpu-1")
    assert set(fleet.read_recorded_keys().values()) == {OLD_KEY}


def test_later_commands_trust_an_accepted_key_that_the_inventory_lacks(fleet: ReinstalledFleet) -> None:
    fleet.run_command("start", "gpu-1", "--accept-new", "--forget-host-key", "gpu-1")
    fleet.run_command("start", "gpu-1")
    fleet.run_command("start", "gpu-2", code=1)
    fleet.run_command("start", "gpu-1=me@127.0.0.2", code=1)
    fleet.run_command("install", "gpu-1")
    assert fleet.read_recorded_keys()["gpu-1"] == NEW_KEY


def test_the_key_of_a_new_machine_is_kept_until_the_inventory_has_it(fleet: ReinstalledFleet) -> None:
    machine = "gpu-3=me@127.0.0.1"
    fleet.run_command("start", machine, "--accept-new")
    fleet.run_command("install", machine)
    fleet.run_command("remove", "gpu-3")
    fleet.run_command("install", machine, code=1)


def test_a_node_that_is_not_ready_is_recorded_by_the_repeated_installation(
    fleet: ReinstalledFleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = "gpu-3=me@127.0.0.1"
    with monkeypatch.context() as patch:
        patch.setattr(install, "wait_until_node_ready", AsyncMock(side_effect=MachineFailed("not ready")))
        assert f"fleet stop {machine}" in fleet.run_command("install", machine, "--accept-new", code=1)
    assert "gpu-3" not in fleet.read_recorded_keys()
    fleet.run_command("install", machine)
    assert fleet.read_recorded_keys()["gpu-3"] == NEW_KEY


def test_create_refuses_to_forget_the_key_of_an_installed_voter(fleet: ReinstalledFleet) -> None:
    fleet.run_command("create", "a=me@127.0.0.1")
    output = fleet.run_command("create", "a=me@127.0.0.1", "--accept-new", "--forget-host-key", "a", code=2)
    assert "replace-voter a" in output
    assert not fleet.logins


def test_create_logs_in_to_a_reinstalled_machine_that_has_no_voter_yet(
    fleet: ReinstalledFleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The simulated voter has no HTTPS address, so the command must keep using the served application.
    monkeypatch.setattr(SavedClusterDirectory, "save_api_addresses", lambda cluster_files, urls: None)
    fleet.run_command("create", "b=me@127.0.0.1", "--accept-new", "--forget-host-key", "b")
    assert fleet.logins == {"b"}
    assert fleet.read_recorded_keys()["b"] == NEW_KEY

"""Tests `ringrift-node fleet` against a server. SSH operations are tested in tests/system/cluster/test_fleet.py."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import asyncssh
import pytest
from click.testing import CliRunner

from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.extensions.autoscaler.component import describe_scaling_decision
from ringrift_cluster.extensions.autoscaler.costs import RentalCosts
from ringrift_cluster.extensions.autoscaler.policy import ScalingDecision
from ringrift_cluster.extensions.ssh_fleet.commands.node_options import read_setting_files
from ringrift_cluster.extensions.ssh_fleet.commands.options import SshOptions
from ringrift_cluster.extensions.ssh_fleet.machines import NamedMachine, resolve_machine
from ringrift_cluster.extensions.ssh_fleet.ssh import SshAccessOptions
from ringrift_cluster.extensions.ssh_fleet.update import MachineUpdateResult, UpdateOutcome
from ringrift_cluster.extensions.ssh_fleet.workflows.update import format_update_outcome
from ringrift_cluster.protocol.fleet import Fleet, MachineView
from statemachine.commands.peers import JoinPeer, ReportPeerConnection
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Autoscaling, Machine, Rental, Rentals
from statemachine.settings.autoscaling import MachineReport, MachineSize, MachineTypeRecord
from statemachine.types import PeerFacts
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app
from tests.support.messages import mentions, raises_with
from tests.support.state_machine import change_setting

HOSTS = """
hosts:
  gpu-1: {ssh_host: 10.0.0.1, ssh_user: root, gpu: 8x RTX 4090, nat_blocked: true}
  gpu-2: {ssh_host: 10.0.0.2, status: retired, vast_instance_id: 17}
"""
#: Autoscaler observations: an untracked machine, and a machine type whose nodes fail to join.
RENTALS = Rentals({"rented-0badcafe": Rental("", 0, 0)}, {}, {"l4": 2, "cpu": 1})
#: A machine of an earlier cluster ID, and a machine type whose nodes have no GPU.
LATER_RENTALS = Rentals(
    {"rented-5c0e1f7a-1": Rental("", 0, 0)},
    types={
        "t4": MachineTypeRecord(MachineSize(gpus=1), (MachineReport("rented-1", 0, MachineSize()),), blocked="training")
    },
)


@pytest.fixture
def rentals() -> Rentals:
    return RENTALS


@pytest.fixture
def fleet(tmp_path: Path, rentals: Rentals) -> Iterator[Callable[..., str]]:
    voter = FakeVoter("a", tmp_path)
    facts = PeerFacts(cpu_slots=4, release="0.2.0", feature_level=SUPPORTED_FEATURE_LEVEL)
    joined = (JoinPeer(name, 1, "boot", "follower", "", facts) for name in ("gpu-1", "gpu-9"))
    autoscaling = Autoscaling(enabled=True, provider=("x",), budget_cents=99)
    voter.commit_commands(*joined, change_setting("rentals", rentals), change_setting("autoscaling", autoscaling))
    services = build_services(voter, {"a": "http://127.0.0.1:1"})
    decision = ScalingDecision((), {}, 2, 0, 0, "nothing waits", RentalCosts(5, 40, 900))
    services.scaling = lambda: describe_scaling_decision(decision)
    with serve_app(create_app(services)) as url:

        def call(*words: str, code: int = 0) -> str:
            result = CliRunner().invoke(app, ["fleet", *words], env={"RINGRIFT_API": url})
            assert result.exit_code == code, f"{words}: {result.output} {result.exception}"
            return result.output

        yield call


def test_a_hosts_file_is_imported_compared_and_imported_again(fleet: Callable[..., str], tmp_path: Path) -> None:
    file = tmp_path / "hosts.yaml"
    file.write_text(HOSTS)

    def imported(*options: str) -> dict[str, Any]:
        return json.loads(fleet("import", str(file), "--json", *options))

    assert len(imported("--dry-run")["changes"]) == 2
    first = imported()
    assert (len(first["changes"]), [one["field"] for one in first["ignored"]]) == (2, ["nat_blocked"])
    assert imported()["changes"] == []

    rows = {row["name"]: row for row in json.loads(fleet("list", "--json"))["machines"]}
    assert {name: row["state"] for name, row in rows.items()} == {"gpu-1": "up", "gpu-2": "not expected"}
    assert "gpu-9" in fleet("list")

    file.write_text(f"{HOSTS}  gpu-3: {{ssh_host: 10.0.0.3}}\n")
    fleet("import", str(file))
    assert "ringrift-node fleet install gpu-3" in fleet("list")

    file.write_text(HOSTS.replace("10.0.0.1", "10.0.0.3").partition("  gpu-2")[0])
    said = fleet("import", str(file))
    assert mentions(said, "address 10.0.0.1 10.0.0.3 removed")
    assert mentions(fleet("import", str(_bad(file)), code=2), "2 gpu-1 ssh_port")


def _bad(file: Path) -> Path:
    file.write_text("hosts:\n  gpu-1: {ssh_port: x, ssh_host: y}\n")
    return file


@pytest.mark.system
def test_machines_are_given_back_and_forgotten_by_name(fleet: Callable[..., str], tmp_path: Path) -> None:
    file = tmp_path / "hosts.yaml"
    file.write_text(HOSTS)
    fleet("import", str(file))
    assert "gpu-2" in fleet("terminate", "gpu-2", "--reason", "over")
    (_, row) = json.loads(fleet("list", "--json"))["machines"]
    assert row["machine"]["rented"]["ending"] == "over"
    fleet("remove", "gpu-2")
    assert "gpu-2" in fleet("remove", "gpu-2", code=5)
    assert "gpu-2" in fleet("update", "--only", "gpu-2", "--dry-run", code=2)
    assert "gpu-9" in fleet("update", "--dry-run")


def test_a_machine_that_only_the_provider_knows_is_shown_and_given_back(fleet: Callable[..., str]) -> None:
    assert "fleet terminate rented-0badcafe" in fleet("list")
    assert "rented-89abcdef-1" in fleet("terminate", "rented-89abcdef-1", code=1)
    assert "rented-0badcafe" in fleet("terminate", "rented-0badcafe")
    (row,) = json.loads(fleet("list", "--json"))["machines"]
    assert (row["name"], bool(row["machine"]["rented"]["ending"])) == ("rented-0badcafe", True)
    assert not re.search("fleet (terminate|install)", fleet("list"))


def test_operator_can_retry_a_suspended_machine_type(fleet: Callable[..., str]) -> None:
    assert mentions(fleet("scaling", "--retry", "cpu", code=5), "cpu l4")
    said = fleet("scaling", "--retry", "l4")
    assert mentions(said, "5 40 900")
    fleet("scaling", "--retry", "l4", code=5)


@pytest.mark.parametrize("rentals", [LATER_RENTALS])
def test_operator_can_retry_a_type_that_was_too_small(fleet: Callable[..., str]) -> None:
    assert mentions(fleet("scaling", "--retry", "l4", code=5), "l4 t4")
    fleet("scaling", "--retry", "t4")
    fleet("scaling", "--retry", "t4", code=5)


@pytest.mark.parametrize("rentals", [LATER_RENTALS])
def test_operator_can_terminate_a_machine_of_an_earlier_cluster_id(fleet: Callable[..., str]) -> None:
    fleet("terminate", "rented-89abcdef-1", code=1)
    fleet("terminate", "rented-5c0e1f7a-1")
    (row,) = json.loads(fleet("list", "--json"))["machines"]
    assert (row["name"], bool(row["machine"]["rented"]["ending"])) == ("rented-5c0e1f7a-1", True)
    assert not row["machine"]["rented"].get("may_lose_files")


@pytest.mark.parametrize(
    ("accept_new", "in_terminal", "answer", "kept"),
    [(True, False, None, True), (False, False, None, False), (False, True, True, True), (False, True, False, False)],
)
def test_a_new_host_key_is_shown_and_kept_once_somebody_trusts_it(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    accept_new: bool,
    in_terminal: bool,
    answer: bool | None,
    kept: bool,
) -> None:
    key = asyncssh.generate_private_key("ssh-ed25519").export_public_key().decode()

    async def shown(machine: Machine, way: SshAccessOptions) -> str:
        return key if machine.address == "new" else ""

    def confirm(*_: object, **__: object) -> bool:
        assert answer is not None, "nobody is there to answer"
        return answer

    monkeypatch.setattr("ringrift_cluster.extensions.ssh_fleet.runner.fetch_host_key_if_unknown", shown)
    monkeypatch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: in_terminal))
    monkeypatch.setattr("click.confirm", confirm)
    machines = {"a": Machine(address="new"), "b": Machine(address="old", host_key="pinned")}
    runner = SshOptions(accept_new=accept_new).build_runner(as_json=False)
    targets = runner.confirm_unknown_host_keys([NamedMachine(name, machine) for name, machine in machines.items()])
    found = {target.name: target.machine for target in targets}
    assert found == {"a": Machine(address="new", host_key=key if kept else ""), "b": machines["b"]}
    said = capsys.readouterr().err
    assert (asyncssh.import_public_key(key).get_fingerprint() in said) == (accept_new or in_terminal)


KNOWN = Fleet([MachineView("gpu-1", Machine(address="10.0.0.1", user="root"), 4, "gpu-1", "up", "", False)], [])


@pytest.mark.parametrize(
    ("text", "name", "address", "port", "user"),
    [
        ("gpu-1", "gpu-1", "10.0.0.1", 22, "root"),
        ("gpu-1=ann@10.0.0.9:2222", "gpu-1", "10.0.0.9", 2222, "ann"),
        ("ann@gpu-7.example", "gpu-7.example", "gpu-7.example", 22, "ann"),
        ("ann@[fd00::7]:2222", "fd00-7", "fd00::7", 2222, "ann"),
        ("new=10.0.0.8", "new", "10.0.0.8", 22, ""),
        ("n1=trainer@gpubox", "n1", "gpubox", 22, "trainer"),
        ("n1=ssh -o Port=2222 -J door root@10.0.0.8", "n1", "10.0.0.8", 2222, "root"),
        ("ssh -p 2222 gpubox", "gpubox", "gpubox", 2222, ""),
    ],
)
def test_a_machine_is_named_by_its_name_or_by_where_it_is(text, name, address, port, user):
    place = resolve_machine(text, KNOWN)
    assert (place.name, place.machine.address, place.machine.port, place.machine.user) == (name, address, port, user)
    assert place.version == (4 if name == "gpu-1" else 0)


def test_unknown_machine_name_gets_a_usage_hint():
    with pytest.raises(ValueError, match="NAME=USER@ADDRESS"):
        resolve_machine("gpu-3", KNOWN)


@pytest.mark.system
@pytest.mark.parametrize(
    ("given", "said"),
    [
        ('labels={"a": 1}', '{"a": 1}'),
        ("labels=[null]", "null"),
        ("prot=3", "prot port"),
        ("port=99999", "port 99999"),
        ("node_id=null", "node_id"),
    ],
)
def test_a_setting_that_no_node_takes_is_refused_before_anybody_logs_in(fleet, given, said):
    assert mentions(fleet("install", "n=root@127.0.0.1:1", "--set", given, code=2), said)


@pytest.mark.parametrize(
    "update",
    [
        MachineUpdateResult("m1", UpdateOutcome.UNCHANGED),
        MachineUpdateResult("m1", UpdateOutcome.ROLLED_BACK, "to 0.2.0"),
        MachineUpdateResult("m1", UpdateOutcome.DOWN, "timeout"),
    ],
)
def test_what_became_of_a_machine_is_one_readable_line(update: MachineUpdateResult) -> None:
    (line,) = format_update_outcome(update).splitlines()
    assert mentions(line, update.name, update.outcome.value, update.detail)


@pytest.mark.parametrize(
    ("setting", "content", "said"),
    [
        ("program_env", "A=1", "program_env program_env_file"),
        ("program_env_file", "A=1\nthe password is x", "2 NAME=value"),
    ],
)
def test_a_file_that_would_keep_a_node_from_starting_is_refused_before_it_is_sent(tmp_path, setting, content, said):
    file = tmp_path / "secrets"
    file.write_text(content)
    with raises_with(ValueError, said):
        read_setting_files([f"{setting}={file}"], "gpu-1")


def test_a_disconnected_voter_is_not_listed_as_up(voter: FakeVoter, cli: Any) -> None:
    voter.commit_commands(change_setting("machine/gpu-1", Machine()))
    assert "disconnected" not in cli("fleet", "list")
    voter.commit_commands(ReportPeerConnection("gpu-1", 1, disconnected=True))
    assert mentions(cli("fleet", "list"), "disconnected 0")
    (row,) = json.loads(cli("fleet", "list", "--json"))["machines"]
    # Released command lines rely on `up` when they refuse to give a running voter's name to another machine.
    assert (row["state"], row["disconnected"]) == ("up", True)

"""No installation, update or stop takes away the quorum, however many voters exist or are down."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from ringrift_cluster.client import Unreachable
from ringrift_cluster.extensions.ssh_fleet import install, quorum
from ringrift_cluster.extensions.ssh_fleet.accepted_host_keys import AcceptedHostKeys
from ringrift_cluster.extensions.ssh_fleet.install import InstallSpec
from ringrift_cluster.extensions.ssh_fleet.machines import NamedMachine
from ringrift_cluster.extensions.ssh_fleet.quorum import QuorumGuard
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.ssh import SshAccessOptions, SshMachineConnection
from ringrift_cluster.extensions.ssh_fleet.update import RollingUpdater, UpdateOutcome
from ringrift_cluster.extensions.ssh_fleet.update_order import RolloutOrder
from ringrift_cluster.extensions.ssh_fleet.workflows.install import install_nodes_keeping_quorum
from ringrift_cluster.fleet.wheel import Wheel
from ringrift_cluster.protocol.voters import VoterList, VoterRow
from statemachine.settings import Machine

WHEEL = Wheel("ringrift_cluster-9.0-py3-none-any.whl", b"")


@dataclass
class Cluster:
    """Voters with one-letter names, and the follower f. A restart takes several turns of the event loop."""

    names: str
    down: set[str] = field(default_factory=set)
    is_reachable: bool = True
    #: The nodes that do not start again.
    broken: str = ""
    #: Voters that have just failed, which the leader has not noticed yet.
    unnoticed: str = ""
    needs_restart: bool = True
    prepared: list[str] = field(default_factory=list)
    restarts: list[str] = field(default_factory=list)
    has_lost_quorum: bool = False

    @property
    def leader(self) -> str | None:
        running = [name for name in self.names if name not in self.down]
        return running[0] if len(running) > len(self.names) // 2 else None

    def voters(self) -> VoterList:
        if not self.is_reachable:
            raise Unreachable(Mock(detail="no response"))
        rows = []
        for name in self.names:
            state = "silent" if name in self.down and name not in self.unnoticed else "voter"
            rows.append(VoterRow(name, "", "", "", "voter", state, 0, 0, 60_000 if name in self.down else 0))
        joining = VoterRow("j", "", "", "", "-", "catching up", 0, 0, 0)
        return VoterList([*rows, joining], 1, self.leader)

    async def fetch_voters(self) -> VoterList | None:
        return self.voters() if self.is_reachable else None

    async def fetch_voter_states(self) -> Mapping[str, str]:
        return {}

    async def fetch_node_release(self, node: str) -> str:
        return WHEEL.version

    async def connect(self, name: str, *arguments: Any) -> Any:
        return Shell(self, name)

    async def restart(self, name: str) -> None:
        had_quorum = self.leader is not None
        self.restarts.append(name)
        self.down.add(name)
        self.has_lost_quorum |= had_quorum and self.leader is None
        for _ in range(3):
            await asyncio.sleep(0)
        if name not in self.broken:
            self.down.remove(name)


@dataclass
class Shell:
    cluster: Cluster
    name: str
    user = "me"

    async def send_request(self, op: str, files: Mapping[str, bytes] = {}, **fields: Any) -> Any:
        cluster = self.cluster
        if op == "prepare":
            cluster.prepared.append(self.name)
        if op == "switch":
            await cluster.restart(self.name)
        is_running = self.name not in cluster.down
        machine = {"platform": "linux", "bind": "127.0.0.1", "taken": [], "service": "process", "folder": "/nodes"}
        node = {"release": "old", "next_release": "old", "before": "", "node_token": "", "has_root_token": True}
        process = {"pid": int(is_running), "answers": is_running, "changed": cluster.needs_restart, "lines": []}
        return machine | node | process | {"ready": is_running and cluster.leader is not None, "reason": ""}

    async def close(self) -> None:
        pass


@pytest.fixture(autouse=True)
def no_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quorum, "ELECTION_WAIT_S", 0.0)
    monkeypatch.setattr(quorum, "QUORUM_WAIT_S", 0.0)
    monkeypatch.setattr(quorum, "POLL_INTERVAL_S", 0.0)
    monkeypatch.setattr(install, "POLL_INTERVAL_S", 0.0)


def run_install(cluster: Cluster, names: str) -> set[str]:
    runner = MachineRunner(SshAccessOptions(), Mock(), AcceptedHostKeys(Path()), max_parallel=1)
    targets = [NamedMachine(name, Machine("127.0.0.1")) for name in names]
    specs = dict.fromkeys(names, InstallSpec(WHEEL, (), keeps_release=True))
    client: Any = cluster
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SshMachineConnection, "open", cluster.connect)
        return set(install_nodes_keeping_quorum(runner, client, targets, specs, None, {n: n for n in cluster.names}))


def run_update(cluster: Cluster, names: str) -> set[str]:
    updater = RollingUpdater(WHEEL, {name: name for name in names}, cluster, cluster.connect, max_parallel=1)
    order = RolloutOrder(("f",) if "f" in names else (), tuple(names.replace("f", "")))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            "ringrift_cluster.extensions.ssh_fleet.update.QuorumGuard", lambda *arguments: QuorumGuard(*arguments[:3])
        )
        results = asyncio.run(updater.run(order))
    return {result.name for result in results if result.outcome is UpdateOutcome.UPDATED}


RESTARTING_COMMANDS = pytest.mark.parametrize("command", [run_install, run_update])


@RESTARTING_COMMANDS
@pytest.mark.parametrize(
    ("voters", "down", "targets", "restarts"),
    [
        ("a", "", "a", "a"),
        ("ab", "", "ab", "ba"),
        ("abc", "", "abcf", "fbca"),
        ("abc", "c", "ab", ""),
        ("abc", "c", "abc", "cba"),
        ("abcde", "", "abcde", "bcdea"),
        ("abcde", "e", "abcd", "bcda"),
        ("abcde", "de", "abc", ""),
    ],
)
def test_voters_restart_one_at_a_time_while_the_others_have_a_quorum(
    command: Any, voters: str, down: str, targets: str, restarts: str
) -> None:
    cluster = Cluster(voters, set(down))
    assert command(cluster, targets) == set(restarts)
    assert "".join(cluster.restarts) == restarts
    assert cluster.has_lost_quorum == (len(voters) < 3)


@RESTARTING_COMMANDS
@pytest.mark.parametrize("is_reachable", [True, False])
@pytest.mark.parametrize(
    ("voters", "down"), [("a", "a"), ("ab", "b"), ("abc", "bc"), ("abc", "abc"), ("abcde", "abcde")]
)
def test_a_cluster_without_a_quorum_can_be_repaired(command: Any, voters: str, down: str, is_reachable: bool) -> None:
    cluster = Cluster(voters, set(down), is_reachable)
    assert command(cluster, down) == set(down)
    assert not cluster.down


@RESTARTING_COMMANDS
@pytest.mark.parametrize(("broken", "restarts"), [("b", "fb"), ("c", "fbc"), ("f", "f")])
def test_no_voter_restarts_after_a_node_has_failed(command: Any, broken: str, restarts: str) -> None:
    cluster = Cluster("abcde", broken=broken)
    command(cluster, "abcdef")
    assert "".join(cluster.restarts) == restarts
    if command is run_install:
        assert cluster.prepared == cluster.restarts, "the other voters keep their settings"


@RESTARTING_COMMANDS
@pytest.mark.parametrize("fault", [{"is_reachable": False}, {"down": {"c"}, "unnoticed": "c"}])
def test_a_ready_voter_is_not_restarted_unless_the_others_are_confirmed(command: Any, fault: dict[str, Any]) -> None:
    cluster = Cluster("abc", **fault)
    assert not command(cluster, "ab")
    assert not cluster.restarts


def test_an_installation_that_changes_nothing_needs_no_spare_voter() -> None:
    cluster = Cluster("abc", {"c"}, needs_restart=False)
    assert run_install(cluster, "ab") == {"a", "b"}
    assert not cluster.restarts


def test_voters_that_were_only_in_an_election_still_restart_one_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    async def find_all_inactive(guard: QuorumGuard, names: list[str]) -> list[str]:
        return names

    monkeypatch.setattr(QuorumGuard, "_find_inactive_voters", find_all_inactive)
    cluster = Cluster("abc")
    assert run_update(cluster, "abc") == {"a", "b", "c"}
    assert not cluster.has_lost_quorum


def list_subsets(names: str) -> Iterator[set[str]]:
    for bits in range(2 ** len(names)):
        yield {name for position, name in enumerate(names) if bits >> position & 1}


@pytest.mark.parametrize("voters", ["a", "ab", "abc", "abcde"])
async def test_a_stop_is_refused_exactly_if_it_costs_the_quorum_by_accident(voters: str) -> None:
    for down in list_subsets(voters):
        for targets in filter(None, list_subsets(voters)):
            cluster = Cluster(voters, down)
            guard = QuorumGuard(cluster.fetch_voters, cluster.connect, {name: name for name in voters})
            loses_quorum = cluster.leader is not None and Cluster(voters, down | targets).leader is None
            obstacle = await guard.find_obstacle_to_stopping(sorted(targets))
            assert bool(obstacle) == (loses_quorum and targets != set(voters)), (down, targets)


@pytest.mark.parametrize(("down", "is_refused"), [("", True), ("bc", False)])
async def test_without_the_api_only_a_voter_that_has_no_leader_is_stopped(down: str, is_refused: bool) -> None:
    cluster = Cluster("abc", set(down), is_reachable=False)
    guard = QuorumGuard(cluster.fetch_voters, cluster.connect, {"a": "a"})
    assert bool(await guard.find_obstacle_to_stopping(["a"])) == is_refused


async def test_an_election_is_not_mistaken_for_a_lost_quorum(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quorum, "ELECTION_WAIT_S", 3600.0)
    elected = Cluster("abc", {"c"}).voters()
    responses = [None, VoterList([], 1, None)]

    async def fetch_voters() -> VoterList | None:
        return responses.pop(0) if responses else elected

    guard = QuorumGuard(fetch_voters, Cluster("abc", {"b", "c"}).connect, {"a": "a"})
    assert await guard.find_obstacle_to_stopping(["a"])

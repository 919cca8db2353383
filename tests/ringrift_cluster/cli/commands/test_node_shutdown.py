"""`nodes shutdown` and `nodes restart` keep the quorum."""

from __future__ import annotations

import dataclasses
from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.api.context import Services
from ringrift_cluster.api.routes import voters as voter_routes
from ringrift_cluster.cli.commands import node_shutdown
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_UNAVAILABLE
from ringrift_cluster.client import Client, Unavailable
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.voters import VoterList, VoterRow
from statemachine.replica import ReplicaStatus
from tests.support.node_processes import free_ports

UP = VoterRow("", "", "", "", role="voter", state="voter", match=0, lag=0, silent_ms=0)
DOWN = replace(UP, state="silent", silent_ms=3_600_000)
#: The leader has not noticed the failure yet.
JUST_STOPPED = replace(UP, silent_ms=3_600_000)
JOINING = replace(UP, role="-")


def build_voter_list(other_voters: list[VoterRow], leader: str | None = "a") -> VoterList:
    rows = [replace(row, node_id=name) for name, row in zip("abcde", [UP, *other_voters], strict=False)]
    return VoterList(rows, 1, leader)


@pytest.fixture(autouse=True)
def statuses(server: tuple[Services, str], monkeypatch: pytest.MonkeyPatch) -> dict[str, ReplicaStatus]:
    """Return the statuses that the voters report when they are asked directly."""
    status = server[0].replica.status()
    reports = {name: dataclasses.replace(status, node_id=name, role="voter") for name in "abcde"}

    async def query_voter_statuses(call: Any) -> dict[str, ReplicaStatus]:
        return reports

    monkeypatch.setattr(voter_routes, "query_voter_statuses", query_voter_statuses)
    return reports


@pytest.fixture(autouse=True)
def no_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_shutdown, "WAIT_S", {"stop": 0.0, "restart": 0.0})


@pytest.fixture
def requests(server: tuple[Services, str], monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Return the shutdown requests that the voter `a` has received."""
    received: list[Any] = []
    monkeypatch.setattr(server[0].process, "shutdown", received.append)
    return received


@pytest.mark.parametrize("command", ["shutdown", "restart"])
@pytest.mark.parametrize(
    ("voters", "refused_commands"),
    [
        (build_voter_list([]), ()),
        (build_voter_list([UP]), ("shutdown",)),
        (build_voter_list([UP, UP]), ()),
        (build_voter_list([UP, DOWN]), ("shutdown", "restart")),
        (build_voter_list([UP, JUST_STOPPED]), ("shutdown", "restart")),
        (build_voter_list([UP, DOWN, JOINING]), ("shutdown", "restart")),
        (build_voter_list([UP, UP, UP, DOWN]), ()),
        (build_voter_list([DOWN, DOWN], leader=None), ()),
    ],
)
def test_a_voter_that_the_quorum_needs_stops_only_with_force(
    cli: Any,
    requests: list[Any],
    monkeypatch: pytest.MonkeyPatch,
    command: str,
    voters: VoterList,
    refused_commands: tuple[str, ...],
) -> None:
    monkeypatch.setattr(Client, "voters", lambda client: voters)
    if command in refused_commands:
        assert "--force" in cli("nodes", command, "a", code=EXIT_REFUSED)
        assert "--force" in cli("nodes", command, code=EXIT_REFUSED)
        assert not requests
    cli("nodes", command, "a", *["--force"] * (command in refused_commands))
    assert len(requests) == 1


@pytest.mark.parametrize("command", ["shutdown", "restart"])
def test_a_voter_keeps_running_if_the_others_cannot_be_checked(
    cli: Any, requests: list[Any], monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    def list_voters(client: Client) -> VoterList:
        raise Unavailable(Problem("unavailable", "the leader does not respond"))

    monkeypatch.setattr(Client, "voters", list_voters)
    cli("nodes", command, "a", code=EXIT_UNAVAILABLE)
    assert not requests


def test_a_restart_waits_for_an_election_and_for_the_previous_voter(
    cli: Any, requests: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(node_shutdown.WAIT_S, "restart", float("inf"))
    responses = [build_voter_list([DOWN, DOWN], leader=None), build_voter_list([UP, DOWN]), build_voter_list([UP, UP])]
    monkeypatch.setattr(node_shutdown, "POLL_INTERVAL_S", 0.0)
    monkeypatch.setattr(Client, "voters", lambda client: responses.pop(0))
    cli("nodes", "restart", "a")
    assert (len(requests), responses) == (1, [])


@pytest.mark.parametrize("command", ["shutdown", "restart"])
def test_a_voter_that_still_replicates_does_not_count_once_it_is_stopping(
    cli: Any, statuses: dict[str, ReplicaStatus], requests: list[Any], monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setattr(Client, "voters", lambda client: build_voter_list([UP, UP]))
    statuses["b"] = dataclasses.replace(statuses["b"], stopping=True)
    cli("nodes", command, "a", code=EXIT_REFUSED)
    del statuses["b"]
    cli("nodes", command, "a", code=EXIT_REFUSED)
    assert not requests


def test_a_node_reports_that_it_is_stopping(server: tuple[Services, str], monkeypatch: pytest.MonkeyPatch) -> None:
    services, url = server
    with Client(url) as client:
        assert not client.raft_state().stopping
        monkeypatch.setattr(services.process, "closing", lambda: True)
        assert client.raft_state().stopping


def test_a_stopped_voter_at_the_first_address_does_not_prevent_a_forced_shutdown(
    cli: Any, url: str, requests: list[Any]
) -> None:
    cli("nodes", "shutdown", "a", "--force", "--api", f"127.0.0.1:{free_ports(1)[0]},{url}")
    assert len(requests) == 1

"""The leader reports a lost voter quickly, ignores brief silences, and places no work on that voter."""

from __future__ import annotations

import asyncio
import dataclasses
from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.health import voter_connections
from ringrift_cluster.controllers.health.voter_connections import (
    MAX_CONTACT_AGE_MS,
    RECOVERY_POLLS,
    SILENT_POLLS,
    VoterSilenceTracker,
    plan_connection_reports,
)
from ringrift_cluster.diagnostics.idle_nodes import explain_node
from ringrift_cluster.diagnostics.machine_time import get_fleet_time
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.monitoring.alerts.summary import find_health_alerts
from ringrift_cluster.monitoring.node_table import build_node_row
from ringrift_cluster.scheduler.placement import place_work
from statemachine.commands import encode_command
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.queries import count_reliable_nodes
from statemachine.replica import ReplicaStatus
from statemachine.schema.peers import SSH
from statemachine.settings import Host
from statemachine.types import Needs
from tests.support.memory_replica import MemoryReplica
from tests.support.replacements import NODES, create_cluster
from tests.support.state_machine import add_work, change_setting, join_node

STATUS = ReplicaStatus("a", "cluster", "leader", "a", 1, 1, 1, "", True, NODES, NODES, 0, 0)
WITHOUT_C = ("a", "b")


class Leader:
    def __init__(self) -> None:
        self.cluster = create_cluster()
        self.command_count = 0
        self._tracker = VoterSilenceTracker()

    def poll(self, count: int, heard: tuple[str, ...] = NODES, **changes: Any) -> set[str]:
        """Poll `count` times, and return the disconnected nodes."""
        state, tracker = self.cluster.state, self._tracker
        for _ in range(count):
            if tracker.record_poll(dataclasses.replace(STATUS, voters_heard=heard, **changes)):
                for command in plan_connection_reports(state, tracker.unreachable, tracker.unconfirmed):
                    self.cluster.apply_steps(command)
                    self.command_count += 1
        return set(state.index.disconnected)


def test_brief_silences_are_not_reported() -> None:
    leader = Leader()
    for _ in range(5):
        leader.poll(SILENT_POLLS - 1, WITHOUT_C)
        leader.poll(1)
    assert leader.command_count == 0


def test_a_flapping_voter_is_reported_once_until_it_has_recovered() -> None:
    leader = Leader()
    for _ in range(5):
        assert leader.poll(SILENT_POLLS, WITHOUT_C) == {"c"}
        assert leader.poll(RECOVERY_POLLS - 1) == {"c"}
    assert not leader.poll(1)
    assert leader.command_count == 2


@pytest.mark.parametrize(
    "changes", [{"role": "voter"}, {"ready": False}, {"contact_age_ms": MAX_CONTACT_AGE_MS + 1}, {"heard": ("a",)}]
)
def test_only_a_working_leader_reports(changes: dict[str, Any]) -> None:
    assert not Leader().poll(SILENT_POLLS, **{"heard": WITHOUT_C, **changes})


@pytest.mark.parametrize(
    ("changes", "expected"),
    [({"term": 2}, {"c"}), ({"term": 2, "node_id": "c"}, set()), ({"voters": WITHOUT_C}, set())],
)
def test_a_mark_outlasts_an_election_unless_its_voter_wins_or_is_removed(
    changes: dict[str, Any], expected: set[str]
) -> None:
    leader = Leader()
    leader.poll(SILENT_POLLS, WITHOUT_C)
    assert leader.poll(1, **changes) == expected


def test_an_ssh_host_follows_its_gateway_which_recovers_by_rejoining() -> None:
    leader = Leader()
    for name, gateway in (("host-b", "b"), ("host-c", "c")):
        leader.cluster.apply_steps(change_setting(f"host/{name}", Host(gateway, name, "user")))
        leader.cluster.apply_steps(replace(join_node(name), role=SSH))
    assert leader.poll(SILENT_POLLS, WITHOUT_C) == {"c", "host-c"}
    leader.cluster.apply_steps(join_node("c", incarnation=2))
    assert not leader.poll(1)


def test_nothing_is_reported_before_a_voter_joins() -> None:
    assert not plan_connection_reports(create_cluster().state, ["new"])


def test_placement_and_all_views_agree_on_a_disconnected_voter() -> None:
    leader = Leader()
    state = leader.cluster.state
    leader.cluster.apply_steps(add_work("w", needs=Needs(peers=("c",))))
    assert place_work(state)
    leader.poll(SILENT_POLLS, WITHOUT_C)
    assert not place_work(state)
    explainer = SchedulingExplainer(state)
    for explanation in (explainer.explain_item(state.work["w"]), explain_node(explainer, state.peers["c"])):
        assert [reason.code for reason in explanation.reasons] == ["peer_disconnected"]
    row = build_node_row(state, state.peers["c"], get_fleet_time(state))
    assert (row.state, count_reliable_nodes(state)) == (
        "unreachable",
        2,
    )
    for status in (STATUS, dataclasses.replace(STATUS, node_id="d", role="follower")):
        assert [(alert.kind, alert.node) for alert in find_health_alerts(state, status, {})] == [("voter_silent", "c")]
    leader.poll(RECOVERY_POLLS)
    assert place_work(state)


async def test_the_task_commits_its_report(monkeypatch: pytest.MonkeyPatch) -> None:
    replica = MemoryReplica("a", NODES, level=SUPPORTED_FEATURE_LEVEL)
    joined = await replica.propose([encode_command(join_node("c"))])
    monkeypatch.setattr(replica, "status", lambda: dataclasses.replace(STATUS, voters_heard=WITHOUT_C))
    monkeypatch.setattr(voter_connections, "POLL_INTERVAL_S", 0)
    task = asyncio.create_task(voter_connections.report_voter_connections_forever(replica))
    await replica.wait_for(joined.index + 1, 30)
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    assert replica.machine.state.peers["c"].disconnected

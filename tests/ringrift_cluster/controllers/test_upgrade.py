"""The automatic raise of the feature level, and the alerts of an upgrade that does not finish."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.upgrade import RAISE_DELAY_MS, UPGRADE_CONTROLLER, raise_level_when_due
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine.commands.cluster import ConfigureVoters, RaiseFeatureLevel, UpgradeOldCluster
from statemachine.commands.peers import JoinEphemeralPeer, LeavePeer, ReportNodeProblems
from statemachine.feature_levels import MINIMUM_FEATURE_LEVEL, SUPPORTED_FEATURE_LEVEL
from statemachine.schema.peers import SSH
from statemachine.settings import Controller, Rental, Rentals
from statemachine.types import NodeProblem, NodeProblemCode, VoterInfo
from tests.support.messages import mentions
from tests.support.state_machine import StateMachineCluster, build_peer_facts, change_setting, given, join_node

RAISE = [RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL)]
PREVIOUS_LEVEL = SUPPORTED_FEATURE_LEVEL - 1
NAMES = ("voter", "worker")


@pytest.fixture
def cluster() -> StateMachineCluster:
    """A cluster of the previous release."""
    joins = (join_node(name, release="0.9.0", feature_level=PREVIOUS_LEVEL) for name in NAMES)
    return given(ConfigureVoters((VoterInfo("voter", "voter:8771"),)), *joins, level=PREVIOUS_LEVEL)


def restart_with_new_release(cluster: StateMachineCluster, *names: str) -> None:
    for name in names:
        cluster.apply_steps(join_node(name, incarnation=cluster.state.peers[name].incarnation + 1, release="0.10.0"))


def list_alerts(cluster: StateMachineCluster) -> list[tuple[str, list[str]]]:
    """Return the kind of each alert, and the nodes that it names."""
    alerts = find_state_alerts(cluster.state)
    return [(alert.kind, [name for name in NAMES if mentions(alert.sentence, name)]) for alert in alerts]


def test_the_level_rises_some_minutes_after_the_last_node_is_upgraded(cluster):
    restart_with_new_release(cluster, "worker")
    cluster.advance_time(RAISE_DELAY_MS, beating=NAMES)
    assert (raise_level_when_due(cluster.state), list_alerts(cluster)) == ([], [("upgrade_blocked", ["voter"])])
    restart_with_new_release(cluster, "voter")
    cluster.advance_time(RAISE_DELAY_MS - 1, beating=NAMES)
    assert (raise_level_when_due(cluster.state), list_alerts(cluster)) == ([], [])
    cluster.advance_time(1)
    assert raise_level_when_due(cluster.state) == RAISE
    cluster.apply_steps(*RAISE)
    assert (raise_level_when_due(cluster.state), list_alerts(cluster)) == ([], [])


def test_a_cluster_that_has_skipped_a_release_rises_through_every_level():
    cluster = given(*map(join_node, NAMES), level=MINIMUM_FEATURE_LEVEL).advance_time(RAISE_DELAY_MS, beating=NAMES)
    for level in range(MINIMUM_FEATURE_LEVEL + 1, SUPPORTED_FEATURE_LEVEL + 1):
        assert raise_level_when_due(cluster.state) == [RaiseFeatureLevel(level)]
        cluster.apply_steps(RaiseFeatureLevel(level))
    assert raise_level_when_due(cluster.state) == []


def test_a_dead_voter_blocks_the_raise(cluster):
    restart_with_new_release(cluster, "worker")
    cluster.advance_time(2 * RAISE_DELAY_MS, beating=["worker"])
    assert (raise_level_when_due(cluster.state), list_alerts(cluster)) == ([], [("upgrade_blocked", ["voter"])])


def test_a_stopped_worker_delays_the_raise_and_is_then_reported_as_outdated(cluster):
    restart_with_new_release(cluster, "voter")
    cluster.advance_time(RAISE_DELAY_MS, beating=NAMES).advance_time(RAISE_DELAY_MS - 1, beating=["voter"])
    assert raise_level_when_due(cluster.state) == []
    cluster.advance_time(1).apply_steps(*raise_level_when_due(cluster.state))
    assert list_alerts(cluster) == [("node_outdated", ["worker"])]
    cluster.apply_steps(LeavePeer("worker", 1))
    assert list_alerts(cluster) == []


@pytest.mark.parametrize("name", NAMES)
def test_a_node_that_keeps_restarting_is_named(cluster, name):
    cluster.apply_steps(replace(join_node("steady"), role="voter"))
    restart_with_new_release(cluster, *NAMES)
    for _ in range(5):
        restart_with_new_release(cluster, name)
        cluster.advance_time(RAISE_DELAY_MS // 2, beating=[*NAMES, "steady"])
    assert (raise_level_when_due(cluster.state), list_alerts(cluster)) == ([], [("upgrade_blocked", [name])])


def test_the_raise_waits_for_a_voter_that_could_not_save_the_state(cluster):
    restart_with_new_release(cluster, *NAMES)
    cluster.apply_steps(ReportNodeProblems("voter", (NodeProblem(NodeProblemCode.RAFT_DISK, "the disk is full"),)))
    cluster.advance_time(RAISE_DELAY_MS, beating=NAMES)
    assert raise_level_when_due(cluster.state) == []
    cluster.apply_steps(ReportNodeProblems("voter", ()))
    assert raise_level_when_due(cluster.state) == RAISE


def test_nodes_have_time_to_return_after_the_upgrade_of_an_old_cluster():
    level = MINIMUM_FEATURE_LEVEL - 1
    joins = [join_node(name, release="0.7.0", feature_level=level) for name in NAMES]
    cluster = given(joins[0], replace(joins[1], role=SSH), UpgradeOldCluster(SUPPORTED_FEATURE_LEVEL), level=level)
    assert list_alerts(cluster) == []
    cluster.advance_time(cluster.state.timing.dead_after_ms + 1)
    assert list_alerts(cluster) == [("node_outdated", ["voter"])]


def test_arriving_ephemeral_and_rented_nodes_do_not_delay_the_raise(cluster):
    restart_with_new_release(cluster, *NAMES)
    cluster.advance_time(RAISE_DELAY_MS, beating=NAMES)
    cluster.apply_steps(JoinEphemeralPeer("pod", 1, "boot", "follower", "http://pod:8770", build_peer_facts()))
    cluster.apply_steps(
        change_setting("rentals", Rentals(machines={"rented": Rental("gpu", 100, 0)})), join_node("rented")
    )
    assert raise_level_when_due(cluster.state) == RAISE


def test_a_hold_is_reported_while_there_is_a_level_to_reach(cluster):
    cluster.apply_steps(change_setting(f"controller/{UPGRADE_CONTROLLER}", Controller(enabled=False)))
    assert list_alerts(cluster) == [("upgrade_held", []), ("upgrade_blocked", list(NAMES))]
    restart_with_new_release(cluster, *NAMES)
    assert list_alerts(cluster) == [("upgrade_held", [])]
    cluster.apply_steps(*RAISE)
    assert list_alerts(cluster) == []

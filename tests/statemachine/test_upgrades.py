"""The upgrade of a cluster below the minimum feature level, and the nodes that a level leaves behind."""

from __future__ import annotations

import pytest

from statemachine.commands.cluster import ConfigureVoters, RaiseFeatureLevel, UpgradeOldCluster
from statemachine.errors import Code
from statemachine.feature_levels import (
    BASE_LEVEL,
    MINIMUM_FEATURE_LEVEL,
    OUTDATED_NODE_REFUSAL,
    OUTPUT_EXPIRY,
    SUPPORTED_FEATURE_LEVEL,
)
from statemachine.replica import explain_pending_upgrade
from statemachine.schema.peers import PeerStatus
from statemachine.types import VoterInfo
from tests.support.champions import league
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    define_template,
    given,
    join_node,
    resolve_secret,
    send_heartbeats,
)

OLD_LEVELS = range(BASE_LEVEL, MINIMUM_FEATURE_LEVEL)
UPGRADE = UpgradeOldCluster(SUPPORTED_FEATURE_LEVEL)
CREATION = ConfigureVoters((VoterInfo("a", "a:8771"),))


def build_old_cluster(level: int) -> StateMachineCluster:
    """Return a cluster whose nodes run the release of that level. Node c is dead."""
    cluster = given(CREATION, *(join_node(name, release="old", feature_level=level) for name in "abc"), level=level)
    return cluster.advance_time(cluster.state.timing.dead_after_ms + 2_000, beating="ab")


def list_statuses(cluster: StateMachineCluster) -> list[PeerStatus]:
    return [node.status for node in cluster.state.peers.values()]


@pytest.mark.parametrize("level", OLD_LEVELS)
def test_an_old_cluster_is_upgraded_although_its_nodes_are_listed_with_old_releases(level):
    cluster = build_old_cluster(level)
    initial_level = cluster.state.cluster.initial_level
    assert explain_pending_upgrade(cluster.state)
    cluster.assert_refused(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), Code.CONFLICT)
    cluster.apply_steps(UPGRADE)
    state = cluster.copy_via_snapshot().state
    assert (state.cluster.feature_level, state.cluster.initial_level) == (SUPPORTED_FEATURE_LEVEL, initial_level)
    assert explain_pending_upgrade(cluster.state) is None
    assert state.find_upgrade_to(OUTPUT_EXPIRY) == (state.upgrades[str(level)] if level < OUTPUT_EXPIRY else None)


def test_a_cluster_that_is_being_created_needs_no_upgrade():
    assert not given(level=BASE_LEVEL).state.needs_upgrade


@pytest.mark.parametrize("level", range(MINIMUM_FEATURE_LEVEL, SUPPORTED_FEATURE_LEVEL + 1))
def test_the_upgrade_does_not_bypass_the_check_of_the_nodes_of_an_operating_cluster(level):
    cluster = build_old_cluster(level)
    cluster.assert_refused(UPGRADE, Code.ILLEGAL_TRANSITION, level)


@pytest.mark.parametrize("level", OLD_LEVELS)
def test_one_step_stores_the_same_rows_as_single_steps(level):
    upgraded = league("m1", "m2", "m3", level=level)
    upgraded.apply_steps(define_template("secret", env={"KEY": "value"}))
    raised = upgraded.copy_via_snapshot()
    upgraded.apply_steps(UPGRADE)
    raised.apply_steps(*map(RaiseFeatureLevel, range(level + 1, SUPPORTED_FEATURE_LEVEL + 1)))
    for table in upgraded.state.tables.keys() - {"cluster", "events", "peers", "settings", "upgrades"}:
        assert upgraded.state.tables[table] == raised.state.tables[table], table
    reference = upgraded.state.template("secret").env["KEY"]
    assert reference != "value" == resolve_secret(upgraded.state, reference)


def test_a_node_gets_work_only_after_it_has_joined_with_the_new_release():
    cluster = build_old_cluster(MINIMUM_FEATURE_LEVEL - 1)
    cluster.apply_steps(add_work("w1"), UPGRADE)
    assert list_statuses(cluster) == [PeerStatus.SUSPECT, PeerStatus.SUSPECT, PeerStatus.DEAD]
    assert cluster.apply_steps(send_heartbeats("a")) == {"a": Code.NOT_FOUND}
    cluster.assert_refused(assign_work("w1", "a"), Code.INELIGIBLE)
    cluster.apply_steps(join_node("a", incarnation=2, release="new"), assign_work("w1", "a"))
    cluster.advance_time(cluster.state.timing.dead_after_ms + 2_000, beating="abc")
    assert list_statuses(cluster) == [PeerStatus.ALIVE, PeerStatus.DEAD, PeerStatus.DEAD]


def test_nodes_that_were_stopped_first_have_the_full_time_to_return():
    cluster = build_old_cluster(MINIMUM_FEATURE_LEVEL - 1)
    timing = cluster.state.timing
    cluster.advance_time(timing.suspect_after_ms - 2_000, beating="a").apply_steps(UPGRADE)
    cluster.advance_time(timing.dead_after_ms - 2_000)
    assert cluster.state.peers["b"].status is PeerStatus.SUSPECT


@pytest.mark.parametrize("level", [OUTDATED_NODE_REFUSAL - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_node_that_missed_the_raise_stays_dead(level):
    cluster = given(join_node("a", release="old", feature_level=level - 1), level=level - 1)
    cluster.advance_time(cluster.state.timing.dead_after_ms + 2_000)
    cluster.apply_steps(RaiseFeatureLevel(level), send_heartbeats("a"))
    assert list_statuses(cluster) == [PeerStatus.DEAD if level >= OUTDATED_NODE_REFUSAL else PeerStatus.ALIVE]

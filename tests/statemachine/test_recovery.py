"""Recovering a cluster state into a new cluster."""

from __future__ import annotations

from msgspec import UNSET

from statemachine.cluster.tombstones import RECOVERY_FENCE_JUMP
from statemachine.errors import Code
from statemachine.feature_levels import EARLIER_CLUSTER_IDS
from statemachine.indexes.deadlines import lease_end_ms
from statemachine.machine import MAX_EARLIER_IDS
from statemachine.types import VoterInfo
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    complete_job,
    define_game_config,
    define_template,
    given,
    join_node,
    start_job,
)

FIRST = VoterInfo("a", "h:1", "http://h:2", "1" * 32)


def running() -> StateMachineCluster:
    """Build a cluster with one running item whose job has the first fencing token."""
    return given(
        define_template(),
        define_game_config(),
        join_node("gpu-1"),
        add_work("w"),
        assign_work("w", "gpu-1"),
        start_job("w"),
    )


def anew(old: StateMachineCluster) -> StateMachineCluster:
    new = old.copy_via_snapshot()
    new.machine.begin_new_cluster("n" * 24, FIRST, "a test")
    return new.elect_new_leader()


def left(cluster: StateMachineCluster) -> int:
    """Return the remaining lease time of the item's job."""
    return lease_end_ms(cluster.job("w"), cluster.state.peers) - cluster.now_ms


def test_its_rows_are_those_of_the_old_one_and_its_digest_is_its_own():
    old = running()
    new = old.copy_via_snapshot()
    new.machine.begin_new_cluster("n" * 24, FIRST, "a test")
    assert (new.machine.index, new.machine.term) == (old.machine.index, old.machine.term)
    assert new.machine.chain != old.machine.chain
    same = new.state.tables.keys() - {"cluster", "events", "voters"}
    assert all(new.state.tables[name] == old.state.tables[name] for name in same)
    assert new.state.voters.voters == (FIRST,)
    assert new.events("ClusterBegunAnew") == ["n" * 24]


def test_two_new_clusters_of_one_state_have_different_digests():
    old = running()
    one, other = old.copy_via_snapshot(), old.copy_via_snapshot()
    one.machine.begin_new_cluster("1" * 24, FIRST, "a test")
    other.machine.begin_new_cluster("2" * 24, FIRST, "a test")
    assert one.machine.chain != other.machine.chain


def test_a_job_that_was_live_is_lost_when_its_lease_lapses_and_its_item_waits_again():
    new = anew(running())
    assert new.status("w") == "running"
    lease = left(new)
    assert lease > 0
    new.advance_time(lease - 1)
    assert new.status("w") == "running"
    new.advance_time(2_001)
    assert new.status("w") == "pending"


def test_no_fence_is_given_out_twice():
    old, new = running(), anew(running())
    held = new.job("w").fence
    new.advance_time(left(new) + 2_000)
    for cluster in (old, new):
        cluster.apply_steps(join_node("gpu-2"), add_work("x"), assign_work("x", "gpu-2"))
    assert new.job("x").fence > RECOVERY_FENCE_JUMP + held
    assert new.job("x").fence != old.job("x").fence
    new.assert_refused(complete_job("x")(old), Code.STALE_FENCE)


def test_each_recovery_records_the_previous_cluster_id_up_to_a_limit():
    cluster = given()
    ids = [f"{number:024x}" for number in range(MAX_EARLIER_IDS + 2)]
    for previous_id in ids:
        cluster.machine.begin_new_cluster("n" * 24, FIRST, "a test", previous_id)
    assert cluster.copy_via_snapshot().state.cluster.earlier_ids == tuple(ids[2:])


def test_a_recovery_below_level_5_writes_a_cluster_row_that_earlier_releases_know():
    cluster = given(level=EARLIER_CLUSTER_IDS - 1)
    cluster.machine.begin_new_cluster("n" * 24, FIRST, "a test", "o" * 24)
    assert cluster.state.cluster.earlier_ids is UNSET

"""An item that a node's time limit stops twice without progress waits for a node with more time."""

from __future__ import annotations

import pytest

from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.extensions.autoscaler.demand import group_pending_items_into_demands
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from ringrift_cluster.monitoring.alerts.time_limits import find_items_beyond_time_limits
from ringrift_cluster.scheduler.placement import place_work
from statemachine.commands.checkpoints import CheckpointContents, SaveCheckpoint2
from statemachine.commands.peers import LeavePeer, RecordHeartbeats
from statemachine.commands.work import CancelWork, PlaceWork, RetryWork
from statemachine.feature_levels import NODE_TIME_LIMITS
from statemachine.types import Beat
from tests.support.messages import mentions
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    define_template,
    digest_of,
    fail_job,
    given,
    join_node,
    start_job,
)

ALLOCATION_MS = 100_000


def report_time(node: str, remaining_ms: int) -> RecordHeartbeats:
    return RecordHeartbeats((Beat(node, 1, remaining_ms=remaining_ms),))


def start_pilot(cluster: StateMachineCluster, time_ms: int = ALLOCATION_MS) -> str:
    name = f"pilot-{cluster.index}"
    cluster.apply_steps(join_node(name, 1), report_time(name, time_ms))
    return name


def run_until_time_limit(cluster: StateMachineCluster, run_ms: int = ALLOCATION_MS, *, saves: bool = False) -> None:
    pilot = start_pilot(cluster)
    cluster.advance_time(ALLOCATION_MS - run_ms, beating=[pilot])
    cluster.apply_steps(report_time(pilot, run_ms), assign_work("w", pilot), start_job("w"))
    cluster.advance_time(run_ms, beating=[pilot]).apply_steps(report_time(pilot, 0))
    if saves:
        job = cluster.job("w")
        contents = CheckpointContents(pilot, pilot)
        cluster.apply_steps(SaveCheckpoint2(job.job, job.fence, digest_of(pilot), 5, contents, True))
    cluster.apply_steps(fail_job("w", "stopped"), LeavePeer(pilot, 1))


def outlast_two_pilots(work_type: str = "training") -> StateMachineCluster:
    cluster = given(add_work("w", work_type))
    run_until_time_limit(cluster)
    assert not group_into_alerts(find_items_beyond_time_limits(cluster.state))
    run_until_time_limit(cluster)
    return cluster


def plan_placements(cluster: StateMachineCluster) -> dict[str, str]:
    return {command.work: command.peer for command in place_work(cluster.state) if isinstance(command, PlaceWork)}


@pytest.mark.parametrize("work_type", ["training", "sweep"])
def test_after_the_second_try_an_item_says_so_and_uses_no_further_allocation(work_type):
    cluster = outlast_two_pilots(work_type)
    item = cluster.state.work["w"]
    assert (item.status, item.attempts) == ("pending", 0)
    assert mentions(item.reason, 2, 100, cluster.state.jobs["w.2"].peer)
    (alert,) = group_into_alerts(find_items_beyond_time_limits(cluster.state))
    assert alert.work == "w"
    assert mentions(SchedulingExplainer(cluster.state).explain_item(item).sentence, 110)
    assert group_pending_items_into_demands(cluster.state) == []
    pilot = start_pilot(cluster, ALLOCATION_MS + 3_000)
    assert plan_placements(cluster.when(add_work("short", work_type, "hex8_2p"))) == {"short": pilot}


@pytest.mark.parametrize("time_ms", [2 * ALLOCATION_MS, None])
def test_a_node_with_more_time_gets_the_item(time_ms):
    cluster = outlast_two_pilots()
    start_pilot(cluster)
    cluster.apply_steps(join_node("long"), *([report_time("long", time_ms)] if time_ms else []))
    assert plan_placements(cluster) == {"w": "long"}
    assert not group_into_alerts(find_items_beyond_time_limits(cluster.state))


def test_an_item_that_started_late_gets_a_new_pilot_without_an_alert():
    cluster = given(add_work("w"))
    for run_ms in (60_000, 20_000, 30_000):
        run_until_time_limit(cluster, run_ms)
    assert not group_into_alerts(find_items_beyond_time_limits(cluster.state))
    assert len(group_pending_items_into_demands(cluster.state)) == 1
    start_pilot(cluster, 50_000)
    assert plan_placements(cluster) == {}
    pilot = start_pilot(cluster)
    assert plan_placements(cluster) == {"w": pilot}


def test_a_new_checkpoint_starts_the_count_again():
    cluster = given(add_work("w"))
    for saves in (False, True, False):
        run_until_time_limit(cluster, saves=saves)
    pilot = start_pilot(cluster)
    assert plan_placements(cluster) == {"w": pilot}


@pytest.mark.parametrize("steps", [(define_template(nice=1),), (CancelWork("w"), RetryWork("w"))])
def test_a_change_of_the_program_or_a_manual_retry_ends_the_wait(steps):
    cluster = outlast_two_pilots().when(*steps)
    assert not group_into_alerts(find_items_beyond_time_limits(cluster.state))
    run_until_time_limit(cluster)
    pilot = start_pilot(cluster)
    assert plan_placements(cluster) == {"w": pilot}


def test_a_preemption_or_a_crash_of_the_node_before_its_limit_does_not_count():
    cluster = given(add_work("w"))
    pilot = start_pilot(cluster)
    cluster.apply_steps(assign_work("w", pilot), start_job("w"), fail_job("w", "preempted"))
    cluster.apply_steps(assign_work("w", pilot), start_job("w"))
    cluster.advance_time(ALLOCATION_MS).apply_steps(LeavePeer(pilot, 1))
    assert not cluster.state.work["w"].time_limit_stops


def test_each_period_of_the_owners_hours_has_its_own_length_and_a_restart_forgets_the_limit():
    cluster = given(join_node("a"), report_time("a", 20_000))
    cluster.advance_time(20_000).apply_steps(report_time("a", 0), report_time("a", 5_000))
    assert cluster.state.peers["a"].time_limit.length_ms == 5_000
    assert not cluster.when(join_node("a", incarnation=2)).state.peers["a"].time_limit


def test_earlier_levels_store_no_time_limit():
    assert not given(join_node("a"), report_time("a", 1), level=NODE_TIME_LIMITS - 1).state.peers["a"].time_limit

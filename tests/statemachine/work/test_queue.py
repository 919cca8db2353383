"""The work queue in the Raft log: adding is idempotent, and terminal states are final and have a reason."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.commands.jobs import FailJob
from statemachine.commands.work import AddWork, CancelWork, RetryWork
from statemachine.errors import Code
from statemachine.schema.jobs import Desired
from statemachine.schema.work import WorkStatus
from statemachine.settings import Limits, Retention
from statemachine.types import Needs
from tests.support.messages import mentions
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_claimable_work,
    add_work,
    assign_work,
    change_setting,
    claim_work,
    complete_job,
    define_template,
    fail_job,
    given,
    join_node,
    start_job,
)


def test_a_queued_item_is_pending_and_ready():
    cluster = given(add_claimable_work("w1", priority=70, ttl_ms=5_000))
    work = cluster.state.work["w1"]
    assert (work.work, work.status, work.seq, work.attempts) == ("w1", "pending", 1, 0)
    assert (work.created_at_ms, work.ready_at_ms, work.expires_at_ms) == (1_000, 1_000, 6_000)
    assert cluster.last.value == {"work": "w1", "status": "pending"}
    assert cluster.events() == ["FeatureLevelRaised", "WorkQueued"]


def test_the_same_item_again_is_answered_and_not_queued_twice():
    cluster = given(replace(add_work("w1"), at_ms=5), claim_work("c1"))
    assert cluster.apply_steps(replace(add_work("w1"), at_ms=9)) == {"work": "w1", "status": "claimed", "repeat": True}
    assert len(cluster.state.work) == 1


@pytest.mark.parametrize("other", [{"priority": 51}, {"config": "hex8_3p"}, {"params": {"seed": "1"}}, {"ttl_ms": 1}])
def test_an_id_with_other_content_is_refused(other):
    same = {"work": "w1", "work_type": "selfplay", "config": "square8_2p"}
    given(add_work("w1")).assert_refused(AddWork(**{**same, **other}), Code.CONFLICT, "'w1'")


def test_each_type_and_config_has_a_queue_bound_of_its_own_so_none_starves_another():
    cluster = given(change_setting("limits", Limits(pending_per_class=2)), add_work("w1"), add_work("w2"))
    cluster.assert_refused(add_work("w3"), Code.LIMIT, 2, "selfplay", "square8_2p", "limits.pending_per_class")
    cluster.apply_steps(add_work("t1", "training"), add_work("h1", config="hex8_3p"), add_work("w1"))
    cluster.apply_steps(claim_work("c1"), add_work("w3"))


def test_two_open_items_never_hold_one_unique_name():
    cluster = given(add_work("t1", "training", unique="train-a"))
    cluster.assert_refused(add_work("t2", "training", unique="train-a"), Code.CONFLICT, "'t1'", "'train-a'")
    cluster.apply_steps(claim_work("c1"))
    cluster.assert_refused(add_work("t2", "training", unique="train-a"), Code.CONFLICT, "'t1'")
    cluster.apply_steps(CancelWork("t1"), add_work("t2", "training", unique="train-a"))
    assert cluster.state.index.unique == {"train-a": "t2"}


def test_an_item_that_could_never_run_is_rejected_on_submission():
    cluster = given(define_template())
    cluster.assert_refused(add_work("w1", template="walk"), Code.INVALID, "template/walk")
    cluster.assert_refused(add_work("w1", depends_on=("w0", "w1")), Code.INVALID, "'w1'")
    cluster.apply_steps(add_work("w1", template="run"))


# --- ending -----------------------------------------------------------------------------------------


def test_cancelling_ends_an_item_once():
    cluster = given(add_work("w1"))
    assert cluster.apply_steps(CancelWork("w1", "duplicate")) == "cancelled"
    assert cluster.apply_steps(CancelWork("w1", "again")) == "cancelled"
    assert (cluster.state.work["w1"].reason, cluster.state.work["w1"].finished_at_ms) == ("duplicate", 1_000)
    assert cluster.events("WorkCancelled") == ["w1"]


def test_cancelling_a_running_item_tells_its_job_to_stop():
    cluster = given(join_node("a"), add_work("w1"), assign_work("w1", "a"), start_job("w1"), CancelWork("w1"))
    assert (cluster.job("w1").desired, cluster.job("w1").reason) == (Desired.STOP, "cancelled")
    assert cluster.state.index.live_jobs_of("a") == ["w1.1"]


def test_a_finished_item_is_not_cancelled():
    cluster = given(add_work("w1"), claim_work("c1"), complete_job("w1"))
    cluster.assert_refused(CancelWork("w1"), Code.ILLEGAL_TRANSITION, "'w1'", "completed")
    cluster.assert_refused(CancelWork("w9"), Code.NOT_FOUND, "'w9'")


def test_an_item_that_waits_longer_than_its_time_to_live_expires_with_the_reason():
    cluster = given(add_work("w1", ttl_ms=5_000)).advance_time(4_999)
    assert cluster.status("w1") == "pending"
    cluster.advance_time(1)
    assert cluster.status("w1") == "expired"
    assert mentions(cluster.state.work["w1"].reason, 5_000)
    assert cluster.events("WorkExpired") == ["w1"]


def test_an_item_does_not_expire_while_it_runs_but_when_it_comes_back_too_late():
    cluster = given(add_work("w1", ttl_ms=5_000), claim_work("c1")).advance_time(9_000)
    assert cluster.status("w1") == "claimed"
    cluster.apply_steps(fail_job("w1", "preempted"))
    cluster.advance_time(1)
    assert cluster.status("w1") == "expired"


# --- retrying ---------------------------------------------------------------------------------------


def dead_letter():
    return given(
        join_node("a"),
        add_work("w1", max_attempts=1, ttl_ms=60_000),
        assign_work("w1", "a"),
        fail_job("w1", error="boom"),
    )


def test_an_operator_gives_a_dead_letter_its_attempts_back():
    cluster = dead_letter()
    assert cluster.status("w1") == "failed"
    cluster.advance_time(1_000)
    assert cluster.apply_steps(RetryWork("w1", "fixed the engine")) == "pending"
    work = cluster.state.work["w1"]
    assert (work.attempts, work.failed_on, work.error_class, work.job) == (0, (), "", "")
    assert (work.ready_at_ms, work.finished_at_ms, work.expires_at_ms) == (2_000, 0, 62_000)
    assert cluster.apply_steps(RetryWork("w1")) == "pending"
    assert cluster.events("WorkRetried") == ["w1"]


def test_a_retried_item_gets_a_job_and_a_fence_that_nobody_held_before():
    cluster = dead_letter().when(RetryWork("w1"), assign_work("w1", "a"))
    assert (cluster.job("w1").job, cluster.job("w1").fence) == ("w1.2", 2)
    assert cluster.apply_steps(FailJob("w1.1", 1, "user", "boom")) == "claimed"
    assert cluster.status("w1") == "claimed"


def test_an_item_is_not_retried_while_it_runs_or_after_it_was_counted():
    cluster = given(add_work("w1"), claim_work("c1"))
    cluster.assert_refused(RetryWork("w1"), Code.ILLEGAL_TRANSITION, "claimed")
    cluster.apply_steps(complete_job("w1"))
    cluster.assert_refused(RetryWork("w1"), Code.ILLEGAL_TRANSITION, "completed")
    cluster.assert_refused(RetryWork("w9"), Code.NOT_FOUND, "'w9'")


def test_a_cancelled_item_is_not_run_a_second_time_while_its_process_is_still_stopping():
    cluster = given(join_node("a"), add_work("w1"), assign_work("w1", "a"), start_job("w1"), CancelWork("w1"))
    cluster.assert_refused(RetryWork("w1"), Code.CONFLICT, "'w1.1'")
    cluster.apply_steps(fail_job("w1", "stopped"), RetryWork("w1"), assign_work("w1", "a"))


def test_a_retry_does_not_take_a_unique_name_from_another_item():
    cluster = given(add_work("t1", unique="u"), CancelWork("t1"), add_work("t2", unique="u"))
    cluster.assert_refused(RetryWork("t1"), Code.CONFLICT, "'t2'", "'u'")
    cluster.apply_steps(CancelWork("t2"), RetryWork("t1"))
    assert cluster.state.work["t1"].expires_at_ms == 0


# --- retention --------------------------------------------------------------------------------------


def test_finished_items_are_kept_for_their_retention_and_go_with_all_their_jobs():
    cluster = given(
        change_setting("retention", Retention(work_ms=60_000)), add_work("w1"), claim_work("c1"), fail_job("w1")
    )
    cluster.advance_time(10_000).apply_steps(claim_work("c2"), complete_job("w1"))
    assert list(cluster.state.jobs) == ["w1.1", "w1.2"]
    cluster.advance_time(59_000)
    assert "w1" in cluster.state.work
    cluster.advance_time(1_000)
    assert (cluster.state.work, cluster.state.jobs, cluster.state.index.claims) == ({}, {}, {})
    assert cluster.state.totals["square8_2p"].games == 10


def test_an_item_that_ended_before_the_clock_moved_is_dropped_too():
    cluster = StateMachineCluster(clock_ms=0)
    cluster.apply_steps(change_setting("retention", Retention(work_ms=1_000)), add_work("w1"), CancelWork("w1"))
    assert cluster.now_ms == 0
    cluster.advance_time(2_000)
    assert cluster.state.work == {}


def test_needs_and_defaults_are_what_the_item_said():
    cluster = given(add_work("w1", needs=Needs(cpu_slots=2)), claim_work("c1"))
    assert cluster.job("w1").needs == Needs(cpu_slots=2)


def test_open_items_are_counted_by_type_config_and_status():
    cluster = given(join_node("a"), add_work("w1"), add_work("w2"), assign_work("w1", "a"))
    count = cluster.state.index.count_open_items
    assert [count("selfplay", CONFIG, status) for status in (WorkStatus.PENDING, WorkStatus.CLAIMED)] == [1, 1]
    assert count("selfplay", "hex8_9p", WorkStatus.PENDING) == count("training", CONFIG, WorkStatus.PENDING) == 0

"""A job is hung after no progress for 3 times the median of its kind, or for the minimum timeout if that is longer."""

from __future__ import annotations

from itertools import count

import pytest

from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.peers import RecordHeartbeats
from statemachine.commands.plans import PinTemplate
from statemachine.feature_levels import SPEED_GROUPS, SUPPORTED_FEATURE_LEVEL, TEMPLATE_PACES
from statemachine.jobs import hung_jobs
from statemachine.schema.figures import ProgressGapHistory
from statemachine.settings import Timing
from statemachine.types import Beat, JobProgress
from tests.support.messages import mentions
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    claim_work,
    complete_job,
    define_template,
    given,
    join_node,
    start_job,
)
from tests.support.timed_jobs import JOB_MS, TimedPipeline

KIND = f"selfplay {CONFIG} {TEMPLATE}"
numbers = count()


@pytest.mark.parametrize(
    ("silences", "floor", "limit"),
    [
        (None, 10, 0),
        ((100, 100), 10, 0),
        ((100, 100, 100), 10, 300),
        ((100, 100, 100), 900, 900),
        ((1, 100, 10_000), 10, 300),
        ((1, 2, 3, 4), 1, 9),
    ],
)
def test_the_limit_is_three_times_the_median_and_at_least_the_floor(silences, floor, limit):
    row = ProgressGapHistory("selfplay", CONFIG, silences) if silences is not None else None
    assert hung_jobs.hang_timeout_ms(row, floor) == limit


def told(cluster: StateMachineCluster, work: str, games: int) -> RecordHeartbeats:
    job = cluster.job(work)
    return RecordHeartbeats((Beat(job.peer, 1, progress=(JobProgress(job.job, job.fence, {"games": games}),)),))


def fleet(floor_ms: int = 60_000, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    return given(change_setting("timing", Timing(hung_floor_ms=floor_ms)), join_node("a", slots=8), level=level)


def run_well(cluster: StateMachineCluster, silence_ms: int) -> None:
    name = f"well-{next(numbers)}"
    cluster.apply_steps(add_work(name), assign_work(name, "a"), start_job(name))
    cluster.advance_time(silence_ms, beating=("a",))
    cluster.apply_steps(told(cluster, name, 1))
    cluster.advance_time(1_000, beating=("a",)).apply_steps(complete_job(name))


def test_the_longest_silence_of_each_success_is_remembered_for_its_kind():
    cluster = fleet()
    for seconds in range(20):
        run_well(cluster, 10_000 + seconds * 1_000)
    assert cluster.state.paces[KIND].silences_ms == tuple(range(15_000, 30_000, 1_000))


def test_a_run_without_progress_is_one_gap_and_an_unseen_run_is_ignored():
    cluster = fleet().when(add_work("w1"), assign_work("w1", "a"), start_job("w1")).advance_time(30_000, beating=("a",))
    cluster.apply_steps(complete_job("w1"), add_work("w2"), assign_work("w2", "a"), complete_job("w2"))
    assert cluster.state.paces[KIND].silences_ms == (30_000,)


def test_a_part_and_progress_before_the_start_say_nothing_about_the_pace_of_a_kind():
    cluster = fleet().when(add_work("w1"), assign_work("w1", "a"))
    cluster.apply_steps(told(cluster, "w1", 1), start_job("w1"))
    cluster.advance_time(30_000, beating=("a",))
    cluster.apply_steps(CompleteJob("w1.1", 1, counts={"games": 1}, stopped=True))
    assert cluster.state.paces == {}


def test_a_job_that_is_silent_for_too_long_hangs_and_the_evidence_says_how_long():
    cluster = fleet()
    for _ in range(3):
        run_well(cluster, 40_000)
    cluster.apply_steps(add_work("w1"), assign_work("w1", "a"))
    assert hung_jobs.explain_if_hung(cluster.state, cluster.job("w1")) == ""
    cluster.apply_steps(start_job("w1"))
    cluster.apply_steps(told(cluster, "w1", 7))
    cluster.advance_time(119_000, beating=("a",))
    assert hung_jobs.explain_if_hung(cluster.state, cluster.job("w1")) == ""
    cluster.advance_time(1_000, beating=("a",))
    said = hung_jobs.explain_if_hung(cluster.state, cluster.job("w1"))
    assert mentions(said, 120, 40, 3, "games=7")
    cluster.apply_steps(told(cluster, "w1", 8))
    assert hung_jobs.explain_if_hung(cluster.state, cluster.job("w1")) == ""


@pytest.mark.parametrize("level", [TEMPLATE_PACES - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_job_is_compared_only_with_the_jobs_of_its_template(level):
    cluster = fleet(level=level).when(define_template("slow"))
    for _ in range(3):
        run_well(cluster, 1_000)
    for name, template in (("same", TEMPLATE), ("other", "slow")):
        cluster.apply_steps(add_work(name, template=template), assign_work(name, "a"), start_job(name))
    cluster.advance_time(61_000, beating=("a",))
    state = cluster.copy_via_snapshot().state
    assert hung_jobs.explain_if_hung(state, cluster.job("same"))
    assert bool(hung_jobs.explain_if_hung(state, cluster.job("other"))) == (level < TEMPLATE_PACES)


def test_the_pinned_copies_of_a_template_share_its_history():
    cluster = fleet().when(define_template())
    pinned_name = cluster.apply_steps(PinTemplate(TEMPLATE, CONFIG))
    cluster.apply_steps(add_work("w", template=pinned_name), assign_work("w", "a"), start_job("w"), complete_job("w"))
    assert pinned_name != TEMPLATE
    assert list(cluster.state.paces) == [KIND]


def test_nothing_hangs_while_its_node_is_not_heard_nor_right_after_it_came_back():
    cluster = fleet()
    for _ in range(3):
        run_well(cluster, 10_000)
    cluster.apply_steps(add_work("w1"), assign_work("w1", "a"), start_job("w1"))
    cluster.advance_time(100_000)
    assert hung_jobs.explain_if_hung(cluster.state, cluster.job("w1")) == ""
    cluster.advance_time(1_000, beating=("a",))
    assert cluster.state.peers["a"].flaps == 1
    assert hung_jobs.explain_if_hung(cluster.state, cluster.job("w1")) == ""
    cluster.advance_time(61_000, beating=("a",))
    assert hung_jobs.explain_if_hung(cluster.state, cluster.job("w1"))


def test_a_claimed_job_is_judged_by_its_own_renewals():
    cluster = fleet()
    for _ in range(3):
        run_well(cluster, 10_000)
    cluster.apply_steps(add_work("w1"), claim_work("c1", "stranger"), start_job("w1"))
    cluster.advance_time(70_000)
    assert hung_jobs.explain_if_hung(cluster.state, cluster.job("w1")) == ""


MATCH_MS = 10_000


def build_mixed_fleet(level: int = SUPPORTED_FEATURE_LEVEL) -> TimedPipeline:
    pipeline = TimedPipeline(dict.fromkeys(("fast", "slow", "new"), ""), level)
    pipeline.cluster.apply_steps(change_setting("timing", Timing(hung_floor_ms=10_000)))
    pipeline.measure_nodes(fast=20, slow=200)
    for _ in range(hung_jobs.MIN_GAP_SAMPLES):
        pipeline.play_match("fast", 10, MATCH_MS)
    return pipeline


def assert_hangs_after(pipeline: TimedPipeline, work: str, limit_ms: int) -> None:
    pipeline.wait(limit_ms * 8 // 10)
    assert not hung_jobs.explain_if_hung(pipeline.state, pipeline.cluster.job(work))
    pipeline.wait(limit_ms * 4 // 10)
    assert hung_jobs.explain_if_hung(pipeline.state, pipeline.cluster.job(work))


@pytest.mark.parametrize(
    ("level", "work_type", "node", "limit_ms"),
    [
        (SUPPORTED_FEATURE_LEVEL, "evaluation", "fast", 3 * MATCH_MS),
        (SUPPORTED_FEATURE_LEVEL, "evaluation", "slow", 30 * MATCH_MS),
        (SUPPORTED_FEATURE_LEVEL, "evaluation", "new", 20 * MATCH_MS),
        (SUPPORTED_FEATURE_LEVEL, "selfplay", "slow", 3 * JOB_MS),
        (SPEED_GROUPS - 1, "evaluation", "slow", 3 * MATCH_MS),
    ],
)
def test_the_limit_follows_the_speed_of_the_node(level: int, work_type: str, node: str, limit_ms: int) -> None:
    pipeline = build_mixed_fleet(level)
    assert_hangs_after(pipeline, pipeline.start(work_type, node), limit_ms)


def test_selfplay_with_a_fixed_number_of_games_may_take_longer_on_a_slow_node() -> None:
    pipeline = TimedPipeline({"fast": "", "slow": ""})
    pipeline.cluster.apply_steps(change_setting("timing", Timing(hung_floor_ms=10_000)))
    for node, duration_ms in [*[("fast", 10_000)] * 3, ("slow", 100_000)]:
        work = pipeline.start("selfplay", node)
        pipeline.wait(duration_ms)
        assert not hung_jobs.explain_if_hung(pipeline.state, pipeline.cluster.job(work))
        pipeline.cluster.apply_steps(complete_job(work, counts={"games": 80}))
    assert_hangs_after(pipeline, pipeline.start("selfplay", "slow"), 300_000)


def test_the_retry_of_a_hung_job_has_time_to_correct_an_outdated_median() -> None:
    pipeline = build_mixed_fleet()
    work = pipeline.start("evaluation", "fast")
    job = pipeline.cluster.job(work)
    pipeline.cluster.apply_steps(FailJob(job.job, job.fence, "hung", "no progress"))
    pipeline.wait(pipeline.state.work[work].ready_at_ms - pipeline.state.now_ms)
    pipeline.cluster.apply_steps(assign_work(work, "fast"), start_job(work))
    assert_hangs_after(pipeline, work, 20 * MATCH_MS)

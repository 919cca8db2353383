"""A job gets as many lines as the pace of the sweep's latest job allows, after every free slot has one."""

from __future__ import annotations

import pytest

from ringrift_cluster.extensions.autoscaler.demand import group_pending_items_into_demands
from ringrift_cluster.scheduler import line_sharing
from ringrift_cluster.scheduler.line_sharing import MAX_SHARED_LINES, SHARED_JOB_MS, choose_lines_per_job
from ringrift_cluster.scheduler.placement import place_work
from statemachine.commands.jobs import CompleteJob, FailJob, ReleaseJob, StartOutputUpload
from statemachine.commands.sweeps import PlaceLines
from statemachine.commands.work import PlaceWork
from statemachine.jobs.shared_jobs import SHARING_WINDOW_MS
from tests.support.state_machine import (
    StateMachineCluster,
    Step,
    add_claimable_work,
    add_work,
    assign_work,
    complete_job,
    digest_of,
    fail_job,
    given,
    join_node,
    run_work,
    start_job,
)
from tests.support.sweep_steps import SWEEP, add_lines, end_line, place_lines, report_lines


def given_pace(run_ms: int, slots: int = 1) -> StateMachineCluster:
    """Return a cluster in which line 1000 has run alone for this time."""
    cluster = given(join_node("a", slots), add_lines(1000), assign_work("grid-1000", "a"), start_job("grid-1000"))
    cluster.advance_time(run_ms, "a").apply_steps(complete_job("grid-1000", counts={}))
    return cluster


def run_pass(cluster: StateMachineCluster) -> list[list[str]]:
    """Apply a scheduling pass, and return the items of each job, without the name of the sweep."""
    jobs = []
    for command in place_work(cluster.state):
        assert isinstance(command, PlaceLines | PlaceWork)
        cluster.apply_steps(command)
        names = command.lines if isinstance(command, PlaceLines) else (command.work,)
        jobs.append([name.removeprefix(f"{SWEEP}-") for name in names])
    return jobs


@pytest.mark.parametrize(
    ("run_ms", "count"),
    [
        (SHARED_JOB_MS + 1, 1),
        (SHARED_JOB_MS // 2 + 1, 1),
        (SHARED_JOB_MS // 2, 2),
        (SHARED_JOB_MS // MAX_SHARED_LINES + 1, 400),
        (SHARED_JOB_MS // MAX_SHARED_LINES, MAX_SHARED_LINES),
        (0, MAX_SHARED_LINES),
    ],
)
def test_the_run_time_of_a_line_decides_the_size_of_the_next_job(run_ms: int, count: int):
    cluster = given_pace(run_ms)
    cluster.apply_steps(add_lines(*range(1, MAX_SHARED_LINES + 2)))
    assert run_pass(cluster) == [[str(number) for number in range(1, count + 1)]]


def test_the_first_lines_run_alone():
    assert run_pass(given(join_node("a", 2), add_lines(1, 2, 3, 4))) == [["1"], ["2"]]


def test_the_pace_of_a_shared_job_counts_only_the_lines_that_ran():
    cluster = given_pace(0)
    cluster.apply_steps(add_lines(1, 2, 3, 4), place_lines(1, 2, 3, 4), start_job("grid-1"))
    cluster.advance_time(SHARED_JOB_MS // 4, "a").apply_steps(report_lines("grid-2", end_line(1), last=2))
    cluster.apply_steps(complete_job("grid-2", counts={}))
    assert choose_lines_per_job(cluster.state, SWEEP) == 8


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("has_failed", [False, True])
def test_a_slow_upload_does_not_shrink_the_next_job(is_shared: bool, has_failed: bool):
    line_ms, upload_ms = SHARED_JOB_MS // 20, 2 * SHARED_JOB_MS
    cluster = given(join_node("a"), add_lines(1, 2), place_lines(1, 2) if is_shared else assign_work("grid-1", "a"))
    job = cluster.job("grid-1")
    cluster.apply_steps(start_job(job.work))
    cluster.advance_time(line_ms, "a")
    if is_shared:
        cluster.advance_time(line_ms, "a").apply_steps(report_lines("grid-2", end_line(1, line_ms), last=2))
    cluster.apply_steps(StartOutputUpload(job.job, job.fence, digest_of("results"), 9, ""))
    cluster.advance_time(upload_ms, "a")
    key = job.job, job.fence
    cluster.apply_steps(FailJob(*key, "user", "it broke") if has_failed else CompleteJob(*key, output_ms=upload_ms))
    assert choose_lines_per_job(cluster.state, SWEEP) == 20


def test_a_job_that_never_started_says_nothing_about_the_pace():
    cluster = given_pace(SHARED_JOB_MS // 3).advance_time(1)
    cluster.apply_steps(add_lines(1), assign_work("grid-1", "a"))
    cluster.apply_steps(ReleaseJob("grid-1.1", cluster.job("grid-1").fence, "no room"))
    assert choose_lines_per_job(cluster.state, SWEEP) == 3


@pytest.mark.parametrize(("later_jobs", "count"), [(2, 4), (3, 1)])
def test_only_the_latest_jobs_are_examined(monkeypatch: pytest.MonkeyPatch, later_jobs: int, count: int):
    monkeypatch.setattr(line_sharing, "MAX_EXAMINED_JOBS", 3)
    cluster = given_pace(SHARED_JOB_MS // 4).advance_time(1)
    for number in range(later_jobs):
        cluster.apply_steps(*run_work(add_work(f"other-{number}")))
    assert choose_lines_per_job(cluster.state, SWEEP) == count


@pytest.mark.parametrize(
    ("line_count", "expected"),
    [
        (3, [["1"], ["2"], ["3"]]),
        (4, [["1", "4"], ["2"], ["3"]]),
        (9, [["1", "4", "5"], ["2", "6", "7"], ["3", "8", "9"]]),
    ],
)
def test_every_free_slot_gets_a_line_before_any_job_gets_a_second(line_count: int, expected: list[list[str]]):
    cluster = given_pace(0, slots=3)
    cluster.apply_steps(add_lines(*range(1, line_count + 1)))
    assert run_pass(cluster) == expected


def test_a_pass_examines_only_the_head_of_the_queue(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(line_sharing, "MAX_EXAMINED_LINES", 3)
    cluster = given_pace(0)
    cluster.apply_steps(add_lines(1, 2, 3, 4))
    assert run_pass(cluster) == [["1", "2", "3"]]


@pytest.mark.parametrize(
    "steps",
    [
        pytest.param([add_lines(2, timeout_ms=60_000)], id="other options"),
        pytest.param([add_lines(2), assign_work("grid-2", "a"), fail_job("grid-2", "lost")], id="repeated"),
        pytest.param([add_claimable_work("first"), add_lines(2, depends_on=("first",))], id="waiting"),
        pytest.param([add_work("grid-2", SWEEP, "")], id="not a line"),
    ],
)
def test_a_job_skips_an_item_that_cannot_share_it(steps: list[Step]):
    cluster = given_pace(0)
    cluster.apply_steps(add_lines(1), *steps, add_lines(3))
    assert run_pass(cluster) == [["1", "3"]]


@pytest.mark.parametrize(("timeout_ms", "expected"), [(SHARING_WINDOW_MS, ["1"]), (SHARING_WINDOW_MS + 1, ["1", "2"])])
def test_a_line_whose_time_limit_lies_within_the_window_runs_alone(timeout_ms: int, expected: list[str]):
    cluster = given_pace(0)
    cluster.apply_steps(add_lines(1, 2, timeout_ms=timeout_ms))
    assert run_pass(cluster) == [expected]


def test_other_work_keeps_its_placement():
    cluster = given_pace(0, slots=2)
    cluster.apply_steps(add_work("other", "report", "", priority=90), add_lines(1, 2))
    assert run_pass(cluster) == [["other"], ["1", "2"]]


@pytest.mark.parametrize(("run_ms", "job_count"), [(SHARED_JOB_MS, 301), (SHARED_JOB_MS // 100, 4)])
def test_the_autoscaler_counts_the_lines_of_one_job_as_one_item(run_ms: int, job_count: int):
    cluster = given_pace(run_ms)
    cluster.apply_steps(add_lines(*range(1, 302)))
    assert [demand.items for demand in group_pending_items_into_demands(cluster.state)] == [job_count]

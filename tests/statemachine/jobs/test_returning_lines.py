"""A lost shared job regains its lines when its node returns, and only one result of each line counts."""

from __future__ import annotations

import random

import pytest

from statemachine.commands.jobs import CompleteJob, FailJob, RenewJobs, ReportJob
from statemachine.commands.peers import DrainPeer, RemovePeer
from statemachine.commands.sweeps import LineOutcome, ReportLines
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.errors import Code
from statemachine.feature_levels import CONTINUING_USER_JOBS
from statemachine.schema.jobs import Job
from statemachine.settings import Timing
from statemachine.types import JobProgress
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.replacements import address_job, create_cluster, silence_nodes
from tests.support.state_machine import StateMachineCluster, Step, assign_work, send_heartbeats, start_job
from tests.support.sweep_steps import add_lines, end_line, fail_line, name_lines, place_lines, report_lines

LEASE_MS = Timing().lease_duration_ms("grid")
LINES = name_lines(1, 2, 3, 4)
RETURN = send_heartbeats("a")
#: The first two lines have ended in the shared job, and the third is its last line.
OUTCOMES = end_line(1), end_line(2)


def lose_shared_job(*, has_reported: bool = False, **cluster_options: int) -> tuple[StateMachineCluster, Job]:
    cluster = create_cluster(add_lines(1, 2, 3, 4), place_lines(1, 2, 3, 4), **cluster_options)
    job = cluster.job("grid-1")
    cluster.apply_steps(start_job(job.work), *[report_lines(job.work, *OUTCOMES, last=3)] * has_reported)
    silence_nodes(cluster, "a", ms=LEASE_MS)
    assert list_statuses(cluster)[2:] == ["pending", "pending"]
    return cluster, job


def list_statuses(cluster: StateMachineCluster) -> list[str]:
    assert cluster.machine.internal_errors == 0, cluster.machine.last_internal_error
    check_rows(cluster.state)
    check_indexes(cluster.state)
    return [cluster.status(name) for name in LINES]


def report_ended_lines(job: Job, outcomes: tuple[LineOutcome, ...] = OUTCOMES) -> ReportLines:
    return ReportLines(job.job, job.fence, outcomes, last_line="grid-3")


def start_elsewhere(name: str) -> tuple[Step, Step]:
    return assign_work(name, "b"), start_job(name)


def is_published(cluster: StateMachineCluster, job: str) -> bool:
    return bool(cluster.apply_steps(address_job(CompleteJob, job))["published"])


@pytest.mark.parametrize("has_reported", [False, True])
@pytest.mark.parametrize("first_contact", [(RETURN,), ()])
def test_the_lines_of_a_returned_job_count(has_reported: bool, first_contact: tuple[Step, ...]) -> None:
    cluster, job = lose_shared_job(has_reported=has_reported)
    assert job.outlasts_lease
    cluster.apply_steps(*first_contact, *[report_ended_lines(job)] * (not has_reported), RETURN)
    assert list_statuses(cluster) == ["completed", "completed", "running", "pending"]
    assert cluster.state.jobs[job.job].desired == "run"
    assert is_published(cluster, job.job)
    assert list_statuses(cluster) == ["completed", "completed", "completed", "pending"]
    assert cluster.state.work["grid-3"].attempts == 1


def test_no_line_starts_elsewhere_while_a_returned_job_has_yet_to_report_it() -> None:
    cluster, job = lose_shared_job()
    cluster.apply_steps(RETURN, ReportLines(job.job, job.fence, (fail_line(1),)))
    assert list_statuses(cluster) == ["failed", "claimed", "claimed", "claimed"]


def test_the_failure_of_an_ended_line_does_not_displace_its_second_job() -> None:
    cluster, job = lose_shared_job()
    cluster.apply_steps(*start_elsewhere("grid-1"), RETURN, report_ended_lines(job, (fail_line(1), end_line(2))))
    assert is_published(cluster, job.job)
    assert list_statuses(cluster) == ["running", "completed", "completed", "pending"]


def test_only_the_second_jobs_that_are_behind_are_stopped() -> None:
    cluster, job = lose_shared_job()
    cluster.apply_steps(*(step for name in LINES[1:] for step in start_elsewhere(name)), RETURN)
    cluster.apply_steps(report_ended_lines(job))
    assert list_statuses(cluster) == ["completed", "completed", "running", "running"]
    assert [cluster.state.jobs[f"{name}.2"].desired for name in LINES[1:]] == ["stop", "stop", "run"]
    assert not is_published(cluster, "grid-2.2")


@pytest.mark.parametrize("has_reported", [False, True])
@pytest.mark.parametrize("is_shared_job_first", [False, True])
def test_only_the_first_result_of_the_last_line_counts(has_reported: bool, is_shared_job_first: bool) -> None:
    cluster, job = lose_shared_job(has_reported=has_reported)
    cluster.apply_steps(*start_elsewhere("grid-3"), RETURN, report_ended_lines(job))
    first, second = (job.job, "grid-3.2") if is_shared_job_first else ("grid-3.2", job.job)
    assert (is_published(cluster, first), is_published(cluster, second)) == (True, False)
    assert list_statuses(cluster) == ["completed", "completed", "completed", "pending"]


@pytest.mark.parametrize("has_reported", [False, True])
@pytest.mark.parametrize(
    ("steps", "status"),
    [
        ((CancelWork("grid-3"),), "cancelled"),
        ((CancelWork("grid-3"), RetryWork("grid-3")), "pending"),
        ((*start_elsewhere("grid-3"), address_job(CompleteJob, "grid-3.2")), "completed"),
    ],
)
def test_a_job_whose_last_line_has_moved_on_is_stopped(has_reported: bool, steps: tuple[Step], status: str) -> None:
    cluster, job = lose_shared_job(has_reported=has_reported)
    cluster.apply_steps(*steps, RETURN, *[report_ended_lines(job)] * (not has_reported))
    assert cluster.state.jobs[job.job].desired == "stop"
    assert not is_published(cluster, job.job)
    assert list_statuses(cluster) == ["completed", "completed", status, "pending"]


def test_a_job_that_must_stop_displaces_a_second_job_only_with_a_result() -> None:
    cluster, job = lose_shared_job()
    cluster.apply_steps(DrainPeer("a", True, deadline_ms=1_000), *start_elsewhere("grid-3"))
    silence_nodes(cluster, "a", ms=2_000)
    cluster.apply_steps(RETURN, report_ended_lines(job))
    assert (cluster.state.jobs[job.job].desired, cluster.job("grid-3").desired) == ("stop", "run")
    assert is_published(cluster, job.job)
    assert list_statuses(cluster)[2] == "completed"


def test_a_job_whose_start_was_not_reported_delivers_its_first_line() -> None:
    cluster = create_cluster(add_lines(1, 2, 3, 4), place_lines(1, 2, 3, 4))
    job = cluster.job("grid-1")
    cluster.apply_steps(RenewJobs((JobProgress(job.job, job.fence),)))
    silence_nodes(cluster, "a", ms=LEASE_MS)
    cluster.apply_steps(RETURN)
    assert list_statuses(cluster) == ["claimed", "pending", "pending", "pending"]
    cluster.apply_steps(report_ended_lines(job))
    assert not is_published(cluster, job.job)
    assert list_statuses(cluster) == ["completed", "pending", "pending", "pending"]


def test_a_shared_job_that_is_given_up_delivers_nothing() -> None:
    cluster, job = lose_shared_job()
    cluster.apply_steps(RemovePeer("a"))
    cluster.assert_refused(report_ended_lines(job), Code.STALE_FENCE)


def test_a_shared_job_does_not_return_at_the_previous_level() -> None:
    cluster, job = lose_shared_job(level=CONTINUING_USER_JOBS - 1)
    assert not job.outlasts_lease
    cluster.assert_refused(report_ended_lines(job), Code.STALE_FENCE)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.system) for seed in range(1, 20))])
def test_any_order_of_outages_and_reports_gives_each_line_at_most_one_result(seed: int) -> None:
    rng = random.Random(seed)
    cluster, shared_job = lose_shared_job(has_reported=seed % 3 == 1)
    for _ in range(50):
        line, node = rng.choice(LINES), rng.choice("ab")
        job = rng.choice([shared_job.job, *(name for name, row in cluster.state.jobs.items() if not row.shared)])
        frequent_steps = (assign_work(line, node), send_heartbeats(node), address_job(ReportJob, job, "running"))
        rare_steps = (
            *(report_ended_lines(shared_job), address_job(CompleteJob, job), address_job(FailJob, job, "stopped", "x")),
            *(CancelWork(line), RetryWork(line)),
        )
        if rng.random() < 0.15:
            silence_nodes(cluster, node, ms=LEASE_MS)
        cluster.when(rng.choice(frequent_steps * 2 + rare_steps))
        for name, status in zip(LINES, list_statuses(cluster), strict=True):
            results = [row for row in cluster.state.jobs.values() if row.work == name and row.actual == "succeeded"]
            assert len(results) == (status == "completed")

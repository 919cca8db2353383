"""A command of `run` and a line of a sweep keep their results however they end."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from statemachine.commands.jobs import CompleteJob, FailJob, ReportOutputUpload, SaveCheckpoint, StartOutputUpload
from statemachine.commands.sweeps import ReportLines
from statemachine.commands.work import DEFAULT_COMMAND_TIMEOUT_MS, CancelWork, RunCommand
from statemachine.feature_levels import COMMAND_RESULTS
from statemachine.jobs.command_results import has_produced_nothing
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.schema.jobs import Job
from statemachine.types import Output
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    digest_of,
    given,
    join_node,
    start_job,
)
from tests.support.sweep_steps import add_lines, end_line, place_lines

ARCHIVE = Output("results.tar", digest_of("results"), 90, SWEEP_RESULTS, omitted=".env (a credential)")
#: The steps that give the item `grid-1` a job.
KINDS = {
    "run": (RunCommand("grid-1", ("true",), 60_000), assign_work("grid-1", "a")),
    "line alone": (add_lines(1), assign_work("grid-1", "a")),
    "last line": (add_lines(1, 2), place_lines(1, 2)),
}


@pytest.fixture
def cluster() -> Iterator[StateMachineCluster]:
    cluster = given(join_node("a"), join_node("b"))
    yield cluster
    assert cluster.machine.internal_errors == 0, cluster.machine.last_internal_error
    check_rows(cluster.state)
    check_indexes(cluster.state)


def start_command(cluster: StateMachineCluster, kind: str) -> Job:
    cluster.apply_steps(*KINDS[kind])
    job = cluster.job("grid-1")
    cluster.apply_steps(start_job(job.work))
    if kind == "last line":
        cluster.apply_steps(ReportLines(job.job, job.fence, last_line="grid-1"))
    return job


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize("error_class", ["", "user", "timeout", "stopped"])
def test_results_and_their_copy_are_kept_however_a_command_ends(cluster, kind, is_cancelled, error_class):
    job = start_command(cluster, kind)
    if is_cancelled:
        cluster.apply_steps(CancelWork("grid-1"))
    cluster.apply_steps(
        StartOutputUpload(job.job, job.fence, ARCHIVE.digest, 90, "b"),
        ReportOutputUpload("a", job.job, ARCHIVE.digest, "b", is_stored=True),
        FailJob(job.job, job.fence, error_class, "it broke", results=ARCHIVE)
        if error_class
        else CompleteJob(job.job, job.fence, outputs=(ARCHIVE,)),
    )
    assert cluster.state.jobs["grid-1.1"].outputs == (ARCHIVE,)
    assert set(cluster.state.artifacts[ARCHIVE.digest].holders) == {"a", "b"}
    assert "grid-1.1" in cluster.state.index.jobs_with_omitted_files
    assert (cluster.status("grid-1") == "cancelled") == is_cancelled


def test_the_last_line_keeps_its_results_if_its_whole_job_is_cancelled(cluster):
    job = start_command(cluster, "last line")
    cluster.apply_steps(CancelWork(job.work), CompleteJob(job.job, job.fence, outputs=(ARCHIVE,)))
    assert cluster.state.jobs["grid-1.1"].outputs == (ARCHIVE,)
    assert ARCHIVE.digest in cluster.state.artifacts


def test_results_do_not_displace_a_checkpoint(cluster):
    job = start_command(cluster, "line alone")
    cluster.apply_steps(
        SaveCheckpoint(job.job, job.fence, digest_of("saved"), 9),
        FailJob(job.job, job.fence, "stopped", "it was stopped", results=ARCHIVE),
    )
    assert [output.kind for output in cluster.state.jobs[job.job].outputs] == [SWEEP_RESULTS, "checkpoint"]


def test_a_line_that_is_cancelled_between_its_end_and_its_report_keeps_its_results_once(cluster):
    cluster.apply_steps(add_lines(1, 2, 3), place_lines(1, 2, 3), CancelWork("grid-1"), CancelWork("grid-2"))
    job, archive = cluster.job("grid-3"), replace(ARCHIVE, omitted="")
    outcome = end_line(1, has_results=True, omitted=ARCHIVE.omitted)
    report = ReportLines(job.job, job.fence, (outcome, outcome, end_line(2)), archive, "grid-3")
    cluster.apply_steps(report, report)
    assert (cluster.status("grid-1"), cluster.state.jobs["grid-1.1"].outputs) == ("cancelled", (ARCHIVE,))
    assert [cluster.state.work[name].grants for name in ("grid-1", "grid-2")] == [1, 0]


def test_other_work_keeps_no_results_of_a_failure(cluster):
    cluster.apply_steps(add_work("w"), assign_work("w", "a"))
    job = cluster.job("w")
    cluster.apply_steps(FailJob(job.job, job.fence, "user", "it broke", results=ARCHIVE))
    assert not cluster.state.artifacts


def test_the_previous_level_discards_the_results_of_a_cancelled_line():
    cluster = given(join_node("a"), level=COMMAND_RESULTS - 1)
    job = start_command(cluster, "last line")
    outputs = (replace(ARCHIVE, omitted=""),)
    cluster.apply_steps(CancelWork("grid-1"), CompleteJob(job.job, job.fence, outputs=outputs))
    assert cluster.state.work["grid-1"].grants == 0


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("is_silent", "archive"),
    [(True, None), (False, ARCHIVE), (False, None)],
)
def test_a_command_is_known_to_be_silent_only_after_a_complete_report(cluster, kind, is_silent, archive):
    job = start_command(cluster, kind)
    assert not has_produced_nothing(cluster.state.jobs[job.job])
    cluster.apply_steps(FailJob(job.job, job.fence, "user", "it broke", results=archive, is_silent=is_silent))
    assert has_produced_nothing(cluster.state.jobs["grid-1.1"]) == is_silent


@pytest.mark.parametrize(("first_ms", "second_ms"), [(0, DEFAULT_COMMAND_TIMEOUT_MS), (DEFAULT_COMMAND_TIMEOUT_MS, 0)])
def test_a_repeated_request_may_state_or_omit_the_default_time_limit(cluster, first_ms, second_ms):
    cluster.apply_steps(RunCommand("once", ("true",), first_ms), RunCommand("once", ("true",), second_ms))
    assert [item.spec.timeout_ms for item in cluster.state.work.values()] == [first_ms]

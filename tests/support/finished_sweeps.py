"""Runs the lines of sweeps in shared jobs on a `MemoryReplica`, for the tests of lists and views."""

from __future__ import annotations

from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.sweeps import LineOutcome, PlaceLines, ReportLines
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.schema.jobs import Job
from statemachine.types import Output
from tests.support.memory_replica import MemoryReplica
from tests.support.state_machine import digest_of, join_node
from tests.support.sweep_steps import add_lines

NODE = "sweeper"


def start_shared_job(replica: MemoryReplica, sweep: str, line_count: int) -> Job:
    """Queue a sweep, and assign all of its lines to one job."""
    names = tuple(f"{sweep}-{number}" for number in range(1, line_count + 1))
    lines = add_lines(*range(1, line_count + 1), work_type=sweep)
    replica.commit_commands(join_node(NODE), lines, PlaceLines(names, NODE, 1))
    state = replica.live_state()
    return state.jobs[state.work[names[0]].job]


def run_sweep(replica: MemoryReplica, sweep: str, exit_codes: tuple[int, ...], archive_digest: str = "") -> Job:
    """Run a sweep to its end in one shared job, and return that job. The lines before the last one have results."""
    job = start_shared_job(replica, sweep, len(exit_codes))
    outcomes = tuple(
        LineOutcome(f"{sweep}-{number}", 1, code, "user" if code else "", "it broke" if code else "", has_results=True)
        for number, code in enumerate(exit_codes[:-1], 1)
    )
    archive = Output("lines", archive_digest or digest_of(sweep), 10_240, SWEEP_RESULTS)
    failure = FailJob(job.job, job.fence, "user", "it broke", exit_codes[-1])
    replica.commit_commands(
        ReportLines(job.job, job.fence, outcomes, archive, f"{sweep}-{len(exit_codes)}"),
        failure if exit_codes[-1] else CompleteJob(job.job, job.fence),
    )
    return job

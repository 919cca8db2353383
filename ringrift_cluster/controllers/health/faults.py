"""Stops hung jobs."""

from __future__ import annotations

from itertools import islice

from statemachine.commands import Command
from statemachine.commands.jobs import StopJob
from statemachine.jobs import hung_jobs
from statemachine.schema.jobs import Actual, Desired
from statemachine.state import State

#: Maximum number of jobs stopped in one pass.
MAX_STOPPED = 64
#: Approximate number of jobs examined in one pass, and the time after which the next subset of nodes is examined.
MAX_EXAMINED = 10_000
ROTATION_INTERVAL_MS = 10_000


def stop_hung_jobs(state: State) -> list[Command]:
    """Stop running jobs that have made no progress for much longer than is usual for similar jobs.

    The jobs fail with the error class `hung`, and the evidence for the hang is recorded as the reason.
    """
    commands: list[Command] = []
    # With very many jobs, each pass examines only a subset of the nodes. A hung job is still found in a later pass.
    subset_count = 1 + state.index.total_live_jobs // MAX_EXAMINED
    subset = state.now_ms // ROTATION_INTERVAL_MS % subset_count
    for job_names in islice(state.index.live_jobs.values(), subset, None, subset_count):
        for name in job_names:
            job = state.jobs[name]
            if job.actual is not Actual.RUNNING or job.desired is not Desired.RUN:
                continue
            if evidence := hung_jobs.explain_if_hung(state, job):
                commands.append(StopJob(job.job, job.fence, evidence, "hung"))
            if len(commands) >= MAX_STOPPED:
                return commands
    return commands

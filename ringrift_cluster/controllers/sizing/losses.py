"""Estimates how often machines are lost, and take their unfinished games with them."""

from __future__ import annotations

import math
from itertools import islice

from statemachine.schema.jobs import Actual
from statemachine.state import State

#: The estimate covers the newest jobs: this many for each running job, within the two bounds.
JOBS_PER_LIVE_JOB, MIN_EXAMINED_JOBS, MAX_EXAMINED_JOBS = 8, 500, 10_000
#: The losses of fewer nodes say nothing about the other machines.
MIN_LOST_NODES = 3


def estimate_run_ms_per_loss(state: State) -> float:
    """Return the time for which self-play runs per lost job, or infinity if losses are rare.

    The estimate uses the rows of jobs, because the row of a preempted ephemeral node is removed within minutes.
    """
    live_count = sum(map(len, state.index.live_jobs.values()))
    examined_count = min(max(JOBS_PER_LIVE_JOB * live_count, MIN_EXAMINED_JOBS), MAX_EXAMINED_JOBS)
    now_ms = state.now_ms
    run_ms = 0
    lost_job_nodes = []
    for job in islice(reversed(state.jobs.values()), examined_count):
        if job.work_type != "selfplay" or not job.started_at_ms:
            continue
        ended_at_ms = job.finished_at_ms or now_ms
        if job.actual is Actual.LOST:
            lost_job_nodes.append(job.peer)
            ended_at_ms -= job.lease_ms  # The machine fell silent a lease before the job was given up.
        run_ms += max(ended_at_ms - job.started_at_ms, 0)
    return run_ms / len(lost_job_nodes) if len(set(lost_job_nodes)) >= MIN_LOST_NODES else math.inf

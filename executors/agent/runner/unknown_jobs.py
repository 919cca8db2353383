"""Recognizes and reports a job that the cluster does not know, such as one that started after a restored backup."""

from __future__ import annotations

import logging

from executors.agent.runner.steps.step import JobContext
from statemachine.commands.jobs import ReportUnknownJob
from statemachine.feature_levels import UNKNOWN_JOB_REPORTS
from statemachine.replica import ReplicaError

log = logging.getLogger(__name__)


def is_job_unknown(runner: JobContext) -> bool:
    state = runner.resources.replica.live_state()
    if state is None:
        return False
    job = state.jobs.get(runner.job.job)
    return job is None or job.fence != runner.job.fence


async def report_unknown_job(runner: JobContext) -> None:
    """Record an event if the cluster does not know an ended job. The job's resources do not wait for a second try."""
    replica = runner.resources.replica
    state = replica.live_state()
    if state is None or not is_job_unknown(runner):
        return
    log.warning("event=unknown_job_ended job=%s fence=%d", *runner.key)
    if state.cluster.supports(UNKNOWN_JOB_REPORTS):
        try:
            await replica.propose([ReportUnknownJob(runner.resources.peer, *runner.key)])
        except ReplicaError as error:
            log.warning("event=unknown_job_not_reported job=%s error=%s", runner.job.job, error)

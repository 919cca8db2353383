"""Adds the program's run time to a job's report, because the cluster cannot measure it while there is no leader."""

from __future__ import annotations

from msgspec.structs import replace

from executors.agent.runner.steps.step import JobContext
from executors.process import shim_client
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.feature_levels import REAL_TIME_COSTS


async def attach_run_time(runner: JobContext, report: CompleteJob | FailJob) -> CompleteJob | FailJob:
    state = runner.resources.replica.live_state()
    if state is None or not state.cluster.supports(REAL_TIME_COSTS):
        return report
    record = await runner.resources.run_in_disk_pool(shim_client.read_exit_record, runner.folder.path)
    if record is None:
        return report
    return replace(report, run_ms=max(round(1_000 * (record.ended_at_s - record.started_at_s)), 0))

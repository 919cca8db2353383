"""Drives the pipeline of a simulated `Fleet` into the states that the overview reports."""

from __future__ import annotations

from functools import partial
from typing import Any

from msgspec.structs import replace

from ringrift_cluster.diagnostics.activity import Activity, describe_activity
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.cluster.pipelines import build_pipeline_status
from statemachine.commands.jobs import FailJob, ReportJob
from statemachine.commands.peers import RecordHeartbeats
from statemachine.errors import Done
from statemachine.schema.jobs import Job
from statemachine.schema.work import WorkStatus
from statemachine.settings import Timing
from statemachine.types import Beat, JobProgress
from tests.support.fleet import Fleet
from tests.support.state_machine import change_setting


def describe_config(fleet: Fleet, key: str) -> Activity:
    state = fleet.state
    explainer = SchedulingExplainer(state)
    get_pipeline = partial(build_pipeline_status, state, key, state.configs()[key], explainer)
    return describe_activity(state, key, explainer.pipelines, get_pipeline)


def build_fleet_with_one_config(key: str, pacing: str = "lockstep", **options: Any) -> Fleet:
    """Return a fleet with default timeouts, in which only this config of the demo is enabled."""
    fleet = Fleet(**options)
    fleet.apply(change_setting("timing", Timing()))
    for name, config in fleet.state.stored_configs.copy().items():
        training = replace(config.training, pacing=pacing, fixed_sizes=())
        selfplay = replace(config.selfplay, played_by="champion")
        config = replace(config, enabled=name == key, training=training, selfplay=selfplay)
        (result,) = fleet.apply(change_setting(f"config/{name}", config))
        assert isinstance(result, Done), result
    return fleet


def run_until_job(fleet: Fleet, prefix: str) -> Job:
    """Finish all other jobs until a work item whose ID starts with `prefix` has a job, and return that job."""
    for _ in range(500):
        fleet.run_policies()
        jobs = fleet.list_live_jobs()
        if job := next((job for job in jobs if job.work.startswith(prefix)), None):
            return job
        for other_job in jobs:
            fleet.finish_job(other_job)
        fleet.send_heartbeats(5_000)
    raise AssertionError(f"no job of {prefix} was assigned")


def fail_job(fleet: Fleet, job: Job, error: str, error_class: str = "user") -> None:
    fleet.apply(ReportJob(job.job, job.fence, "running"), FailJob(job.job, job.fence, error_class, error))


def report_steps(fleet: Fleet, job: Job, steps: int, target: int) -> None:
    progress = JobProgress(job.job, job.fence, {"steps": steps}, {"samples": 32 * target, "steps": target})
    fleet.apply(ReportJob(job.job, job.fence, "running"), RecordHeartbeats((Beat(job.peer, 1, progress=(progress,)),)))


def fail_training_permanently(fleet: Fleet, config: str, error: str) -> None:
    """Fail every attempt of a config's next training item."""
    while True:
        job = run_until_job(fleet, f"training-{config}-")
        fail_job(fleet, job, error)
        if fleet.state.work[job.work].status is WorkStatus.FAILED:
            return

"""Finds out whether the jobs of a carried-over run work on the new cluster."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable
from typing import Literal

import msgspec

from ringrift_cluster.client import Client
from ringrift_cluster.protocol.jobs import JobFilter
from ringrift_cluster.protocol.overview import ConfigState
from statemachine.schema.jobs import LIVE_JOB, Actual, Job

#: The longest wait for jobs to end, and the longest wait while no job is running.
WAIT_S, IDLE_WAIT_S = 60.0, 20.0
POLL_INTERVAL_S = 1.0
#: Every config that trains runs these stages. They often need different libraries.
REQUIRED_STAGES = ("selfplay", "training")


class StageResult(msgspec.Struct, frozen=True):
    """What the jobs of one stage have shown on the new cluster."""

    config: str
    stage: str
    #: One successful job makes a stage `working`, because single jobs can fail for other reasons.
    state: Literal["working", "failing", "unknown"]
    #: The last failed job of a failing stage, and its error.
    job: str = ""
    error: str = ""


class JobCheck(msgspec.Struct, frozen=True):
    """What the jobs of all configs have shown on the new cluster."""

    #: `unknown` also applies if no config is training, in which case there are no `stages`.
    state: Literal["working", "failing", "unknown"]
    stages: list[StageResult] = []
    alerts: list[str] = []


def judge_jobs(configs: Collection[str], jobs: Iterable[Job]) -> JobCheck:
    """Return the result of the required stages of the configs, and of each other stage that has run a job."""
    jobs_by_stage: dict[tuple[str, str], list[Job]] = {
        (config, stage): [] for config in configs for stage in REQUIRED_STAGES
    }
    for job in sorted(jobs, key=lambda job: job.finished_at_ms):
        if job.config in configs and job.actual not in (Actual.STOPPED, Actual.LOST):
            jobs_by_stage.setdefault((job.config, job.work_type), []).append(job)
    stages = [_judge_stage(config, stage, stage_jobs) for (config, stage), stage_jobs in jobs_by_stage.items()]
    states = {stage.state for stage in stages}
    if "failing" in states:
        return JobCheck("failing", stages)
    return JobCheck("working" if states == {"working"} else "unknown", stages)


def _judge_stage(config: str, stage: str, jobs: list[Job]) -> StageResult:
    if any(job.actual is Actual.SUCCEEDED for job in jobs):
        return StageResult(config, stage, "working")
    if failed_jobs := [job for job in jobs if job.actual is Actual.FAILED]:
        return StageResult(config, stage, "failing", failed_jobs[-1].job, failed_jobs[-1].error)
    return StageResult(config, stage, "unknown")


def check_jobs(client: Client, node_ids: Collection[str], wait_s: float = WAIT_S) -> JobCheck:
    """Watch the jobs on the given nodes until the result is clear, or for at most `wait_s` seconds."""
    resting_states = (ConfigState.PAUSED, ConfigState.IDLE)
    configs = [row.config for row in client.overview().configs if row.state not in resting_states and not row.parent]
    # The local run's jobs prove nothing, even if a voter has the ID of the local node.
    incarnations = {(peer.peer, peer.incarnation) for peer in client.peers().peers if peer.peer in node_ids}
    jobs: dict[str, Job] = {}
    started_at = active_at = time.monotonic()
    while True:
        for config in configs:
            listing = client.jobs(JobFilter(ended=True, config=config))
            listed_jobs = [*listing.active_jobs, *listing.ended_jobs]
            jobs |= {job.job: job for job in listed_jobs if (job.peer, job.incarnation) in incarnations}
        result = judge_jobs(configs, jobs.values())
        now = time.monotonic()
        if any(job.actual in LIVE_JOB for job in jobs.values()):
            active_at = now
        # A retry may succeed unless the program itself is at fault.
        has_program_error = any(jobs[stage.job].error_class == "user" for stage in result.stages if stage.job)
        is_clear = not configs or result.state == "working" or has_program_error
        if is_clear or now >= min(started_at + wait_s, active_at + IDLE_WAIT_S):
            # One missing module raises several alerts.
            alerts = {(row.config, row.missing_module or row.sentence): row.sentence for row in client.status().alarms}
            return msgspec.structs.replace(result, alerts=list(alerts.values()))
        # The jobs run on other machines, so their states are polled. The deadline above bounds the wait.
        time.sleep(POLL_INTERVAL_S)

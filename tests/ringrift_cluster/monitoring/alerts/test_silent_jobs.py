"""An alert names the silent job of every stage, also its first job, and also while other stages advance."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.diagnostics.bottlenecks import BottleneckFinder
from ringrift_cluster.monitoring.alerts.late_work import find_late_work_alerts
from statemachine.commands.jobs import ReportJob
from statemachine.schema.jobs import Job
from statemachine.settings import Timing
from tests.support.fleet import Fleet
from tests.support.stage_states import build_fleet_with_one_config, report_steps, run_until_job
from tests.support.staged_pipelines import Pipeline
from tests.support.state_machine import change_setting

LIMIT_MS = 20_000
TICK_MS = 2_000


def start_first_job(fleet: Fleet, stage: str) -> Job:
    timing = replace(Timing(), hung_floor_ms=LIMIT_MS, alarm_after_ms=LIMIT_MS)
    fleet.apply(change_setting("timing", timing))
    while (job := run_until_job(fleet, "")).work_type != stage:
        fleet.finish_job(job)
    fleet.apply(ReportJob(job.job, job.fence, "running"))
    return job


def count_alerts_after(fleet: Fleet, job: Job, duration_ms: int) -> int:
    """Let all other jobs finish for a while, and count the alerts that name the job's item."""
    for _ in range(duration_ms // TICK_MS):
        fleet.run_policies(step_ms=0)
        for other_job in fleet.list_live_jobs():
            if other_job.job != job.job:
                fleet.finish_job(other_job)
        fleet.send_heartbeats(TICK_MS)
    return sum(alert.work == job.work and job.work in alert.headline for alert in find_late_work_alerts(fleet.state))


@pytest.mark.parametrize("stage", ["initial", "selfplay", "evaluation", "shuffle", "training", "pack"])
def test_the_first_job_of_each_stage_is_named_once(stage: str) -> None:
    fleet = Pipeline(score=3)
    job = start_first_job(fleet, stage)
    assert count_alerts_after(fleet, job, LIMIT_MS // 2) == 0
    assert count_alerts_after(fleet, job, LIMIT_MS) == 1


def test_a_match_that_keeps_the_only_slot_from_the_other_stages_is_named_until_it_reports_progress() -> None:
    fleet = build_fleet_with_one_config("connect4_2p", slots=1)
    job = start_first_job(fleet, "evaluation")
    assert count_alerts_after(fleet, job, 2 * LIMIT_MS) == 1
    report_steps(fleet, job, 1, 10)
    assert count_alerts_after(fleet, job, TICK_MS) == 0


def test_no_bottleneck_is_inferred_from_finished_jobs_while_a_job_is_silent() -> None:
    fleet = build_fleet_with_one_config("connect4_2p", slots=1)
    for _ in range(60):
        fleet.run_round()

    def has_bottleneck() -> bool:
        config = fleet.state.configs()["connect4_2p"]
        return BottleneckFinder(fleet.state).find_bottleneck("connect4_2p", config) is not None

    job = start_first_job(fleet, "evaluation")
    assert has_bottleneck()
    assert count_alerts_after(fleet, job, 2 * LIMIT_MS) == 1
    assert not has_bottleneck()

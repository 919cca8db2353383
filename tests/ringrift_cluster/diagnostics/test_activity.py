"""The summary of what a config is doing."""

from __future__ import annotations

import pytest

from ringrift_cluster.diagnostics.activity import Activity
from ringrift_cluster.protocol.overview import ConfigState
from statemachine.commands.jobs import FailJob, ReportJob
from statemachine.commands.work import RetryWork
from statemachine.schema.work import WorkStatus
from tests.support.fleet import Fleet
from tests.support.stage_states import describe_config

CONFIG = "connect4_2p"


def describe(fleet: Fleet) -> Activity:
    return describe_config(fleet, CONFIG)


def test_the_activity_follows_the_pipeline_to_a_promotion() -> None:
    fleet = Fleet(slots=8)
    seen = set()
    while CONFIG not in fleet.state.totals or not fleet.state.totals[CONFIG].promotions:
        fleet.run_policies()
        seen.add(describe(fleet).summary.partition(":")[0])
        for job in fleet.list_live_jobs():
            fleet.finish_job(job)
        fleet.send_heartbeats()
    assert {"self-play", "training", "gating g1"} <= seen


def test_work_that_no_node_can_run_is_waiting_with_its_reason() -> None:
    fleet = Fleet(peers=0)
    fleet.run_policies()
    activity = describe(fleet)
    assert activity.state is ConfigState.WAITING
    assert f"initial-{CONFIG}" in activity.detail


@pytest.mark.parametrize(("error_class", "is_failing"), [("user", True), ("preempted", False)])
def test_training_that_waits_for_a_retry_is_failing_only_if_its_program_failed(
    error_class: str, is_failing: bool
) -> None:
    fleet = Fleet(slots=8)
    training = f"training-{CONFIG}-g1-0"
    while not (jobs := [job for job in fleet.list_live_jobs() if job.work == training]):
        for job in fleet.list_live_jobs():
            fleet.finish_job(job)
        fleet.send_heartbeats(5_000)
        fleet.run_policies()
    fleet.apply(
        ReportJob(jobs[0].job, jobs[0].fence, "running"), FailJob(jobs[0].job, jobs[0].fence, error_class, "lr")
    )
    assert fleet.state.work[training].status is WorkStatus.PENDING
    activity = describe(fleet)
    assert ((activity.state, activity.detail) == (ConfigState.FAILING, "lr")) is is_failing


def test_a_failed_stage_outranks_running_selfplay_until_it_succeeds() -> None:
    fleet = Fleet(slots=8)
    training = f"training-{CONFIG}-g1-0"
    while training not in fleet.state.work or fleet.state.work[training].status is not WorkStatus.FAILED:
        fleet.run_policies()
        for job in fleet.list_live_jobs():
            if job.work == training:
                fleet.apply(
                    ReportJob(job.job, job.fence, "running"), FailJob(job.job, job.fence, "user", "no lr\nmore")
                )
            else:
                fleet.finish_job(job)
        fleet.send_heartbeats(5_000)
    activity = describe(fleet)
    assert (activity.state, activity.detail) == (ConfigState.FAILING, "no lr")
    assert str(fleet.state.work[training].attempts) in activity.summary
    fleet.apply(RetryWork(training))
    while not fleet.state.totals[CONFIG].training_jobs:
        fleet.run_round()
    assert describe(fleet).state is not ConfigState.FAILING

"""The progress and the blocker of each stage of a pipeline."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.work_items import compute_retry_time_ms
from ringrift_cluster.diagnostics.pipeline import PipelineInspector
from ringrift_cluster.diagnostics.stages import describe_stages
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.cluster.pipelines import build_pipeline_status
from ringrift_cluster.protocol.overview import ConfigState, StageOverview, StageProgress, StageState
from statemachine.commands.configs import PauseConfig
from statemachine.commands.jobs import ReleaseJob
from statemachine.commands.peers import DrainPeer
from statemachine.types import Needs
from tests.support.fleet import Fleet
from tests.support.growth import ATTEMPT, GrowingFleet
from tests.support.stage_states import describe_config, fail_job, fail_training_permanently, report_steps, run_until_job
from tests.support.state_machine import change_setting

CONFIG = "connect4_2p"
PROBLEMS = {StageState.FAILING, StageState.RETRYING, StageState.BLOCKED}


def describe(fleet: Fleet, key: str = CONFIG) -> dict[str, StageOverview]:
    state = fleet.state
    config = state.configs()[key]
    stages = describe_stages(
        state,
        key,
        PipelineInspector(state),
        lambda: build_pipeline_status(state, key, config, SchedulingExplainer(state)),
    )
    return {stage.stage: stage for stage in stages}


def test_a_healthy_pipeline_that_shares_few_slots_has_progress_and_never_a_problem() -> None:
    fleet = Fleet()
    seen = set()
    while CONFIG not in fleet.state.totals or not fleet.state.totals[CONFIG].promotions:
        fleet.run_policies()
        stages = describe(fleet)
        seen |= {(name, stage.state) for name, stage in stages.items()}
        if gating := stages["gating"].gating:
            assert gating.lower < 0 < gating.upper
            assert gating.test_id in fleet.state.gauntlets
        for job in fleet.list_live_jobs():
            fleet.finish_job(job)
        fleet.send_heartbeats()
    states = {state for _, state in seen}
    assert {name for name, state in seen if state is StageState.RUNNING} == {"selfplay", "training", "gating"}
    assert StageState.QUEUED in states
    assert not states & PROBLEMS


@pytest.mark.system
@pytest.mark.parametrize(
    ("stage", "stem"), [("selfplay", "selfplay"), ("training", "training"), ("gating", "gauntlet")]
)
@pytest.mark.parametrize(("error_class", "is_retrying"), [("user", True), ("preempted", False)])
def test_a_stage_is_retrying_only_if_its_program_failed(
    stage: str, stem: str, error_class: str, is_retrying: bool
) -> None:
    fleet = Fleet(slots=8)
    job = run_until_job(fleet, f"{stem}-{CONFIG}-")
    fail_job(fleet, job, "no lr\nmore", error_class)
    found = describe(fleet)[stage]
    assert ((found.state, found.detail, found.job) == (StageState.RETRYING, "no lr", job.job)) is is_retrying
    activity = describe_config(fleet, CONFIG)
    assert ((activity.state, activity.detail) == (ConfigState.FAILING, "no lr")) is is_retrying


def test_a_job_that_a_stopping_node_releases_is_no_failure() -> None:
    fleet = Fleet(slots=8)
    job = run_until_job(fleet, f"selfplay-{CONFIG}-")
    fleet.apply(ReleaseJob(job.job, job.fence, "the node is stopping"))
    assert fleet.state.work[job.work].error_class == "released"
    assert describe(fleet)["selfplay"].state is not StageState.RETRYING


def test_a_retry_is_reported_until_it_gets_further_than_the_failed_job() -> None:
    fleet = Fleet(slots=8)
    job = run_until_job(fleet, f"training-{CONFIG}-")
    report_steps(fleet, job, 30, 100)
    fail_job(fleet, job, "no lr")
    retry = run_until_job(fleet, job.work)
    report_steps(fleet, retry, 30, 100)
    assert describe(fleet)["training"].state is StageState.RETRYING
    report_steps(fleet, retry, 31, 100)
    training = describe(fleet)["training"]
    assert (training.state, training.job) == (StageState.RUNNING, retry.job)
    assert training.progress == StageProgress(31, 100, "steps")


def test_new_games_end_the_retry_of_selfplay() -> None:
    fleet = Fleet(slots=8)
    failed_job = run_until_job(fleet, f"selfplay-{CONFIG}-")
    fail_job(fleet, failed_job, "no lr")
    fleet.finish_job(run_until_job(fleet, f"selfplay-{CONFIG}-"))
    assert describe(fleet)["selfplay"].state not in PROBLEMS


def test_failed_training_is_a_problem_until_a_model_is_produced() -> None:
    fleet = Fleet(slots=8)
    fail_training_permanently(fleet, CONFIG, "no lr")
    training = describe(fleet)["training"]
    assert (training.state, training.detail) == (StageState.FAILING, "no lr")
    assert fleet.state.jobs[training.job].error == "no lr"
    failed_item = fleet.state.work[fleet.state.jobs[training.job].work]
    while fleet.state.now_ms < compute_retry_time_ms(fleet.state, failed_item):
        fleet.send_heartbeats(5_000)
    replacement = run_until_job(fleet, f"training-{CONFIG}-")
    assert describe(fleet)["training"].state is StageState.FAILING
    assert describe_config(fleet, CONFIG).state is ConfigState.FAILING
    fleet.finish_job(replacement)
    assert describe(fleet)["training"].state not in PROBLEMS


@pytest.mark.parametrize("cause", ["no node", "drained", "needs", "no template"])
def test_work_that_would_not_start_on_idle_nodes_is_blocked(cause: str) -> None:
    fleet = Fleet(peers=0 if cause == "no node" else 1)
    config = fleet.state.configs()[CONFIG]
    changes = {"needs": {"needs": Needs(gpus=1)}, "no template": {"template": "missing"}}.get(cause, {})
    fleet.apply(change_setting(f"config/{CONFIG}", replace(config, initial=replace(config.initial, **changes))))
    if cause == "drained":
        fleet.apply(DrainPeer(peer="node-0", drain=True))
    fleet.run_policies()
    training = describe(fleet)["training"]
    assert training.state is StageState.BLOCKED
    assert training.detail


def test_a_paused_config_has_no_blocked_stage_and_its_running_job_continues() -> None:
    fleet = Fleet(slots=8)
    run_until_job(fleet, f"training-{CONFIG}-")
    fleet.apply(PauseConfig(CONFIG))
    assert describe(fleet)["training"].state is StageState.RUNNING
    for job in fleet.list_live_jobs():
        fleet.finish_job(job)
    fleet.run_policies()
    assert {stage.state for stage in describe(fleet).values()} == {StageState.PAUSED}


def test_a_growth_attempt_is_not_paused_although_its_settings_are_disabled() -> None:
    fleet = GrowingFleet()
    fleet.run_until_attempt()
    assert not {stage.state for stage in describe(fleet, ATTEMPT).values()} & {StageState.PAUSED, *PROBLEMS}

"""Summarizes in a few words what a config is doing, or what blocks it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from ringrift_cluster.controllers.obstacles import find_pause
from ringrift_cluster.diagnostics.growth import describe_attempt_step
from ringrift_cluster.diagnostics.pipeline import PipelineInspector
from ringrift_cluster.diagnostics.stages import (
    STAGE_LABELS,
    PipelineSource,
    count_live_items,
    describe_stages,
    shorten_detail,
)
from ringrift_cluster.protocol.overview import ConfigState, StageOverview, StageState
from statemachine.conditions import Wait
from statemachine.evaluation.elo import describe_if_target_elo_reached
from statemachine.schema.branches import BranchStatus
from statemachine.schema.work import WorkStatus
from statemachine.state import State
from statemachine.work.replaced_jobs import list_reinstatable_jobs


class Activity(NamedTuple):
    state: ConfigState
    summary: str
    detail: str = ""


def describe_activity(state: State, key: str, pipelines: PipelineInspector, get_pipeline: PipelineSource) -> Activity:
    """Return the most important fact about a config's stages.

    `get_pipeline` can require a scheduling pass, so it is called only for a config whose work is waiting.
    """
    stages = {stage.stage: stage for stage in describe_stages(state, key, pipelines, None)}
    activity = (
        _describe_stop(state, key)
        or _describe_failure(stages)
        or _describe_running_work(state, key, stages)
        or _describe_wait(state, key, pipelines, get_pipeline)
    )
    if key in state.index.growth_parents and activity.state in (ConfigState.RUNNING, ConfigState.WAITING):
        return Activity(activity.state, describe_attempt_step(state, state.branches[key]))
    return activity._replace(detail=shorten_detail(activity.detail))


def _describe_stop(state: State, key: str) -> Activity | None:
    branch = state.branches.get(key)
    if branch is not None and branch.status is not BranchStatus.RUNNING:
        return Activity(ConfigState.IDLE, f"branch {branch.status}")
    if key in state.paused_configs:
        control = state.config_controls[state.index.root_config(key)]
        reason, _, _ = control.reason.partition("\n")
        return Activity(ConfigState.PAUSED, f"paused: {reason}" if reason else "paused", reason)
    if state.cluster.paused:
        return Activity(ConfigState.PAUSED, "cluster paused", state.cluster.pause_reason)
    pause = None if state.configs()[key].evaluation_only else find_pause(state, key)
    return Activity(ConfigState.PAUSED, "paused", pause.sentence) if pause else None


def _describe_failure(stages: Mapping[str, StageOverview]) -> Activity | None:
    for stage in filter(None, map(stages.get, ("training", "selfplay", "gating"))):
        if stage.state is StageState.FAILING and not stage.jobs:
            return Activity(ConfigState.FAILING, stage.summary, stage.detail)
        if stage.state in (StageState.FAILING, StageState.RETRYING):
            label = STAGE_LABELS.get(stage.stage, stage.stage)
            return Activity(ConfigState.FAILING, f"{label} failed; retrying", stage.detail)
    return None


def _describe_running_work(state: State, key: str, stages: Mapping[str, StageOverview]) -> Activity | None:
    """Describe the running stage that is closest to a promotion."""
    running = {name: stage for name, stage in stages.items() if stage.state is StageState.RUNNING}
    if "gating" in running and running["gating"].gating:
        return Activity(ConfigState.RUNNING, f"gating {running['gating'].summary}")
    if "training" in running:
        job = state.jobs.get(running["training"].job)
        work_type = job.work_type if job else "training"
        summary = "creating the first model" if work_type == "initial" else work_type
        if job and (replaced_jobs := list_reinstatable_jobs(state, state.work[job.work])):
            summary += f" (moved from {replaced_jobs[-1].peer})"
        return Activity(ConfigState.RUNNING, summary)
    if "selfplay" in running:
        return Activity(ConfigState.RUNNING, f"self-play: {running['selfplay'].summary}")
    is_playing = "gating" in running if stages else count_live_items(state, key, "evaluation") > 0
    return Activity(ConfigState.RUNNING, "playing matches") if is_playing else None


def _describe_wait(state: State, key: str, pipelines: PipelineInspector, get_pipeline: PipelineSource) -> Activity:
    _, obstacle = pipelines.find_origin_of_wait(key)
    stage = state.work[obstacle.work].spec.work_type if obstacle.code is Wait.WORK else ""
    # Queued matches usually start before self-play, and can remain when a config needs no more models.
    if stage in ("", "selfplay") and state.index.count_open_items("evaluation", key, WorkStatus.PENDING):
        stage = "evaluation"
    if not obstacle.is_fault and state.index.count_open_items(stage, key, WorkStatus.PENDING):
        reason = next((view.state for view in get_pipeline().stages if view.stage == stage), "")
        return Activity(ConfigState.WAITING, f"{STAGE_LABELS.get(stage, stage)} is queued", reason)
    if state.configs()[key].evaluation_only:
        return Activity(ConfigState.IDLE, "no test is running")
    if target_message := describe_if_target_elo_reached(state, key):
        return Activity(ConfigState.IDLE, "target Elo reached", target_message)
    return Activity(ConfigState.WAITING, obstacle.cause.partition("; ")[0], obstacle.sentence)

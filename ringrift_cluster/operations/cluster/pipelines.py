"""Describes the status of each stage of a config's training pipeline."""

from __future__ import annotations

from ringrift_cluster.controllers.training.manual_promotions import describe_withheld_promotion
from ringrift_cluster.diagnostics.gate_limits import build_low_gating_game_limit_warning
from ringrift_cluster.diagnostics.waits import is_item_blocked
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.protocol.pipeline import Pipeline, StageView
from statemachine import queries
from statemachine.evaluation.validations import iter_candidates_with_failed_evaluation
from statemachine.models.names import format_model_name
from statemachine.schema.work import WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State

#: Number of a config's newest models that are checked for a failed gating test.
MAX_MODELS = 16


def build_pipeline_status(state: State, key: str, config: GameConfig, reasons: SchedulingExplainer) -> Pipeline:
    """Return the status of a config's stages, in pipeline order."""
    names = [name for name in config.stages if name != "initial" or not queries.champion_digest(state, key)]
    return Pipeline(key, [_build_stage_view(state, key, config, name, reasons) for name in names], state.now_ms)


def _build_stage_view(state: State, key: str, config: GameConfig, name: str, reasons: SchedulingExplainer) -> StageView:
    running = state.index.count_open_items(name, key, WorkStatus.RUNNING)
    starting = state.index.count_open_items(name, key, WorkStatus.CLAIMED)
    pending = state.index.count_open_items(name, key, WorkStatus.PENDING)
    is_blocked = False
    if running or starting:
        counts = {"running": running, "starting": starting}
        summary = ", ".join(f"{count} {status}" for status, count in counts.items() if count)
        obstacle = reasons.pipelines.examine_stage(key, name)
        if obstacle.is_fault:
            summary += f"; {obstacle.sentence}"
    elif pending and (group := state.index.group(name, key)) is not None:
        first_item = next(work for _, _, work in group.queue)
        summary = f"{first_item}: {reasons.explain_item(state.work[first_item]).sentence}"
        is_blocked = is_item_blocked(reasons, state.work[first_item])
    else:
        summary = reasons.pipelines.explain_idle_stage(key, name).sentence
    # Keep only the first line of a job's error output, which summarizes the failure.
    summary = summary.partition("\n")[0]
    if name == "evaluation" and (failed := next(iter_candidates_with_failed_evaluation(state, key, MAX_MODELS), None)):
        failure_reason = failed.reason.partition("\n")[0][:300]
        model_name = format_model_name(state, key, failed.digest)
        summary += f"; the last gating test of {model_name} failed and will be retried later: {failure_reason}"
    if name == "evaluation" and (warning := build_low_gating_game_limit_warning(state, key, config)):
        summary += f"; {warning}"
    if name == "evaluation" and (request := describe_withheld_promotion(state, key)):
        summary += f"; {request}"
    return StageView(name, running, pending, summary, starting, is_blocked)

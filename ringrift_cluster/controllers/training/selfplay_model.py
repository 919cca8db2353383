"""Chooses the model that plays a config's next self-play games."""

from __future__ import annotations

from ringrift_cluster.controllers.training.validation import explain_baseline_check_failure
from ringrift_cluster.controllers.work_items import is_readable_now
from ringrift_cluster.scheduler.selfplay_failures import find_selfplay_failures
from statemachine import queries
from statemachine.models.baseline_checks import find_failed_validation_item
from statemachine.models.gate_role import has_played_gating_games, is_selfplay_limited_to_champion
from statemachine.models.training_line import list_models_after
from statemachine.schema.models import Model, ModelStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.work.window import has_collapsed


def choose_selfplay_model(state: State, key: str, config: GameConfig) -> str:
    """Return the champion, or the newest model of the line that can play. Return "" if there is no champion."""
    champion = queries.champion_digest(state, key)
    # A model that passes its baseline check can still make the self-play program fail.
    if is_selfplay_limited_to_champion(state, key, config) or find_selfplay_failures(state, key) is not None:
        return champion
    models = (model for model in list_models_after(state, key, champion) if can_model_play(state, model))
    return next((model.digest for model in models if is_readable_now(state, model.digest)), champion)


def can_model_play(state: State, model: Model) -> bool:
    if has_collapsed(state, model.digest) or model.failed_tests:
        return False
    if model.status is not ModelStatus.CANDIDATE:
        has_finished_match = model.evidence is not None and model.evidence.kind == "gauntlet"
        return has_finished_match and model.status is not ModelStatus.FORMER
    # The first model of a branch belongs to its parent.
    config = state.configs()[model.config]
    if not config.gate.baselines:
        return has_played_gating_games(state, model.digest)
    has_passed = explain_baseline_check_failure(state, model.config, config, model.digest) == ""
    return has_passed and find_failed_validation_item(state, model.config, model.digest) is None

"""Decides whether a config depends on its gating matches, or needs them only to publish a champion."""

from __future__ import annotations

from statemachine.schema.branches import BranchStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State


def is_selfplay_limited_to_champion(state: State, key: str, config: GameConfig) -> bool:
    """Return whether only the champion may play self-play games, because of the setting or of a collapse."""
    row = state.training_lines.get(key)
    return config.selfplay.played_by == "champion" or (row is not None and row.collapse is not None)


def uses_untested_models(config: GameConfig) -> bool:
    """Return whether training or self-play can use a model before its gating match has ended."""
    return config.training.is_independent or config.selfplay.played_by == "newest"


def has_played_gating_games(state: State, digest: str) -> bool:
    return any(state.gauntlets[name].tally for name in state.index.tests.get(digest, ()))


def is_gate_required(state: State, key: str, config: GameConfig) -> bool:
    """Return whether a delayed gating match would delay self-play, the first promotion or a comparison of branches."""
    totals = state.totals.get(key)
    if is_selfplay_limited_to_champion(state, key, config) or totals is None or not totals.promotions:
        return True
    if not config.gate.baselines:
        return True  # Only a gating match shows that a model can play.
    branches = state.index.branches.get(state.index.root_config(key), {}).values()
    return any(branch.status is BranchStatus.RUNNING and not branch.growth for branch in branches)

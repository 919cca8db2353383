"""Decides whether a search that names only a config and its dimensions tunes the options of an engine."""

from __future__ import annotations

from executors.jobs.templates import used_parameter_names
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template


def choose_default_base(config: GameConfig, evaluation_template: Template | None) -> str:
    """Return `current` for the config of an engine project, and an empty string for any other config."""
    if not config.evaluation_only or evaluation_template is None:
        return ""
    used_names = used_parameter_names(evaluation_template)
    # A program that takes no options can still receive heuristic weights as the player {a}.
    takes_only_weights = "a" in used_names and "options_a" not in used_names
    return "" if takes_only_weights else "current"

"""Decides which sizes of a config are automatic, and puts the sizes that the leader has chosen into effect."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from statemachine.settings.game_configs import GameConfig, SizeName
from statemachine.types import Sizes

PACING, FIXED_SIZES = "training.pacing", "training.fixed_sizes"
#: The size that each field of a config belongs to, by field path.
SIZE_NAMES: Mapping[str, SizeName] = {
    "selfplay.games_per_job": "games_per_job",
    "selfplay.job_ms": "games_per_job",
    "selfplay.stock": "stock",
    "selfplay.ahead_games": "ahead_games",
    "training.games_between": "games_between",
    "training.window_games": "window_games",
    "training.steps_per_thousand_games": "steps_per_thousand_games",
    "gate.groups_per_job": "groups_per_job",
}


def list_sizes_of_paths(paths: Iterable[str]) -> list[SizeName]:
    return sorted({SIZE_NAMES[path] for path in paths if path in SIZE_NAMES})


def fix_sizes(config: Mapping[str, Any], paths: Iterable[str]) -> None:
    """Record in a config's plain data that a user has chosen the values of these fields."""
    training, sizes = config.get("training"), list_sizes_of_paths(paths)
    if not sizes or not isinstance(training, dict) or training.get("pacing") != "independent":
        return
    fixed_sizes = training.get("fixed_sizes", [])
    if isinstance(fixed_sizes, list):  # Any other value is refused when the config is decoded.
        training["fixed_sizes"] = sorted([*fixed_sizes, *(size for size in sizes if size not in fixed_sizes)], key=str)


def apply_sizes(config: GameConfig, sizes: Sizes | None) -> GameConfig:
    """Return the settings in effect. They are consistent even if the sizes were chosen for other settings."""
    selfplay, training, gate = config.selfplay, config.training, config.gate
    if not training.is_independent:
        return config
    sizes = sizes or Sizes()
    if training.is_automatic("games_between"):
        games = sizes.games_between
        if not training.is_automatic("window_games"):
            games = min(games, training.window_games)
        if selfplay.ahead_games and not training.is_automatic("ahead_games"):
            games = min(games, selfplay.ahead_games // 2)
        training = replace(training, games_between=max(games, training.games_between))
    if training.is_automatic("steps_per_thousand_games"):
        steps = -(-training.steps_per_thousand_games * sizes.steps_percent // 100)
        training = replace(training, steps_per_thousand_games=steps)
    if training.is_automatic("ahead_games"):
        lead_games = sizes.lead_games or max(selfplay.ahead_games - training.games_between, training.games_between)
        selfplay = replace(selfplay, ahead_games=training.games_between + lead_games)
    if training.is_automatic("games_per_job") and sizes.job_ms:
        selfplay = replace(selfplay, job_ms=sizes.job_ms)
    if training.is_automatic("groups_per_job"):
        gate = replace(gate, groups_per_job=max(sizes.groups_per_job, gate.groups_per_job))
    return replace(config, selfplay=selfplay, training=training, gate=gate)

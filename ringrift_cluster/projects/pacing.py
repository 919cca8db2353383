"""Decides whether the stages of a project's config run independently, and which of its sizes stay fixed."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from ringrift_cluster.projects.capabilities import ProjectCapabilities
from statemachine.settings.automatic_sizes import list_sizes_of_paths
from statemachine.settings.game_configs import GameConfig


def choose_pacing(
    config: GameConfig,
    loop: Mapping[str, Mapping[str, Any]],
    capabilities: ProjectCapabilities | None,
    registered: GameConfig | None,
) -> GameConfig:
    """Return a config with the pacing of `[loop]`, or else of the registered config, or else of a new config."""
    given, training = loop.get("training", {}), config.training
    if "pacing" not in given and registered is not None:
        training = replace(training, pacing=registered.training.pacing)
    elif "pacing" not in given and "max_candidates" not in given:
        training = replace(training, pacing="independent")
    if not training.is_independent:
        return replace(config, training=replace(training, fixed_sizes=()))
    given_paths = (f"{table}.{name}" for table, fields in loop.items() for name in fields)
    sizes = set(training.fixed_sizes if "fixed_sizes" in given else list_sizes_of_paths(given_paths))
    if capabilities is not None and "selfplay" in capabilities.speeds:
        ignores_game_count = capabilities.fixed_games > 0
    else:
        # Without a trial run, the registered config is the only record of an earlier trial's finding.
        ignores_game_count = registered is not None and "games_per_job" in registered.training.fixed_sizes
    if ignores_game_count:
        sizes.add("games_per_job")
    return replace(config, training=replace(training, fixed_sizes=tuple(sorted(sizes))))

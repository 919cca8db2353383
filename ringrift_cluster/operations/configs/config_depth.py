"""Switches the search depth of self-play between fixed and automatic when a user sets that depth."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from msgspec.structs import replace

from ringrift_cluster.operations.configs.config_parameters import ConfigParameters
from ringrift_cluster.operations.configs.config_sizes import AUTO
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code
from statemachine.settings.automatic_sizes import PACING
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.search_depth import (
    DEPTH_PATH,
    MAX_DEPTH_PATH,
    SIMULATIONS,
    apply_depth,
    choose_default_max_depth,
    is_depth_automatic,
    read_config_depth,
    read_depth,
)
from statemachine.state import State

_REQUIREMENTS = "pacing=independent and selfplay.engine=gumbel-mcts"


def resolve_auto_depth(
    state: State, key: str, config: GameConfig, parameters: ConfigParameters, values_by_path: Mapping[str, Any]
) -> dict[str, Any]:
    """Replace `simulations=auto` with the range of the depth. A project's program receives that text unchanged."""
    values = dict(values_by_path)
    if str(values.get(DEPTH_PATH)).strip().lower() != AUTO or parameters.find_declaration(DEPTH_PATH) is None:
        return values
    new_values = parameters.values | values
    engine = new_values.get("selfplay.stage.params.engine", "")
    depth = read_depth({"engine": engine, SIMULATIONS: parameters.values.get(DEPTH_PATH, "")})
    if not depth or new_values[PACING] != "independent":
        raise Problem(Code.INVALID, f"selfplay.simulations cannot be {AUTO} in {key}; add {_REQUIREMENTS}")
    if is_depth_automatic(config):
        return {MAX_DEPTH_PATH: config.selfplay.max_simulations} | values | {DEPTH_PATH: str(depth)}
    initial_values = state.sizes[key].initial_values if key in state.sizes else {}
    depth = initial_values.get(DEPTH_PATH, depth)
    max_depth = initial_values.get(MAX_DEPTH_PATH, choose_default_max_depth(depth))
    return {MAX_DEPTH_PATH: max_depth} | values | {DEPTH_PATH: str(depth)}


def fix_changed_depth(old: GameConfig, new: GameConfig) -> GameConfig:
    """Fix a depth that a write of the whole setting changes, unless that write changes `max_simulations` too."""
    old_text, new_text = (config.selfplay.stage.params.get(SIMULATIONS) for config in (old, new))
    if old_text == new_text or old.selfplay.max_simulations != new.selfplay.max_simulations:
        return new
    return replace(new, selfplay=replace(new.selfplay, max_simulations=0))


def explain_unused_max_depth(config: GameConfig, paths: Collection[str]) -> str:
    """Return an error if `max_simulations` is among the changed fields but has no effect, or an empty string."""
    max_depth = config.selfplay.max_simulations
    if MAX_DEPTH_PATH not in paths or not max_depth or is_depth_automatic(config):
        return ""
    lowest_depth = f"selfplay.simulations of at most {max_depth} without a schedule"
    return f"max_simulations has no effect; it requires {_REQUIREMENTS}, and {lowest_depth}"


def list_depth_warnings(config: GameConfig, paths: Collection[str]) -> list[str]:
    """Return a warning for each of the set parameters that follows the automatic depth in the changed config."""
    max_depth = config.selfplay.max_simulations
    params, deepest_params = (entry.selfplay.stage.params for entry in (config, apply_depth(config, max_depth)))
    return [
        f"selfplay.{name}={params[name]} applies at {read_config_depth(config)} simulations, and follows the "
        "automatic search depth; to keep the value constant, set selfplay.simulations to a number"
        for name in ("considered", "batch")
        if f"selfplay.stage.params.{name}" in paths and params.get(name) != deepest_params.get(name)
    ]

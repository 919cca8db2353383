"""Decides whether the search depth of a config's self-play is automatic, and derives the parameters for a depth.

The depth is the `simulations` parameter of the built-in search. The stored value is the lowest automatic depth.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from msgspec.structs import replace

from statemachine.settings.game_configs import MAX_SIMULATIONS, GameConfig
from statemachine.types import Params

SIMULATIONS = "simulations"
DEPTH_PATH, MAX_DEPTH_PATH = "selfplay.stage.params.simulations", "selfplay.max_simulations"
#: The default `max_simulations`, as a multiple of the lowest depth.
MAX_DEPTH_RATIO = 32
#: A deeper search leaves room for too few concurrent games to fill a GPU, and is not known to train better.
MAX_EFFICIENT_DEPTH = 256
#: The `batch` of a new config on GPUs. Only this value follows the depth.
GPU_CONCURRENT_GAMES = 1_024
#: The positions in the trees of one search process in such a config, for which its memory is reserved.
MAX_TREE_POSITIONS = 65_536


def _read_number(params: Params, name: str) -> int:
    text = params.get(name, "")
    return int(text[:9]) if text.isdecimal() else 0


def read_depth(params: Params) -> int:
    """Return the depth in the parameters of a stage or an item, or 0 if their engine does not read `simulations`."""
    return min(_read_number(params, SIMULATIONS), MAX_SIMULATIONS) if params.get("engine") == "gumbel-mcts" else 0


def read_config_depth(config: GameConfig) -> int:
    """Return the depth of a config's self-play, or 0 if it has none or follows a schedule."""
    is_scheduled = any(SIMULATIONS in entry or "engine" in entry for entry in config.selfplay.params_by_games.values())
    return 0 if is_scheduled else read_depth(config.selfplay.stage.params)


def is_depth_automatic(config: GameConfig) -> bool:
    return config.training.is_independent and 0 < read_config_depth(config) <= config.selfplay.max_simulations


def choose_default_max_depth(lowest_depth: int) -> int:
    return min(MAX_DEPTH_RATIO * lowest_depth, max(MAX_EFFICIENT_DEPTH, lowest_depth))


def derive_considered_actions(simulations: int) -> int:
    """Return the usual `considered`. With as many moves as simulations, the search would look only one move ahead."""
    return min(max(simulations // 2, 4), 16)


def apply_depth(config: GameConfig, chosen_depth: int) -> GameConfig:
    """Return a config with the search parameters for a depth, given that config with its stored parameters."""
    stage, lowest_depth = config.selfplay.stage, read_config_depth(config)
    depth = min(chosen_depth, config.selfplay.max_simulations)
    if depth <= lowest_depth or not is_depth_automatic(config):
        return config
    params = stage.params | {SIMULATIONS: str(depth)}
    if _read_number(params, "considered") == derive_considered_actions(lowest_depth):
        params["considered"] = str(derive_considered_actions(depth))
    batch = _read_number(params, "batch")
    if batch == GPU_CONCURRENT_GAMES:
        # Each concurrent game has a tree with one position per simulation, and all trees must fit into memory.
        tree_positions = max(batch * lowest_depth, MAX_TREE_POSITIONS)
        params["batch"] = str(min(batch, tree_positions // depth))
    return replace(config, selfplay=replace(config.selfplay, stage=replace(stage, params=params)))


def fix_depth(config: Mapping[str, Any], paths: Collection[str]) -> None:
    """Record in a config's plain data that a user has chosen the depth, unless the user has chosen a range."""
    selfplay = config.get("selfplay")
    is_chosen = DEPTH_PATH in paths and MAX_DEPTH_PATH not in paths
    if is_chosen and isinstance(selfplay, dict) and "max_simulations" in selfplay:
        selfplay["max_simulations"] = 0

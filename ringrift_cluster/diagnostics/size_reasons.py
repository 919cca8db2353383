"""Says why each automatic size of a config has its value."""

from __future__ import annotations

from ringrift_cluster.controllers.sizing.bounds import Bound
from ringrift_cluster.controllers.sizing.controller import decide_sizes
from statemachine.schema.figures import Totals
from statemachine.settings.automatic_sizes import SIZE_NAMES
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.search_depth import DEPTH_PATH
from statemachine.state import State
from statemachine.work.window import totals_with_shared_games
from statemachine.work.window_size import compute_window_size_in_games, count_games_of_generation, count_window_games

#: The key in `Decision.bounds` of each size that the controller chooses, by field path.
_DECIDED_SIZES = {
    "selfplay.games_per_job": "job_games",
    "selfplay.job_ms": "job_ms",
    "selfplay.stock": "usable_jobs",
    "selfplay.ahead_games": "lead_games",
    "training.games_between": "games_between",
    "training.steps_per_thousand_games": "steps_percent",
    "gate.groups_per_job": "groups_per_job",
    DEPTH_PATH: "simulations",
}


def describe_size_reasons(state: State, key: str, config: GameConfig) -> dict[str, str]:
    """Return a few words for each size that can be automatic, by field path. `config` has the settings in effect."""
    if not config.training.is_independent:
        return {}
    bounds = _find_bounds(state, key, config) | {"training.window_games": _find_bound_of_window(state, key, config)}
    if not config.selfplay.stock:
        bounds["selfplay.stock"] = Bound.INITIAL
    if key in state.branches:
        bounds[DEPTH_PATH] = Bound.PARENT
    return {path: bounds.get(path, Bound.UNMEASURED).value for path in (*SIZE_NAMES, DEPTH_PATH)}


def _find_bounds(state: State, key: str, config: GameConfig) -> dict[str, Bound]:
    if state.find_owner_of_sizes(key) != key:
        return dict.fromkeys(_DECIDED_SIZES, Bound.PARENT)
    decision = decide_sizes(state, {key}).get(key)
    if decision is None or not state.controller("sizing").enabled:
        return dict.fromkeys(_DECIDED_SIZES, Bound.KEPT) if key in state.sizes else {}
    bounds = {path: decision.bounds[size] for path, size in _DECIDED_SIZES.items() if size in decision.bounds}
    if key in state.sizes and config.training.games_between < state.sizes[key].sizes.games_between:
        bounds["training.games_between"] = Bound.FIXED_SIZE
    return bounds


def _find_bound_of_window(state: State, key: str, config: GameConfig) -> Bound:
    totals = totals_with_shared_games(state, key) or Totals(key)
    games = count_window_games(state, key, config, totals)
    scheduled_games = compute_window_size_in_games(config.training, totals.champion_game_count)
    if games < max(scheduled_games, config.training.games_between, count_games_of_generation(config, totals)):
        return Bound.TRAINER_LIMIT
    if games > scheduled_games:
        return Bound.WHOLE_GENERATION
    return Bound.AGE if games > config.training.window_games else Bound.INITIAL

"""Shows the automatic sizes of a config, and switches sizes between fixed and automatic when a user sets them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from operator import attrgetter
from typing import Any

from msgspec.structs import replace

from ringrift_cluster.controllers.sizing.fleet import compute_mean_games_per_job
from ringrift_cluster.operations.configs.config_parameters import ConfigParameters
from ringrift_cluster.protocol.configs import ChangedValue
from ringrift_cluster.protocol.problems import Problem
from statemachine.accounting.depth_scaling import find_current_depth
from statemachine.errors import Code
from statemachine.schema.figures import Totals
from statemachine.settings.automatic_sizes import FIXED_SIZES, SIZE_NAMES, list_sizes_of_paths
from statemachine.settings.game_configs import GameConfig, SizeName
from statemachine.settings.search_depth import DEPTH_PATH, apply_depth, is_depth_automatic
from statemachine.state import State
from statemachine.work.window import totals_with_shared_games
from statemachine.work.window_size import count_window_games

#: The value that makes a size automatic again.
AUTO = "auto"
GAMES_PER_JOB, JOB_MS, STOCK = "selfplay.games_per_job", "selfplay.job_ms", "selfplay.stock"


def format_automatic_sizes(state: State, key: str, config: GameConfig) -> dict[str, str]:
    """Return the current value of each automatic size by field path. `config` has the settings in effect."""
    if not config.training.is_independent:
        return {}
    texts = ConfigParameters(state, config).texts | {
        STOCK: "all free slots" if config.selfplay.stock else "0",
        GAMES_PER_JOB: str(round(compute_mean_games_per_job(state).get(key, config.selfplay.games_per_job))),
        "training.window_games": str(
            count_window_games(state, key, config, totals_with_shared_games(state, key) or Totals(key))
        ),
    }
    automatic_texts = {path: texts[path] for path in _list_automatic_paths(config) if path in texts}
    return automatic_texts | _format_search_parameters(state, key)


def _format_search_parameters(state: State, key: str) -> dict[str, str]:
    """Return an automatic depth, and the parameters that this depth has changed, by field path."""
    config = state.stored_configs[key]
    if not is_depth_automatic(config):
        return {}
    depth = find_current_depth(state, key)
    changed_params = apply_depth(config, depth).selfplay.stage.params.items() - config.selfplay.stage.params.items()
    return {DEPTH_PATH: str(depth)} | {f"selfplay.stage.params.{name}": text for name, text in changed_params}


def _list_automatic_paths(config: GameConfig) -> list[str]:
    paths = [path for path, size in SIZE_NAMES.items() if config.training.is_automatic(size)]
    if is_depth_automatic(config):
        paths.append(DEPTH_PATH)
    has_steps = config.training.steps_per_thousand_games > 0
    return [path for path in paths if has_steps or path != "training.steps_per_thousand_games"]


def list_paths_set_to_auto(values_by_path: Mapping[str, Any]) -> list[str]:
    paths = (path for path in values_by_path if path in SIZE_NAMES)
    return [path for path in paths if str(values_by_path[path]).strip().lower() == AUTO]


def choose_implied_values(
    state: State, key: str, config: GameConfig, set_paths: Collection[str], auto_paths: Collection[str]
) -> dict[str, int]:
    """Return the values that a change of sizes implies, by field path."""
    released_sizes = set(list_sizes_of_paths(auto_paths)).intersection(config.training.fixed_sizes)
    initial_values = state.sizes[key].initial_values if key in state.sizes else {}
    values = {path: value for path, value in initial_values.items() if SIZE_NAMES.get(path) in released_sizes}
    if STOCK in auto_paths and not values.get(STOCK, config.selfplay.stock):
        values[STOCK] = 1  # A stock of 0 stops self-play, even if it is automatic.
    if GAMES_PER_JOB in set_paths and config.training.is_independent:
        values[JOB_MS] = 0  # A duration would take precedence.
    return {path: value for path, value in values.items() if path not in set_paths}


def update_fixed_sizes(
    key: str, old: GameConfig, new: GameConfig, auto_paths: Collection[str], overridden_paths: Collection[str]
) -> GameConfig:
    """Release the sizes that are set to `auto`. The switch to independent stages fixes those that users have set."""
    if auto_paths and not new.training.is_independent:
        raise Problem(
            Code.INVALID,
            f"{min(auto_paths)} cannot be {AUTO} while {key} runs in lockstep; add pacing=independent",
        )
    sizes = set(new.training.fixed_sizes)
    if new.training.is_independent and not old.training.is_independent:
        sizes.update(list_sizes_of_paths(overridden_paths))
    sizes.difference_update(list_sizes_of_paths(auto_paths))
    if sizes == set(new.training.fixed_sizes):
        return new
    return replace(new, training=replace(new.training, fixed_sizes=tuple(sorted(sizes))))


def fix_changed_sizes(old: GameConfig, new: GameConfig) -> GameConfig:
    """Fix the sizes that a write of the whole setting changes, unless that write changes `fixed_sizes` itself."""
    fixed_sizes = set(new.training.fixed_sizes)
    if fixed_sizes != set(old.training.fixed_sizes):
        return new
    added_sizes = set(filter(new.training.is_automatic, _list_changed_sizes(old, new)))
    if not added_sizes:
        return new
    return replace(new, training=replace(new.training, fixed_sizes=tuple(sorted(fixed_sizes | added_sizes))))


def list_automatic_size_warnings(old: GameConfig, new: GameConfig) -> list[str]:
    """Warn if a size that was fixed or is changed ends up automatic, as when a program writes an outdated copy."""
    chosen_sizes = {*old.training.fixed_sizes, *_list_changed_sizes(old, new)}
    names = ", ".join(size for size in sorted(chosen_sizes) if new.training.is_automatic(size))
    if not names:
        return []
    return [f"the cluster chooses {names} automatically; to keep a size constant, list it in {FIXED_SIZES}"]


def _list_changed_sizes(old: GameConfig, new: GameConfig) -> list[SizeName]:
    return list_sizes_of_paths(path for path in SIZE_NAMES if attrgetter(path)(old) != attrgetter(path)(new))


def describe_size_changes(
    old: GameConfig, new: GameConfig, changes: list[ChangedValue], texts: Mapping[str, str]
) -> list[ChangedValue]:
    """Return the changed values, with a line for each size that has become automatic or fixed."""
    old_paths, new_paths = _list_automatic_paths(old), _list_automatic_paths(new)
    changes_by_path = {change.path: change for change in changes}
    if old_paths != new_paths:
        changes_by_path.pop(FIXED_SIZES, None)  # The lines of the sizes say the same.
    for path in (*SIZE_NAMES, DEPTH_PATH):
        change = changes_by_path.get(path) or ChangedValue(path, texts.get(path), texts.get(path))
        if path in new_paths and (path not in old_paths or path in changes_by_path):
            changes_by_path[path] = replace(change, old=AUTO if path in old_paths else change.old, new=AUTO)
        elif path in old_paths and path not in new_paths:
            changes_by_path[path] = replace(change, old=AUTO)
    return list(changes_by_path.values())

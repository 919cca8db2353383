"""Chooses the automatic search depth of self-play, from a config's age and from the games that training cannot read.

The deciding quantity is the balanced depth, at which the machines play as many games as the trainer can read with its
fewest steps per game. It hardly depends on the current depth or the current steps, so the two cannot chase each
other. The chosen depth is somewhat higher: all machines then play, and the steps take up the trainer's remaining time.
"""

from __future__ import annotations

from ringrift_cluster.controllers.training import throughput
from ringrift_cluster.controllers.training.selfplay_fleet import SelfplayFleet
from statemachine.accounting.depth_scaling import find_current_depth
from statemachine.accounting.program_limits import apply_size_limit, get_size_history
from statemachine.commands.origins import Purpose
from statemachine.origins import has_purpose
from statemachine.schema.work import Work
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.search_depth import SIMULATIONS, is_depth_automatic, read_config_depth, read_depth
from statemachine.state import State

#: The lowest depth by the positions that self-play has produced. Imported games have no such positions.
SIMULATIONS_BY_POSITIONS = {200_000: 16, 600_000: 32}
#: The depths to which a surplus is rounded up.
DEPTHS: list[int] = sorted(factor * 2**exponent for factor in (2, 3) for exponent in range(12))
#: A new depth exceeds the balanced depth by at least the first factor. The depth falls beyond the second factor.
DEPTH_MARGIN, MAX_DEPTH_MARGIN = 1.2, 2.2
#: The depth is at most this multiple of a depth with which a job has succeeded.
MAX_RISE_FACTOR = 2
#: A search process evaluates the positions of all its games together. With fewer games, each position costs much more.
MIN_GAMES_PER_CORE = 16


def choose_depth(state: State, key: str, fleet: SelfplayFleet, share: float) -> int:
    """Return the depth of a config and its branches, or 0 for the config's own setting."""
    config = state.stored_configs[key]
    if key in state.branches or not is_depth_automatic(config) or not state.timings[key].simulations:
        return 0
    own_depth, depth = read_config_depth(config), find_current_depth(state, key)
    lowest_depth = _compute_lowest_depth(state, key)
    load = _measure_training_load(state, key, fleet, share)
    if load is not None and not 1 / MAX_DEPTH_MARGIN <= load <= 1:
        balanced_depth = load * depth
        rounded_depth = next((value for value in DEPTHS if value >= DEPTH_MARGIN * balanced_depth), DEPTHS[-1])
        depth = rounded_depth if balanced_depth > lowest_depth else lowest_depth
    depth = min(max(depth, lowest_depth), _compute_highest_depth(state, key, fleet))
    return depth if depth > own_depth else 0


def _compute_lowest_depth(state: State, key: str) -> int:
    """Return the depth that the age of a config calls for."""
    played_positions = state.totals[key].positions
    depths = [depth for positions, depth in SIMULATIONS_BY_POSITIONS.items() if played_positions >= positions]
    return max([read_config_depth(state.stored_configs[key]), *depths])


def _compute_highest_depth(state: State, key: str, fleet: SelfplayFleet) -> int:
    """Return the depth to which the search of a config may rise now."""
    config = state.stored_configs[key]
    working_depth = max(get_size_history(state, key, SIMULATIONS).working_size, read_config_depth(config))
    return min(MAX_RISE_FACTOR * working_depth, compute_max_depth(state, key, fleet))


def compute_max_depth(state: State, key: str, fleet: SelfplayFleet) -> int:
    """Return the automatic depth that a config would reach with any number of machines."""
    config = state.stored_configs[key]
    depth = min(config.selfplay.max_simulations, compute_depth_allowed_by_timeout(state, fleet))
    return max(apply_size_limit(state, key, SIMULATIONS, depth), read_config_depth(config))


def compute_depth_allowed_by_timeout(state: State, fleet: SelfplayFleet) -> int:
    """Return the depth at which a job with a fixed number of games takes half its timeout on the slowest machine."""
    config = state.stored_configs[fleet.key]
    selfplay = config.selfplay
    if selfplay.job_ms or config.training.is_automatic("games_per_job"):
        return DEPTHS[-1]
    timeout_ms = selfplay.stage.timeout_ms or state.timing.job_timeout_ms("selfplay")
    job_ms = max(estimate.estimate_duration_ms(selfplay.games_per_job) for _, estimate in fleet.groups)
    depth = find_current_depth(state, fleet.key)
    allowed_depth = depth * timeout_ms / 2 / max(job_ms, 1)
    # Without the margin, noise would alternate between two depths.
    rounded_depth = max((value for value in DEPTHS if DEPTH_MARGIN * value <= allowed_depth), default=0)
    return max(rounded_depth, depth) if depth <= allowed_depth else rounded_depth


def does_depth_follow_machines(state: State, key: str) -> bool:
    configs = state.stored_configs[key], state.stored_configs[state.index.root_config(key)]
    return all(is_depth_automatic(config) and can_use_spare_machines(config) for config in configs)


def compute_remaining_depth_factor(state: State, key: str, fleet: SelfplayFleet) -> float:
    """Return the factor by which further machines could deepen the search of a config or branch."""
    if not does_depth_follow_machines(state, key):
        return 1
    root = state.index.root_config(key)
    return compute_max_depth(state, root, fleet) / find_current_depth(state, root)


def compute_min_search_job_ms(state: State, key: str, fleet: SelfplayFleet) -> float:
    """Return the duration of a job with enough games for a deepened search, or 0 if the search is not deepened."""
    config = state.stored_configs[key]
    if find_current_depth(state, key) <= read_config_depth(config):
        return 0
    cores = max(state.resource_needs(config.selfplay.stage).cpu_slots, 1)
    return fleet.estimate_job_ms(min(MIN_GAMES_PER_CORE * cores, config.selfplay.games_per_job))


def count_jobs_of_deeper_search(state: State, key: str, fleet: SelfplayFleet, share: float) -> float:
    """Return the slots that a config would use at the highest depth allowed now, or 0 if slots do not deepen it.

    The number includes the margin of a new depth. Noise therefore cannot rent a machine that would then be surplus.
    """
    config, root = state.stored_configs[key], state.index.root_config(key)
    if not does_depth_follow_machines(state, key):
        return 0
    training_rate = _measure_max_training_rate(state, fleet.key)
    if training_rate is None:
        return 0
    depth_ratio = _compute_highest_depth(state, root, fleet) / find_current_depth(state, root)
    games_per_ms = training_rate * depth_ratio / DEPTH_MARGIN
    training_slots = throughput.count_slots_taken_by_training(state, config, fleet)
    return fleet.count_slots_for_rate(games_per_ms, state.configs()[key].selfplay.job_ms, training_slots, share) + 1


def is_deepened_item(state: State, item: Work) -> bool:
    """Return whether an item has a deepened search, and was queued only to fill the present machines."""
    config = state.stored_configs.get(item.spec.config)
    if config is None or not is_depth_automatic(config) or not can_use_spare_machines(config):
        return False
    return has_purpose(item, Purpose.SELFPLAY) and read_depth(item.spec.params) > read_config_depth(config)


def can_use_spare_machines(config: GameConfig) -> bool:
    """Return whether a deeper search would get more jobs. With a fixed number, it would only play fewer games."""
    return config.training.is_automatic("ahead_games") and config.training.is_automatic("stock")


def _measure_training_load(state: State, key: str, fleet: SelfplayFleet, share: float) -> float | None:
    """Return the balanced depth divided by the current depth, or None while the trainer's limit is unknown."""
    config = state.stored_configs[key]
    if not can_use_spare_machines(config):
        return 0
    training_rate = _measure_max_training_rate(state, key)
    if training_rate is None:
        return None
    training_slots = throughput.count_slots_taken_by_training(state, config, fleet)
    # The limit on self-play allows one job more than training can use, so a single spare slot is no surplus.
    playing_slots = share * fleet.slots - training_slots - 1
    if playing_slots <= 0:
        return 0
    slot_rate = fleet.estimate_games_per_slot_ms(state.configs()[key].selfplay.job_ms, training_slots)
    return playing_slots * slot_rate / training_rate


def _measure_max_training_rate(state: State, key: str) -> float | None:
    """Return the games per millisecond that the trainer reads with its fewest steps, or None if that is unknown."""
    config, totals = state.stored_configs[key], state.totals[key]
    steps_percent = throughput.compute_min_steps_percent(state, config, totals)
    trainer = throughput.measure_trainer(state, key, config, totals, steps_percent)
    return trainer.max_games_per_ms if trainer is not None and trainer.is_limit_known else None

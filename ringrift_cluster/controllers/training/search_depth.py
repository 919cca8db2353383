"""Chooses the automatic search depth of self-play, from a config's age and from the games that training cannot read.

The deciding quantity is the balanced depth, at which the machines play as many games as the trainer can read with its
fewest steps per game. It hardly depends on the current depth or the current steps, so the two cannot chase each
other. The chosen depth is somewhat higher: all machines then play, and the steps take up the trainer's remaining time.

Machines that the autoscaler has rented do not count. Otherwise each rental would justify the next.
"""

from __future__ import annotations

from ringrift_cluster.controllers.training import throughput
from ringrift_cluster.controllers.training.selfplay_fleet import SelfplayFleet
from statemachine.accounting.depth_scaling import find_current_depth
from statemachine.accounting.program_limits import apply_size_limit, get_size_history
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.search_depth import SIMULATIONS, is_depth_automatic, read_config_depth
from statemachine.state import State

#: The lowest depth on CPUs, by the positions that self-play has produced. Imported games have no such positions.
SIMULATIONS_BY_POSITIONS = {200_000: 16, 600_000: 32, 2_000_000: 64}
#: The depths to which a surplus is rounded up.
DEPTHS = sorted(factor * 2**exponent for factor in (2, 3) for exponent in range(12))
#: A new depth exceeds the balanced depth by at least the first factor. The depth falls beyond the second factor.
DEPTH_MARGIN, MAX_DEPTH_MARGIN = 1.2, 2.2
#: The depth is at most this multiple of a depth with which a job has succeeded.
MAX_RISE_FACTOR = 2


def choose_depth(state: State, key: str, fleet: SelfplayFleet, share: float) -> int:
    """Return the depth of a config and its branches, or 0 for the config's own setting."""
    config = state.stored_configs[key]
    if key in state.branches or not is_depth_automatic(config) or not state.timings[key].simulations:
        return 0
    own_depth, depth = read_config_depth(config), find_current_depth(state, key)
    lowest_depth = compute_lowest_depth(state, key)
    load = _measure_training_load(state, key, fleet, share)
    if load is not None and not 1 / MAX_DEPTH_MARGIN <= load <= 1:
        balanced_depth = load * depth
        rounded_depth = next((value for value in DEPTHS if value >= DEPTH_MARGIN * balanced_depth), DEPTHS[-1])
        depth = rounded_depth if balanced_depth > lowest_depth else lowest_depth
    working_depth = max(get_size_history(state, key, SIMULATIONS).working_size, own_depth)
    depth = max(depth, lowest_depth)
    depth = min(depth, MAX_RISE_FACTOR * working_depth, config.selfplay.max_simulations)
    depth = apply_size_limit(state, key, SIMULATIONS, depth)
    return depth if depth > own_depth else 0


def compute_lowest_depth(state: State, key: str) -> int:
    """Return the depth that the age of a config with an automatic depth calls for."""
    config, totals = state.stored_configs[key], state.totals.get(state.index.root_config(key))
    depths = [read_config_depth(config)]
    if totals is not None and not state.resource_needs(config.selfplay.stage).gpus:
        depths += [depth for positions, depth in SIMULATIONS_BY_POSITIONS.items() if totals.positions >= positions]
    return max(depths)


def is_deepened_by_surplus(state: State, key: str) -> bool:
    """Return whether spare machines have deepened a config's search. No machine is rented for such a config."""
    is_automatic = is_depth_automatic(state.stored_configs[key])
    return is_automatic and find_current_depth(state, key) > compute_lowest_depth(state, key)


def can_use_spare_machines(config: GameConfig) -> bool:
    """Return whether a deeper search would get more jobs. With a fixed number, it would only play fewer games."""
    return config.training.is_automatic("ahead_games") and config.training.is_automatic("stock")


def _measure_training_load(state: State, key: str, fleet: SelfplayFleet, share: float) -> float | None:
    """Return the balanced depth divided by the current depth, or None while the trainer's limit is unknown."""
    config, totals = state.stored_configs[key], state.totals[key]
    if not can_use_spare_machines(config):
        return 0
    steps_percent = throughput.compute_min_steps_percent(state, config, totals)
    trainer = throughput.measure_trainer(state, key, config, totals, steps_percent)
    if trainer is None or not trainer.is_limit_known:
        return None
    own_fleet = fleet.exclude_rented_machines()
    training_slots = throughput.count_slots_taken_by_training(state, config, fleet)
    # The limit on self-play allows one job more than training can use, so a single spare slot is no surplus.
    playing_slots = share * own_fleet.slots - training_slots - 1
    if playing_slots <= 0:
        return 0
    slot_rate = own_fleet.estimate_games_per_slot_ms(state.configs()[key].selfplay.job_ms, training_slots)
    return playing_slots * slot_rate / trainer.max_games_per_ms

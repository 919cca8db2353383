"""Measures how deep the search of a config may become, and how many machines a deeper search would use."""

from __future__ import annotations

from typing import NamedTuple

from ringrift_cluster.controllers.sizing.bounds import Bound, Choice
from ringrift_cluster.controllers.sizing.fleet import SelfplayFleet, sort_fleet_for_packing
from ringrift_cluster.controllers.sizing.trainer import count_slots_taken_by_training, measure_trainer
from statemachine.accounting.depth_scaling import find_current_depth
from statemachine.accounting.program_limits import apply_size_limit, get_size_history
from statemachine.commands.origins import Purpose
from statemachine.origins import has_purpose
from statemachine.schema.work import Work
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.search_depth import SIMULATIONS, is_depth_automatic, read_config_depth, read_depth
from statemachine.state import State

#: The depths to which a surplus is rounded up.
DEPTHS: list[int] = sorted(factor * 2**exponent for factor in (2, 3) for exponent in range(12))
#: A new depth exceeds the depth that the trainer requires by at least this factor.
DEPTH_MARGIN = 1.2
#: The depth is at most this multiple of a depth with which a job has succeeded.
MAX_RISE_FACTOR = 2


class DepthRange(NamedTuple):
    initial: int
    current: int
    #: The largest depth with which a job has succeeded.
    working: int
    max_simulations: int
    within_timeout: int = DEPTHS[-1]
    below_failure: int = DEPTHS[-1]

    def choose_highest(self) -> Choice:
        """Return the depth that the config would reach with any number of machines."""
        return (
            Choice(self.max_simulations, Bound.MAX_SIMULATIONS)
            .at_most(self.within_timeout, Bound.TIMEOUT)
            .at_most(self.below_failure, Bound.FAILURE)
            .at_least(self.initial, Bound.INITIAL)
        )

    def choose_highest_now(self) -> Choice:
        return self.choose_highest().at_most(MAX_RISE_FACTOR * max(self.working, self.initial), Bound.UNPROVEN_DEPTH)


def measure_depth_range(state: State, key: str, fleet: SelfplayFleet) -> DepthRange:
    config = state.stored_configs[key]
    return DepthRange(
        initial=read_config_depth(config),
        current=find_current_depth(state, key),
        working=get_size_history(state, key, SIMULATIONS).working_size,
        max_simulations=config.selfplay.max_simulations,
        within_timeout=compute_depth_allowed_by_timeout(state, fleet),
        below_failure=apply_size_limit(state, key, SIMULATIONS, DEPTHS[-1]),
    )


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
    depths = measure_depth_range(state, state.index.root_config(key), fleet)
    return depths.choose_highest().value / depths.current


def count_jobs_of_deeper_search(state: State, key: str, fleet: SelfplayFleet, share: float) -> float:
    """Return the slots that a config would use at the highest depth allowed now, or 0 if slots do not deepen it.

    The number includes the margin of a new depth. Noise therefore cannot rent a machine that would then be surplus.
    """
    config, root = state.stored_configs[key], state.index.root_config(key)
    if not does_depth_follow_machines(state, key):
        return 0
    trainer = measure_trainer(state, fleet.key, state.stored_configs[fleet.key])
    training_rate = trainer.estimate_peak_games_per_ms() if trainer else None
    if training_rate is None:
        return 0
    depths = measure_depth_range(state, root, fleet)
    games_per_ms = training_rate * (depths.choose_highest_now().value / depths.current) / DEPTH_MARGIN
    job_ms, training_slots = state.configs()[key].selfplay.job_ms, count_slots_taken_by_training(state, config, fleet)
    return sort_fleet_for_packing(state, fleet).count_slots_for_rate(games_per_ms, job_ms, training_slots, share) + 1


def is_deepened_item(state: State, item: Work) -> bool:
    """Return whether an item has a deepened search, and was queued only to fill the present machines."""
    config = state.stored_configs.get(item.spec.config)
    if config is None or not is_depth_automatic(config) or not can_use_spare_machines(config):
        return False
    return has_purpose(item, Purpose.SELFPLAY) and read_depth(item.spec.params) > read_config_depth(config)


def can_use_spare_machines(config: GameConfig) -> bool:
    """Return whether a deeper search would get more jobs. With a fixed number, it would only play fewer games."""
    return config.training.is_automatic("ahead_games") and config.training.is_automatic("stock")

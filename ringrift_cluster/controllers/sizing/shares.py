"""Estimates the part of the machines for which each config's sizes and search depth are chosen."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping

from ringrift_cluster.controllers.sizing.fleet import SelfplayFleet
from ringrift_cluster.controllers.sizing.search import (
    compute_remaining_depth_factor,
    does_depth_follow_machines,
)
from ringrift_cluster.controllers.sizing.trainer import count_slots_taken_by_training
from ringrift_cluster.scheduler.surplus import get_usable_job_count
from statemachine.accounting.pause_limits import has_trained_last_generation
from statemachine.evaluation.elo import describe_if_target_elo_reached
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State


def compute_machine_shares(state: State, configs: Mapping[str, GameConfig]) -> dict[str, float]:
    """Return each config's part of the GPUs or CPU slots, by its weight. Actual shares vary too much for sizing."""
    weights: dict[bool, dict[str, float]] = {True: {}, False: {}}
    for key, config in configs.items():
        root = state.index.root_config(key)
        family = [configs[name] for name in (root, *state.index.branches.get(root, ())) if name in configs]
        part_of_family = max(config.weight, 1) / sum(max(member.weight, 1) for member in family)
        uses_gpus = state.resource_needs(config.selfplay.stage).gpus > 0
        weights[uses_gpus][key] = max(configs.get(root, config).weight, 1) * part_of_family
    return {key: weight / sum(pool.values()) for pool in weights.values() for key, weight in pool.items()}


def compute_max_share(state: State, key: str, fleets: Mapping[str, SelfplayFleet]) -> float:
    """Return the part of the machines that a config can use with its deepest search, or infinity if that is unknown."""
    config, fleet = state.configs()[key], fleets.get(state.find_owner_of_sizes(key))
    training_share = count_slots_taken_by_training(state, config, fleet) / fleet.slots if fleet else 0
    if key in state.index.growth_parents:
        return training_share
    if (
        not config.selfplay.stock
        or has_trained_last_generation(state, key)
        or describe_if_target_elo_reached(state, key)
    ):
        return 0
    usable_jobs = get_usable_job_count(state, key, config)
    if fleet is None or not usable_jobs:
        return math.inf
    # The usable jobs are rounded up and include a spare job. A machine that was left for those would be idle.
    busy_slots = usable_jobs - 2
    playing_share = max(busy_slots / fleet.slots - training_share, 1 / fleet.slots)
    return training_share + playing_share * compute_remaining_depth_factor(state, key, fleet)


def compute_usable_shares(
    state: State, configs: Mapping[str, GameConfig], fleets: Mapping[str, SelfplayFleet]
) -> dict[str, float]:
    """Return the shares by weight. A config with an automatic depth also gets its part of the unusable shares."""
    shares = compute_machine_shares(state, configs)
    pools: dict[bool, list[str]] = defaultdict(list)
    for key, config in configs.items():
        pools[state.resource_needs(config.selfplay.stage).gpus > 0].append(key)
    for keys in pools.values():
        if deepening_keys := [key for key in keys if does_depth_follow_machines(state, key)]:
            factor = _compute_share_factor([(compute_max_share(state, key, fleets), shares[key]) for key in keys])
            shares |= {key: min(factor * shares[key], 1) for key in deepening_keys}
    return shares


def _compute_share_factor(limits_and_shares: list[tuple[float, float]]) -> float:
    """Return the factor by which the other shares grow when no share exceeds its limit."""
    free_part = remaining_shares = 1.0
    for limit, share in sorted(limits_and_shares, key=lambda pair: pair[0] / pair[1])[:-1]:
        if limit < share * free_part / remaining_shares:
            free_part -= limit
            remaining_shares -= share
    return free_part / remaining_shares


def compute_share_of_busiest_trainer(
    state: State, key: str, fleet: SelfplayFleet, shares: Mapping[str, float]
) -> float:
    """Return the largest share that supplies one trainer, among a config and the branches with its automatic depth.

    The trainer of each member of a population reads the games of all members.
    """
    training_share = count_slots_taken_by_training(state, state.stored_configs[key], fleet) / fleet.slots
    playing_shares: dict[str, float] = defaultdict(float)
    for name, branch in state.index.branches.get(key, {}).items():
        if name in shares and state.stored_configs[name].selfplay.stock and does_depth_follow_machines(state, name):
            playing_shares[branch.spec.group if branch.spec.shares_games else name] += shares[name] - training_share
    branch_shares = [min(share + training_share, 1) for share in playing_shares.values()]
    return max([shares[key], *branch_shares])

"""Reads everything on which a config's sizes depend into one frozen record."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

from ringrift_cluster.controllers.evaluation.pairings import games_per_group
from ringrift_cluster.controllers.sizing.fleet import SelfplayFleet, sort_fleet_for_packing
from ringrift_cluster.controllers.sizing.search import DepthRange, measure_depth_range
from ringrift_cluster.controllers.sizing.shares import compute_share_of_busiest_trainer
from ringrift_cluster.controllers.sizing.trainer import (
    Trainer,
    count_slots_taken_by_training,
    measure_slow_upload_ms,
    measure_trainer,
)
from statemachine.accounting.depth_scaling import find_current_depth
from statemachine.accounting.durations import (
    DurationEstimate,
    estimate_duration,
    estimate_load_ms,
    get_selfplay_fixed_ms,
)
from statemachine.accounting.job_sizes import count_games_allowed_by_age
from statemachine.accounting.pause_limits import measure_use
from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands.configs import LimitKind
from statemachine.jobs.timings import estimate_training_start_ms
from statemachine.schema.branches import BranchStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.search_depth import is_depth_automatic, read_config_depth
from statemachine.state import State


class Overhead(NamedTuple):
    """The time that each generation costs, however many games it has."""

    training_start_ms: float = 0
    load_ms: float = 0
    #: The GPUs of a training job, or its nodes if it has no GPU.
    training_machines: int = 1
    #: The machine time in which the required matches start.
    match_start_ms: float = 0


@dataclass(frozen=True, slots=True)
class Measurements:
    #: The stored settings, whose sizes are the initial values.
    settings: GameConfig
    fleet: SelfplayFleet
    #: The duration of self-play jobs that is in effect, or 0 for a fixed number of games.
    job_ms: int
    #: The part of the fleet for which the sizes are chosen.
    share: float
    #: The self-play slots that a running training job occupies.
    training_slots: float
    #: None until a training job has been measured.
    trainer: Trainer | None
    overhead: Overhead
    #: The size to which a job or a generation may grow at the config's age.
    age_games: int
    positions: int
    untrained_games: int
    selfplay_timeout_ms: int
    #: The duration of a job of a match by its games, or None before the first promotion.
    match: DurationEstimate | None = None
    games_per_group: int = 2
    #: The duration of the trainer's upload, or 0 if that is quick.
    upload_ms: int = 0
    #: The smallest machine time that a running branch of the config's family may use.
    budget_ms: float = math.inf
    #: The used part of the duration or cost at which the config pauses itself.
    limit_use: float = 0
    #: The time for which self-play runs on average before a machine is lost.
    run_ms_per_loss: float = math.inf
    has_training_node_left: bool = False
    #: Whether self-play is timed by its search depth, so that the waiting games can have another depth.
    has_search: bool = False
    #: The cores of a self-play job if its search is deeper than the setting, and otherwise 0.
    deep_search_cores: int = 0
    #: None unless the config chooses its own search depth.
    depths: DepthRange | None = None


def measure_config(
    state: State, key: str, fleet: SelfplayFleet, shares: Mapping[str, float], run_ms_per_loss: float
) -> Measurements:
    settings, timings, totals = state.stored_configs[key], state.timings[key], state.totals[key]
    matches = timings.matches if totals.promotions else None
    is_deepened = find_current_depth(state, key) > read_config_depth(settings)
    chooses_depth = key not in state.branches and is_depth_automatic(settings) and timings.simulations
    return Measurements(
        settings=settings,
        fleet=sort_fleet_for_packing(state, fleet),
        job_ms=state.configs()[key].selfplay.job_ms,
        share=compute_share_of_busiest_trainer(state, key, fleet, shares),
        training_slots=count_slots_taken_by_training(state, settings, fleet),
        trainer=measure_trainer(state, key, settings),
        overhead=_measure_overhead(state, key),
        age_games=count_games_allowed_by_age(state, key),
        positions=totals.positions,
        untrained_games=totals.untrained_game_count,
        selfplay_timeout_ms=settings.selfplay.stage.timeout_ms or state.timing.job_timeout_ms("selfplay"),
        match=estimate_duration(matches, get_selfplay_fixed_ms(timings)) if matches else None,
        games_per_group=games_per_group(settings),
        upload_ms=measure_slow_upload_ms(state, key),
        budget_ms=_find_smallest_budget_ms(state, key),
        limit_use=_measure_limit_use(state, key),
        run_ms_per_loss=run_ms_per_loss,
        has_training_node_left=_has_training_node_left(state, key),
        has_search=bool(timings.simulations),
        deep_search_cores=max(state.resource_needs(settings.selfplay.stage).cpu_slots, 1) if is_deepened else 0,
        depths=measure_depth_range(state, key, fleet) if chooses_depth else None,
    )


def _measure_overhead(state: State, key: str) -> Overhead:
    config, timings = state.stored_configs[key], state.timings[key]
    generations = timings.training_time.count_milli / 1_000
    if timings.training is None or not generations:
        return Overhead()
    needs = state.resource_needs(config.training.stage)
    stage_count = len(config.steps) + 1 + len(config.after_training)
    return Overhead(
        training_start_ms=estimate_training_start_ms(timings, stage_count),
        load_ms=estimate_load_ms(timings.training),
        training_machines=max(needs.gpus, 1) * needs.nodes,
        match_start_ms=timings.required_match_time.start_ms / generations,
    )


def _find_smallest_budget_ms(state: State, key: str) -> float:
    root = state.index.root_config(key)
    branches = [row for row in state.index.branches.get(root, {}).values() if row.status is BranchStatus.RUNNING]
    budgets_ms = [branch.spec.machine_ms for branch in branches if branch.spec.machine_ms and not branch.growth]
    populations = filter(None, (state.populations.get(f"{root}.{branch.spec.group}") for branch in branches))
    budgets_ms += [population.spec.machine_ms // len(population.spec.members) for population in populations]
    return min(budgets_ms, default=math.inf)


def _measure_limit_use(state: State, key: str) -> float:
    control = state.config_controls.get(state.index.root_config(key))
    if control is None:
        return 0
    limits = (limit for limit in control.limits if limit.kind is not LimitKind.GENERATIONS)
    return max((measure_use(state, control, limit, state.now_ms) / limit.amount for limit in limits), default=0)


def _has_training_node_left(state: State, key: str) -> bool:
    """Return whether the trainer was measured on a node that gets no further job."""
    name = state.timings[key].training_node
    if not name:
        return False
    node = state.peers.get(name)
    return node is None or node.draining or not is_node_reliable(node)

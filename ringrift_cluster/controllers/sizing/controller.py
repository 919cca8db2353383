"""Stores the automatic sizes of each config. Measurements are noisy, so a size follows only a large change."""

from __future__ import annotations

import math
from collections.abc import Container
from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.controllers.sizing import choices
from ringrift_cluster.controllers.sizing.bounds import Bound, Choice
from ringrift_cluster.controllers.sizing.depth import choose_depth
from ringrift_cluster.controllers.sizing.fleet import measure_selfplay_fleets
from ringrift_cluster.controllers.sizing.losses import estimate_run_ms_per_loss
from ringrift_cluster.controllers.sizing.measurements import Measurements, measure_config
from ringrift_cluster.controllers.sizing.shares import compute_usable_shares
from ringrift_cluster.controllers.sizing.trainer import Trainer
from ringrift_cluster.scheduler.node_cache import get_node_cache
from statemachine.commands import Command
from statemachine.commands.configs import ResizeConfig
from statemachine.settings.search_depth import read_config_depth
from statemachine.state import State
from statemachine.types import MAX_COUNT, Sizes

#: A size grows if its target is larger by the first factor, and shrinks if the target is smaller by the second.
GROWTH_FACTOR, SHRINK_FACTOR = 1.2, 1.6
#: The steps shrink sooner, because a trainer with a tenth too many steps cannot keep up.
STEPS_SHRINK_FACTOR = 1.05
#: A limit on self-play that lacks more jobs grows at once, because the trainer would wait beside idle machines.
MAX_MISSING_JOBS = 2
#: A large limit must also lack this share of its jobs, or it would follow each peak of the noise.
MAX_MISSING_SHARE = 0.1


class Decision(NamedTuple):
    sizes: Sizes
    #: The bound that decided each size, by its field in `Sizes` or as `job_games`. An unmeasured size has none.
    bounds: dict[str, Bound]


def resize_configs(state: State) -> list[Command]:
    """Adjust the jobs, the generations and the lead of self-play to the measured speeds of the current machines."""
    decisions = decide_sizes(state, state.configs()).items()
    return [ResizeConfig(key, sizes) for key, (sizes, _) in decisions if sizes != _get_current_sizes(state, key)]


def decide_sizes(state: State, keys: Container[str]) -> dict[str, Decision]:
    """Return the next sizes of these configs, except for those that are disabled or follow their parent."""
    configs = {key: config for key, config in state.configs().items() if config.enabled}
    fleets = measure_selfplay_fleets(state)
    shares = compute_usable_shares(state, configs, fleets)
    run_ms_per_loss = estimate_run_ms_per_loss(state) if fleets else math.inf
    owners = [key for key in configs if key in keys and state.find_owner_of_sizes(key) == key]
    decisions = {}
    for key in sorted(owners, key=fleets.__contains__):
        current = _get_current_sizes(state, key)
        if key in fleets:
            decisions[key] = settle_sizes(measure_config(state, key, fleets[key], shares, run_ms_per_loss), current)
        elif key not in state.totals or not state.totals[key].played_game_count:
            lead_games = _count_lead_of_first_round(state, key, shares[key]) or current.lead_games
            decisions[key] = Decision(replace(current, lead_games=lead_games), {})
    return decisions


def _get_current_sizes(state: State, key: str) -> Sizes:
    return state.sizes[key].sizes if key in state.sizes else Sizes()


def _count_lead_of_first_round(state: State, key: str, share: float) -> int:
    """Return a larger lead with which every slot of a config's share plays before the first measurement, or 0."""
    config = state.configs()[key]
    training = config.training
    if not training.is_automatic("ahead_games") or training.steps_per_thousand_games:
        return 0
    nodes = get_node_cache(state)
    nodes.refresh(state)
    slots = nodes.count_selfplay_job_capacity(state, state.resource_needs(config.selfplay.stage))
    games = min(math.ceil(share * slots) * config.selfplay.games_per_job, MAX_COUNT)
    return games - training.games_between if games > config.selfplay.ahead_games else 0


def settle_sizes(measured: Measurements, current: Sizes) -> Decision:
    sizes, bounds = _settle_sizes_at_current_depth(measured, current)
    initial_depth, depth = max(read_config_depth(measured.settings), 1), 0
    if measured.depths is not None:
        chosen_depth, bounds["simulations"] = choose_depth(measured, measured.depths)
        depth = int(chosen_depth) if chosen_depth > initial_depth else 0
    if depth == current.simulations:
        return Decision(replace(sizes, simulations=depth), bounds)
    # The other sizes follow in the next round. Until then, the autoscaler must not see the jobs of a deeper search.
    ratio = min((depth or initial_depth) / (current.simulations or initial_depth), 1)
    return Decision(replace(current, simulations=depth, usable_jobs=math.ceil(current.usable_jobs * ratio)), bounds)


def _settle_sizes_at_current_depth(measured: Measurements, current: Sizes) -> Decision:
    """Each size is chosen for the settled values of the sizes before it."""
    settings, fleet, bounds = measured.settings, measured.fleet, {}
    job_ms, bounds["job_ms"] = _settle_job_ms(measured, current)
    bounds["job_games"] = Bound.LARGEST_JOB if fleet.are_jobs_capped(job_ms) else bounds["job_ms"]
    if not job_ms and fleet.fixed_job_games < settings.selfplay.games_per_job:
        bounds["job_games"] = Bound.FAILURE
    if measured.trainer is None and settings.training.steps_per_thousand_games:
        # A large fleet would otherwise give the first training job hours of steps for games of an untrained model.
        return Decision(Sizes(job_ms=job_ms), bounds)

    steps_percent, bounds["steps_percent"] = _settle_steps_percent(measured, current, job_ms)
    trainer = measured.trainer.apply_steps(steps_percent) if measured.trainer else None
    if trainer is None:
        games_between = settings.training.games_between
        lead = choices.choose_first_lead_games(measured, job_ms)
    else:
        games_between, bounds["games_between"] = _settle_generation(measured, current, job_ms, trainer)
        ahead_games = current.games_between + current.lead_games
        lead = choices.choose_lead_games(measured, job_ms, trainer, games_between, ahead_games)
    groups = choices.choose_match_groups(measured)
    initial_groups = settings.gate.groups_per_job
    usable_jobs, slots = choices.count_usable_jobs(measured, job_ms, trainer) + 1, measured.share * fleet.slots
    sizes = Sizes(
        job_ms=job_ms,
        games_between=games_between,
        lead_games=_settle(current.lead_games, lead.value),
        steps_percent=steps_percent,
        groups_per_job=_settle(current.groups_per_job or initial_groups, groups.value) if groups.value else 0,
        usable_jobs=settle_usable_jobs(current.usable_jobs, usable_jobs, slots),
        takes_turns=fleet.gpus > 0 and measured.training_slots >= fleet.slots,
    )
    is_limited = 0 < sizes.usable_jobs < slots and settings.training.is_automatic("ahead_games")
    bounds["usable_jobs"] = Bound.TRAINER_SPEED if is_limited else Bound.BUSY_SLOTS
    return Decision(sizes, bounds | {"lead_games": lead.bound, "groups_per_job": groups.bound})


def _settle_job_ms(measured: Measurements, current: Sizes) -> tuple[int, Bound]:
    """A duration of 0 stands for the config's own number of games."""
    own_ms = measured.settings.selfplay.job_ms
    if not measured.settings.training.is_automatic("games_per_job"):
        return own_ms, Bound.INITIAL
    initial_ms = choices.estimate_initial_job_ms(measured)
    target_ms, bound = choices.choose_job_ms(measured)
    job_ms = _settle(current.job_ms or initial_ms, target_ms)
    return (own_ms, Bound.INITIAL) if not current.job_ms and job_ms == initial_ms else (job_ms, bound)


def _settle_steps_percent(measured: Measurements, current: Sizes, job_ms: int) -> tuple[int, Bound]:
    target_percent, bound = choices.choose_steps_percent(measured, job_ms)
    wanted = Choice(_settle(current.steps_percent, target_percent, STEPS_SHRINK_FACTOR), bound)
    percent, bound = choices.limit_steps_percent(measured, job_ms, wanted, current.steps_percent)
    return int(percent), bound


def _settle_generation(measured: Measurements, current: Sizes, job_ms: int, trainer: Trainer) -> tuple[int, Bound]:
    initial_games = measured.settings.training.games_between
    target_games, bound = choices.choose_generation_games(measured, job_ms, trainer)
    games = _settle(current.games_between or initial_games, target_games)
    is_too_large = games > max(GROWTH_FACTOR * trainer.max_games, initial_games)
    return math.ceil(target_games) if is_too_large else games, bound


def _settle(current: int, target: float, shrink_factor: float = SHRINK_FACTOR) -> int:
    """Return the current value unless the target is far from it."""
    if current and current / shrink_factor <= target <= current * GROWTH_FACTOR:
        return current
    return math.ceil(min(target, MAX_COUNT))


def settle_usable_jobs(current: int, target: float, slots: float) -> int:
    """Return 0 if there is no limit. A change of two jobs applies if it decides whether training is the bottleneck."""
    if target == math.inf:
        return 0
    jobs = math.ceil(target)
    has_bottleneck_changed = (current < slots) != (jobs < slots) and abs(jobs - current) > 1
    is_trainer_waiting = current < slots and jobs - current > max(MAX_MISSING_JOBS, MAX_MISSING_SHARE * current)
    return _settle(0 if has_bottleneck_changed or is_trainer_waiting else current, target, GROWTH_FACTOR)

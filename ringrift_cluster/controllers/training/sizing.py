"""Adjusts the automatic sizes of each config to its machines, its programs and its age.

    job          long enough to hide the start-up: five times the start-up in a young config, twenty times later,
                 and less than that if machines are lost often
    generation   at least the games of one job per slot; later also long enough to hide the start-up of training and
                 of the matches that each generation needs, and the loading of the window. A training job takes all
                 games that are waiting.
    steps        fewer per game if the trainer cannot keep up, down to one sample per position
    depth        see `search_depth`
    lead         enough games to keep every slot whose games the trainer can use busy while the trainer runs

Measurements are noisy, so a size changes only if its target has moved far from the current value.
"""

from __future__ import annotations

import math

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import games_per_group
from ringrift_cluster.controllers.training import throughput
from ringrift_cluster.controllers.training.machine_losses import compute_least_wasteful_job_ms
from ringrift_cluster.controllers.training.machine_shares import compute_share_of_busiest_trainer, compute_usable_shares
from ringrift_cluster.controllers.training.search_depth import choose_depth, compute_min_search_job_ms
from ringrift_cluster.controllers.training.selfplay_fleet import SelfplayFleet, measure_selfplay_fleets
from ringrift_cluster.controllers.training.throughput import Trainer
from ringrift_cluster.scheduler.node_cache import get_node_cache
from statemachine.accounting.durations import (
    MAX_NODE_SLOWDOWN,
    estimate_duration,
    estimate_load_ms,
    get_selfplay_fixed_ms,
)
from statemachine.accounting.job_sizes import count_games_allowed_by_age
from statemachine.accounting.pause_limits import measure_use
from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands import Command
from statemachine.commands.configs import LimitKind, ResizeConfig
from statemachine.jobs.timings import estimate_training_start_ms
from statemachine.schema.branches import BranchStatus
from statemachine.settings.search_depth import read_config_depth
from statemachine.state import State
from statemachine.types import MAX_COUNT, Sizes

#: The duration of a self-play job as a multiple of its start-up, in a young and in a mature config.
MIN_JOB_TO_START_RATIO, MATURE_JOB_TO_START_RATIO = 5, 20
#: The same for a job of a match. Longer jobs would play many games after the verdict.
MATCH_JOB_TO_START_RATIO = 4
#: A young config's jobs are not shortened below this duration, and no job is lengthened beyond the other.
SHORT_JOB_MS, MAX_JOB_MS = 20_000, 1_800_000
#: A generation ends with a whole job, so a longer job would make it much larger than planned.
MIN_JOBS_PER_GENERATION = 2
#: Jobs are long enough that the whole fleet completes at most one in this time.
MIN_COMPLETION_INTERVAL_MS = 200
#: The share of a mature config's machine time for the start-up of training and of the required matches.
GENERATION_START_SHARE = 0.022
#: The share for loading the training window.
GENERATION_LOAD_SHARE = 0.04
#: The share of a young config's machine time for uploading the trainer's results, if the uploads are slow.
GENERATION_UPLOAD_SHARE = 0.05
#: Such uploads space out the models, so a young config gains little from jobs that are shorter than this many uploads.
JOB_TO_UPLOAD_RATIO = 2.5
#: A generation that filled the window would enlarge the window, and so could never hide the time for loading it.
MIN_GENERATIONS_PER_WINDOW = 2
#: Hiding the start-up does not lengthen a generation beyond this time, on the config's share of the machines.
MAX_GENERATION_MS = 7_200_000
#: A branch, or a member of a population, has time for at least this many generations.
MIN_GENERATIONS_PER_BUDGET = 20
#: Running jobs exceed a limit, so jobs are short once this part of the limit has been used.
SHORT_JOBS_FROM_USE = 0.8
#: A size grows if its target is larger by the first factor, and shrinks if the target is smaller by the second.
GROWTH_FACTOR, SHRINK_FACTOR = 1.2, 1.6
#: The steps shrink sooner, because a trainer with a tenth too many steps cannot keep up.
STEPS_SHRINK_FACTOR = 1.05
#: A limit on self-play that lacks more jobs grows at once, because the trainer would wait beside idle machines.
MAX_MISSING_JOBS = 2
#: A large limit must also lack this share of its jobs, or it would follow each peak of the noise.
MAX_MISSING_SHARE = 0.1
#: The lead exceeds the games in flight by this factor, so that a finished job has a queued successor.
LEAD_MARGIN = 1.3
#: Self-play continues for this many durations of training, because training also waits for a node and for its files.
TRAINING_MARGIN = 3


def resize_configs(state: State) -> list[Command]:
    """Adjust the jobs, the generations and the lead of self-play to the measured speeds of the current machines."""
    configs = {key: config for key, config in state.configs().items() if config.enabled}
    fleets = measure_selfplay_fleets(state)
    shares = compute_usable_shares(state, configs, fleets)
    commands: list[Command] = []
    for key in configs:
        if key not in fleets:
            commands += _widen_first_round(state, key, shares[key])
    for key, fleet in fleets.items():
        if key not in configs or state.find_owner_of_sizes(key) != key:
            continue
        current = state.sizes[key].sizes if key in state.sizes else Sizes()
        share = compute_share_of_busiest_trainer(state, key, fleet, shares)
        depth = choose_depth(state, key, fleet, share)
        if depth == current.simulations:
            sizes = replace(_choose_sizes(state, key, current, fleet, share), simulations=depth)
        else:
            sizes = _change_depth(state, key, current, depth)
        if sizes != current:
            commands.append(ResizeConfig(key, sizes))
    return commands


def _widen_first_round(state: State, key: str, share: float) -> list[Command]:
    """Let every slot of a config's share play before the first job has been measured."""
    config, totals = state.configs()[key], state.totals.get(key)
    training = config.training
    if (totals and totals.played_game_count) or state.find_owner_of_sizes(key) != key:
        return []
    if not training.is_automatic("ahead_games") or training.steps_per_thousand_games:
        return []
    nodes = get_node_cache(state)
    nodes.refresh(state)
    slots = nodes.count_selfplay_job_capacity(state, state.resource_needs(config.selfplay.stage))
    games = min(math.ceil(share * slots) * config.selfplay.games_per_job, MAX_COUNT)
    if games <= config.selfplay.ahead_games:
        return []
    current = state.sizes[key].sizes if key in state.sizes else Sizes()
    return [ResizeConfig(key, replace(current, lead_games=games - training.games_between))]


def _change_depth(state: State, key: str, current: Sizes, depth: int) -> Sizes:
    """The other sizes follow in the next round. Until then, the autoscaler must not see the jobs of a deeper search."""
    own_depth = max(read_config_depth(state.stored_configs[key]), 1)
    ratio = min((depth or own_depth) / (current.simulations or own_depth), 1)
    return replace(current, simulations=depth, usable_jobs=math.ceil(current.usable_jobs * ratio))


def _choose_sizes(state: State, key: str, current: Sizes, fleet: SelfplayFleet, share: float) -> Sizes:
    config = state.stored_configs[key]
    young_games = max(count_games_allowed_by_age(state, key), _count_games_to_hide_upload(state, key, fleet))
    growth_games = min(young_games, _count_games_allowed_by_budgets(state, key, fleet))
    busy_part = min(share, (current.usable_jobs or fleet.slots) / fleet.slots)
    job_games = growth_games / max(busy_part * fleet.slots, MIN_JOBS_PER_GENERATION)
    job_ms = _choose_job_ms(state, key, current, fleet, job_games)
    fleet_rate = fleet.estimate_games_per_ms(job_ms)
    training_slots = throughput.count_slots_taken_by_training(state, config, fleet)
    # While the trainer runs, the config has fewer machines for self-play.
    slot_rate = fleet.estimate_games_per_slot_ms(job_ms, training_slots)
    rate_beside_training = slot_rate * max(share * fleet.slots - training_slots, 0)
    steps_percent = _choose_steps_percent(state, key, current, rate_beside_training)
    if steps_percent > current.steps_percent and _has_search_backlog(state, key, fleet, job_ms, steps_percent):
        steps_percent = current.steps_percent
    trainer = throughput.measure_trainer(state, key, config, state.totals[key], steps_percent)

    if trainer is None and config.training.steps_per_thousand_games:
        # A large fleet would otherwise give the first training job hours of steps for games of an untrained model.
        return Sizes(job_ms=job_ms)

    usable_jobs = math.inf
    if trainer is not None and trainer.is_limit_known:
        # Self-play that takes turns with training on the same machines needs all of them during its turn.
        usable_jobs = fleet.count_slots_for_rate(trainer.max_games_per_ms, job_ms, training_slots, share)
    usable_part = min(usable_jobs / fleet.slots, 1)
    games_in_flight = fleet.count_games_in_flight(job_ms)
    games_between = initial_games = config.training.games_between
    lead_games = games_in_flight * (usable_part + 1 / fleet.slots)
    if trainer is None:
        # The first training job is assumed to take as long as a self-play job.
        lead_games += TRAINING_MARGIN * games_in_flight * max(share - training_slots / fleet.slots, 0)
    else:
        games = _count_games_to_hide_overhead(state, key, trainer, fleet, job_ms)
        games = min(games, growth_games, fleet_rate * share * MAX_GENERATION_MS)
        games = min(max(games, games_in_flight * min(share, usable_part)), trainer.max_games)
        games_between = _settle(current.games_between or initial_games, max(games, initial_games))
        if games_between > max(GROWTH_FACTOR * trainer.max_games, initial_games):
            games_between = math.ceil(max(games, initial_games))
        backlog_games = min(state.totals[key].untrained_game_count, current.games_between + current.lead_games)
        training_ms = TRAINING_MARGIN * trainer.estimate_duration_ms(games_between)
        if _has_training_node_left(state, key):
            # The next job takes the games of the departed machines, and its node may be much slower.
            training_ms = MAX_NODE_SLOWDOWN * trainer.estimate_duration_ms(max(games_between, backlog_games))
        # The generations of a trainer that barely keeps up are much larger than `games_between`.
        games_during_training = max(fleet_rate * training_ms, trainer.count_games_to_keep_up(rate_beside_training))
        games_during_training = min(games_during_training, trainer.largest_generation)
        lead_games += max(games_during_training - games_between, 0)
        if usable_part == 1:
            # After machines have left or the search has deepened, the earlier games must not stop the machines.
            lead_games = max(lead_games, (min(backlog_games, trainer.max_games) - games_between) / LEAD_MARGIN)
    return Sizes(
        job_ms=job_ms,
        games_between=games_between,
        lead_games=_settle(current.lead_games, max(LEAD_MARGIN * lead_games, initial_games)),
        steps_percent=steps_percent,
        groups_per_job=_choose_groups_per_job(state, key, current),
        usable_jobs=settle_usable_jobs(current.usable_jobs, usable_jobs + 1, share * fleet.slots),
        takes_turns=fleet.gpus > 0 and training_slots >= fleet.slots,
    )


def _has_search_backlog(state: State, key: str, fleet: SelfplayFleet, job_ms: int, steps_percent: int) -> bool:
    """Return whether too many games wait for these steps. After a search has deepened, they could take hours."""
    config, totals = state.stored_configs[key], state.totals[key]
    trainer = throughput.measure_trainer(state, key, config, totals, steps_percent)
    if (
        trainer is None
        or not state.timings[key].simulations
        or not config.training.is_automatic("steps_per_thousand_games")
    ):
        return False
    generation = max(trainer.largest_generation, fleet.count_games_in_flight(job_ms), config.training.games_between)
    # Usually one generation is being trained while the next is being played.
    return totals.untrained_game_count > 2 * generation


def _has_training_node_left(state: State, key: str) -> bool:
    """Return whether the trainer was measured on a node that gets no further job."""
    name = state.timings[key].training_node
    if not name:
        return False
    node = state.peers.get(name)
    return node is None or node.draining or not is_node_reliable(node)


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


def _choose_job_ms(state: State, key: str, current: Sizes, fleet: SelfplayFleet, max_games: float) -> int:
    """Return the duration of a job, or 0 for the config's own number of games. Its age allows `max_games`."""
    config = state.stored_configs[key]
    selfplay = config.selfplay
    if not config.training.is_automatic("games_per_job"):
        return selfplay.job_ms
    initial_ms = selfplay.job_ms or int(fleet.count_games_in_flight(0) / fleet.estimate_games_per_ms(0))
    short_ms = max(
        min(initial_ms, SHORT_JOB_MS), MIN_JOB_TO_START_RATIO * fleet.start_ms, fleet.slots * MIN_COMPLETION_INTERVAL_MS
    )
    mature_ms = short_ms if _is_near_limit(state, key) else max(initial_ms, MATURE_JOB_TO_START_RATIO * fleet.start_ms)
    young_ms = fleet.slots * max_games / fleet.estimate_games_per_ms(int(mature_ms))
    if _count_games_allowed_by_budgets(state, key, fleet) == math.inf:
        young_ms = max(young_ms, JOB_TO_UPLOAD_RATIO * throughput.measure_slow_upload_ms(state, key))
    timeout_ms = selfplay.stage.timeout_ms or state.timing.job_timeout_ms("selfplay")
    max_ms = max(min(MAX_JOB_MS, timeout_ms / 2), initial_ms)
    search_ms = 0 if _is_near_limit(state, key) else compute_min_search_job_ms(state, key, fleet)
    efficient_ms = max(min(young_ms, mature_ms), search_ms)
    wanted_ms = min(efficient_ms, compute_least_wasteful_job_ms(state, fleet.start_ms))
    job_ms = _settle(current.job_ms or initial_ms, min(max(wanted_ms, short_ms), max_ms))
    is_unchanged = not current.job_ms and job_ms == initial_ms
    return selfplay.job_ms if is_unchanged else job_ms


def _is_near_limit(state: State, key: str) -> bool:
    control = state.config_controls.get(state.index.root_config(key))
    return control is not None and any(
        measure_use(state, control, limit, state.now_ms) >= SHORT_JOBS_FROM_USE * limit.amount
        for limit in control.limits
        if limit.kind is not LimitKind.GENERATIONS
    )


def _count_games_allowed_by_budgets(state: State, key: str, fleet: SelfplayFleet) -> float:
    """Return the largest generation with which the running branches of a config's family train often enough."""
    root = state.index.root_config(key)
    branches = [row for row in state.index.branches.get(root, {}).values() if row.status is BranchStatus.RUNNING]
    budgets_ms = [branch.spec.machine_ms for branch in branches if branch.spec.machine_ms and not branch.growth]
    populations = filter(None, (state.populations.get(f"{root}.{branch.spec.group}") for branch in branches))
    budgets_ms += [population.spec.machine_ms // len(population.spec.members) for population in populations]
    if not budgets_ms:
        return math.inf
    games_per_machine_ms = fleet.estimate_games_per_machine_ms(state.configs()[key].selfplay.job_ms)
    return min(budgets_ms) / MIN_GENERATIONS_PER_BUDGET * games_per_machine_ms


def _count_games_to_hide_upload(state: State, key: str, fleet: SelfplayFleet) -> float:
    """Return the generation that even a young config needs, because its trainer's machine idles during an upload."""
    games_per_ms = fleet.estimate_games_per_machine_ms(state.configs()[key].selfplay.job_ms)
    return throughput.measure_slow_upload_ms(state, key) / GENERATION_UPLOAD_SHARE * games_per_ms


def _count_games_to_hide_overhead(state: State, key: str, trainer: Trainer, fleet: SelfplayFleet, job_ms: int) -> float:
    """Return the size of a generation that loses only a small share of its games to start-ups and to loading."""
    config, timings = state.stored_configs[key], state.timings[key]
    generations = timings.training_time.count_milli / 1_000
    if timings.training is None or not generations:
        return 0
    needs = state.resource_needs(config.training.stage)
    lost_games_per_ms = fleet.estimate_games_per_training_ms(job_ms) * max(needs.gpus, 1) * needs.nodes
    stage_count = len(config.steps) + 1 + len(config.after_training)
    start_games = estimate_training_start_ms(timings, stage_count) * lost_games_per_ms
    start_games += timings.required_match_time.start_ms / generations * fleet.estimate_games_per_machine_ms(job_ms)
    load_games = estimate_load_ms(timings.training) * lost_games_per_ms
    games_to_hide_loading = min(load_games / GENERATION_LOAD_SHARE, trainer.window_games / MIN_GENERATIONS_PER_WINDOW)
    return max(start_games / GENERATION_START_SHARE, games_to_hide_loading)


def _choose_steps_percent(state: State, key: str, current: Sizes, games_per_ms: float) -> int:
    """Return the most optimizer steps per game with which the trainer keeps up with self-play."""
    config, totals = state.stored_configs[key], state.totals[key]
    trainer = throughput.measure_trainer(state, key, config, totals, 100)
    if trainer is None or trainer.min_games or not games_per_ms:
        return 100
    start_share = max(1 - throughput.MAX_TRAINING_WORK_SHARE, games_per_ms * trainer.start_ms / trainer.max_games)
    percent = max(100 * (1 - start_share) / (games_per_ms * trainer.game_ms), 1)
    settled_percent = _settle(current.steps_percent, percent, STEPS_SHRINK_FACTOR)
    return min(max(settled_percent, throughput.compute_min_steps_percent(state, config, totals)), 100)


def _choose_groups_per_job(state: State, key: str, current: Sizes) -> int:
    """Return the size of a match job that hides its start-up, while two jobs still fit into one gating match."""
    config, timings = state.stored_configs[key], state.timings[key]
    if timings.matches is None or not state.totals[key].promotions:
        return 0
    estimate = estimate_duration(timings.matches, get_selfplay_fixed_ms(timings))
    games = min(estimate.estimate_size(MATCH_JOB_TO_START_RATIO * estimate.start_ms), config.gate.cap_games // 2)
    initial_groups = config.gate.groups_per_job
    return _settle(current.groups_per_job or initial_groups, max(games // games_per_group(config), initial_groups))

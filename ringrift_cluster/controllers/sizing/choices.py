"""One pure function per size. Each lists its bounds in order, so that a later bound overrides an earlier one."""

from __future__ import annotations

import math

from ringrift_cluster.controllers.sizing.bounds import Bound, Choice
from ringrift_cluster.controllers.sizing.measurements import Measurements
from ringrift_cluster.controllers.sizing.trainer import MAX_TRAINING_WORK_SHARE, Trainer
from statemachine.accounting.durations import MAX_NODE_SLOWDOWN

#: The duration of a self-play job as a multiple of its start-up, in a young and in a mature config.
MIN_JOB_TO_START_RATIO, MATURE_JOB_TO_START_RATIO = 5, 20
#: The same for a job of a match. Longer jobs would play many games after the verdict.
MATCH_JOB_TO_START_RATIO = 4
#: A young config's jobs are not shortened below this duration, and no job is lengthened beyond the other.
SHORT_JOB_MS, MAX_JOB_MS = 20_000, 1_800_000
#: Jobs are long enough that the whole fleet completes at most one in this time.
MIN_COMPLETION_INTERVAL_MS = 200
#: A search process evaluates the positions of all its games together. With fewer games, each position costs much more.
MIN_GAMES_PER_CORE = 16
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
#: The lead exceeds the games in flight by this factor, so that a finished job has a queued successor.
LEAD_MARGIN = 1.3
#: Self-play continues for this many durations of training, because training also waits for a node and for its files.
TRAINING_MARGIN = 3


def choose_job_ms(measured: Measurements) -> Choice:
    """Return the duration of a self-play job."""
    fleet, initial_ms = measured.fleet, estimate_initial_job_ms(measured)
    shortest = (
        Choice(min(initial_ms, SHORT_JOB_MS), Bound.SHORTEST_JOB)
        .at_least(MIN_JOB_TO_START_RATIO * fleet.start_ms, Bound.SHORTEST_JOB)
        .at_least(fleet.slots * MIN_COMPLETION_INTERVAL_MS, Bound.COMPLETION_RATE)
    )
    longest = (
        Choice(MAX_JOB_MS, Bound.LONGEST_JOB)
        .at_most(measured.selfplay_timeout_ms / 2, Bound.TIMEOUT)
        .at_least(initial_ms, Bound.INITIAL)
    )
    mature = Choice(MATURE_JOB_TO_START_RATIO * fleet.start_ms, Bound.START_UP).at_least(initial_ms, Bound.INITIAL)
    generation = _choose_largest_generation(measured)
    job_games = generation.value / max(measured.share * fleet.slots, 1)
    young_ms = fleet.slots * job_games / fleet.estimate_games_per_ms(int(mature.value))
    search_games = min(MIN_GAMES_PER_CORE * measured.deep_search_cores, measured.settings.selfplay.games_per_job)
    # This is Young's formula for the interval between checkpoints, with a job's start-up as the cost of a checkpoint.
    least_wasteful_ms = fleet.start_ms + math.sqrt(2 * max(fleet.start_ms, 1) * measured.run_ms_per_loss)
    return (
        Choice(young_ms, generation.bound)
        .at_least(JOB_TO_UPLOAD_RATIO * measured.upload_ms if measured.budget_ms == math.inf else 0, Bound.UPLOAD)
        .at_most(*mature)
        .at_least(fleet.estimate_job_ms(search_games) if search_games else 0, Bound.SEARCH_BATCH)
        .at_most(least_wasteful_ms, Bound.LOSSES)
        .at_least(*shortest)
        .at_most(shortest.value if measured.limit_use >= SHORT_JOBS_FROM_USE else math.inf, Bound.PAUSE_LIMIT)
        .at_most(*longest)
    )


def estimate_initial_job_ms(measured: Measurements) -> int:
    """Return the duration of a job with the config's own settings."""
    fleet = measured.fleet
    return measured.settings.selfplay.job_ms or int(fleet.count_games_in_flight(0) / fleet.estimate_games_per_ms(0))


def _choose_largest_generation(measured: Measurements) -> Choice:
    """Return the generation with which a young config, or a branch with a budget, still trains often enough."""
    games_per_ms = measured.fleet.estimate_games_per_machine_ms(measured.job_ms)
    return (
        Choice(measured.age_games, Bound.AGE)
        # The trainer's machine idles during an upload.
        .at_least(measured.upload_ms / GENERATION_UPLOAD_SHARE * games_per_ms, Bound.UPLOAD)
        .at_most(measured.budget_ms / MIN_GENERATIONS_PER_BUDGET * games_per_ms, Bound.BUDGET)
    )


def choose_steps_percent(measured: Measurements, job_ms: int) -> Choice:
    """Return the most optimizer steps per game with which the trainer keeps up, before `limit_steps_percent`."""
    trainer, games_per_ms = measured.trainer, _estimate_rate_beside_training(measured, job_ms)
    if trainer is None or trainer.min_games or not games_per_ms:
        return Choice(math.inf, Bound.INITIAL)
    # A trainer that can read only small generations spends more of its time on starting.
    start_share = max(1 - MAX_TRAINING_WORK_SHARE, games_per_ms * trainer.start_ms / trainer.max_games)
    return Choice(max(100 * (1 - start_share) / (games_per_ms * trainer.game_ms), 1), Bound.TRAINER_SPEED)


def limit_steps_percent(measured: Measurements, job_ms: int, wanted: Choice, current_percent: int) -> Choice:
    """Apply the bounds on the steps that hold exactly, without hysteresis."""
    fewest_percent = measured.trainer.min_steps_percent if measured.trainer else 0
    steps = wanted.at_least(fewest_percent, Bound.ONE_SAMPLE).at_most(100, Bound.INITIAL)
    has_backlog = _has_search_backlog(measured, job_ms, int(steps.value))
    return steps.at_most(current_percent if has_backlog else math.inf, Bound.BACKLOG)


def _has_search_backlog(measured: Measurements, job_ms: int, steps_percent: int) -> bool:
    """Return whether too many games wait for these steps. After a search has deepened, they could take hours."""
    training = measured.settings.training
    if measured.trainer is None or not measured.has_search or not training.is_automatic("steps_per_thousand_games"):
        return False
    largest_generation = measured.trainer.apply_steps(steps_percent).largest_generation
    generation = max(largest_generation, measured.fleet.count_games_in_flight(job_ms), training.games_between)
    # Usually one generation is being trained while the next is being played.
    return measured.untrained_games > 2 * generation


def _estimate_rate_beside_training(measured: Measurements, job_ms: int) -> float:
    """Return the games per millisecond on the machines that the config has left while its trainer runs."""
    slot_rate = measured.fleet.estimate_games_per_slot_ms(job_ms, measured.training_slots)
    return slot_rate * max(measured.share * measured.fleet.slots - measured.training_slots, 0)


def count_usable_jobs(measured: Measurements, job_ms: int, trainer: Trainer | None) -> float:
    """Return the slots for training and for the self-play whose games it can read, or infinity if that is unknown."""
    if trainer is None or not trainer.is_limit_known:
        return math.inf
    # Self-play that takes turns with training on the same machines needs all of them during its turn.
    return measured.fleet.count_slots_for_rate(
        trainer.max_games_per_ms, job_ms, measured.training_slots, measured.share
    )


def choose_generation_games(measured: Measurements, job_ms: int, trainer: Trainer) -> Choice:
    """Return the number of new games that start a training job."""
    fleet, overhead = measured.fleet, measured.overhead
    lost_games_per_ms = fleet.estimate_games_per_training_ms(job_ms) * overhead.training_machines
    start_games = overhead.training_start_ms * lost_games_per_ms
    start_games += overhead.match_start_ms * fleet.estimate_games_per_machine_ms(job_ms)
    busy_part = min(measured.share, count_usable_jobs(measured, job_ms, trainer) / fleet.slots, 1)
    return (
        Choice(overhead.load_ms * lost_games_per_ms / GENERATION_LOAD_SHARE, Bound.LOADING)
        .at_most(trainer.window_games / MIN_GENERATIONS_PER_WINDOW, Bound.HALF_WINDOW)
        .at_least(start_games / GENERATION_START_SHARE, Bound.START_UP)
        .at_most(*_choose_largest_generation(measured))
        .at_most(fleet.estimate_games_per_ms(job_ms) * measured.share * MAX_GENERATION_MS, Bound.LONGEST_GENERATION)
        .at_least(fleet.count_games_in_flight(job_ms) * busy_part, Bound.BUSY_SLOTS)
        .at_most(trainer.max_games, Bound.TRAINER_LIMIT)
        .at_least(measured.settings.training.games_between, Bound.INITIAL)
    )


def choose_first_lead_games(measured: Measurements, job_ms: int) -> Choice:
    """Return the lead until training has been measured. Its job is assumed to take as long as a self-play job."""
    fleet = measured.fleet
    jobs_per_slot = 1 + TRAINING_MARGIN * max(measured.share - measured.training_slots / fleet.slots, 0)
    return Choice(LEAD_MARGIN * jobs_per_slot * fleet.count_games_in_flight(job_ms), Bound.FIRST_TRAINING)


def choose_lead_games(
    measured: Measurements, job_ms: int, trainer: Trainer, generation_games: int, current_ahead_games: int
) -> Choice:
    """Return the games beyond one generation that keep every usable slot busy while the trainer runs."""
    fleet = measured.fleet
    fleet_rate = fleet.estimate_games_per_ms(job_ms)
    usable_part = min(count_usable_jobs(measured, job_ms, trainer) / fleet.slots, 1)
    backlog_games = min(measured.untrained_games, current_ahead_games)
    # The next job takes the games of the departed machines, and its node may be much slower.
    moved_training_ms = MAX_NODE_SLOWDOWN * trainer.estimate_duration_ms(max(generation_games, backlog_games))
    waiting = (
        Choice(fleet_rate * TRAINING_MARGIN * trainer.estimate_duration_ms(generation_games), Bound.TRAINING_TIME)
        .at_least(fleet_rate * moved_training_ms if measured.has_training_node_left else 0, Bound.NEW_TRAINING_NODE)
        .at_most(trainer.largest_generation, Bound.TRAINER_LIMIT)
        .at_least(generation_games, Bound.BUSY_SLOTS)
    )
    running_games = fleet.count_games_in_flight(job_ms) * usable_part
    # After machines have left or the search has deepened, the earlier games must not stop the machines.
    earlier_games = min(backlog_games, trainer.max_games) - generation_games if usable_part == 1 else 0
    lead_games = LEAD_MARGIN * (running_games + waiting.value - generation_games)
    return Choice(lead_games, waiting.bound).at_least(earlier_games, Bound.BACKLOG)


def choose_match_groups(measured: Measurements) -> Choice:
    """Return the size of a match job that hides its start-up, while two jobs still fit into one gating test."""
    match, gate = measured.match, measured.settings.gate
    if match is None:
        return Choice(0, Bound.INITIAL)
    games = match.estimate_size(MATCH_JOB_TO_START_RATIO * match.start_ms)
    return (
        Choice(games // measured.games_per_group, Bound.START_UP)
        .at_most(gate.cap_games // 2 // measured.games_per_group, Bound.HALF_TEST)
        .at_least(gate.groups_per_job, Bound.INITIAL)
    )

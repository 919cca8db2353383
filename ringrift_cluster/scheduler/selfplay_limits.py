"""Determines how much self-play a config can use. The self-play controller and the autoscaler share these limits."""

from __future__ import annotations

import math
from statistics import mean

from ringrift_cluster.scheduler.selfplay_failures import find_selfplay_failures
from statemachine import generated_ids
from statemachine.accounting.job_sizes import count_regular_job_games, estimate_selfplay_duration
from statemachine.accounting.pause_limits import has_trained_last_generation
from statemachine.evaluation.elo import describe_if_target_elo_reached
from statemachine.schema.figures import Totals
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.work.window import select_training_window, totals_with_shared_games


def compute_mean_games_per_job(state: State) -> dict[str, float]:
    """Return the mean number of games per running self-play job, for configs whose jobs are sized by node speed."""
    games: dict[str, list[int]] = {}
    for names in state.index.live_jobs.values():
        for name in names:
            job = state.jobs[name]
            if job.games:
                games.setdefault(job.config, []).append(job.games)
    mean_games = {key: sum(counts) / len(counts) for key, counts in games.items()}
    return mean_games | _estimate_games_of_next_jobs(state)


def _estimate_games_of_next_jobs(state: State) -> dict[str, float]:
    """Return the size of each config's next job. Running jobs can be probes, or have an earlier size."""
    games: dict[str, float] = {}
    for key, config in state.configs().items():
        if config.training.is_independent and (row := state.timings.get(key)) and row.selfplay:
            estimates = filter(None, (estimate_selfplay_duration(state, key, device) for device in row.selfplay))
            games[key] = mean(count_regular_job_games(state, key, entry, config.selfplay.job_ms) for entry in estimates)
    return games


def compute_selfplay_job_limit(state: State, key: str, config: GameConfig, games_per_job: float) -> float:
    """Return the maximum number of unfinished self-play items before training must consume the games already played.

    The limit is at most 1 while all self-play jobs fail, and 0 once the config has reached its target rating or
    has trained its last generation.
    """
    if has_trained_last_generation(state, key):
        return 0
    failing = find_selfplay_failures(state, key)
    if failing is not None:
        return int(state.now_ms >= failing.retry_at_ms)
    if describe_if_target_elo_reached(state, key):
        return 0
    if not config.selfplay.ahead_games:
        return math.inf
    waiting_games = count_games_waiting_for_training(state, key, config)
    if not select_training_window(state, key, 1, only_available=True):
        # If all game files are lost, training never consumes these games, and they would block self-play indefinitely.
        waiting_games = 0
    limit = max(math.ceil((config.selfplay.ahead_games - waiting_games) / games_per_job), 0)
    return min(limit, get_usable_job_count(state, key, config) or limit)


def get_usable_job_count(state: State, key: str, config: GameConfig) -> int:
    """Return the number of concurrent self-play jobs whose games training can use, or 0 if no such limit applies."""
    row = state.sizes.get(state.find_owner_of_sizes(key))
    return row.sizes.usable_jobs if row is not None and config.training.is_automatic("ahead_games") else 0


def count_games_waiting_for_training(state: State, key: str, config: GameConfig) -> int:
    """Return the number of games that count towards `ahead_games`."""
    totals = totals_with_shared_games(state, key) or Totals(key)
    unique = generated_ids.build_unique_name(generated_ids.TRAINING, key)
    training = state.work.get(state.index.unique.get(unique, ""))
    games_seen = training.spec.params.get("games_seen", "") if training is not None else ""
    if config.training.is_automatic("ahead_games") and games_seen.isdecimal():
        # If the games of the running job counted too, large and small generations would alternate.
        return min(max(totals.games - int(games_seen[:18]), 0), totals.untrained_game_count)
    return totals.untrained_game_count


def fills_cluster(state: State, key: str) -> bool:
    """Return whether a config gets as many self-play items as the cluster can run, instead of `stock` items."""
    config = state.stored_configs[key]
    fills_budget = state.autoscaling.enabled and state.autoscaling.fill_budget
    uses_gpus = state.resource_needs(config.selfplay.stage).gpus > 0
    return fills_budget or uses_gpus or config.selfplay.job_ms > 0 or config.training.is_automatic("stock")

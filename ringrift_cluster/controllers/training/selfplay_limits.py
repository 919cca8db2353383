"""Determines how much self-play a config can use. The self-play controller and the autoscaler share these limits."""

from __future__ import annotations

import math

from ringrift_cluster.controllers.config_advice import describe_config_change, is_set_by_branch
from ringrift_cluster.controllers.obstacles import NO_FIRST_MODEL, find_disabled_controller, find_generation_limit
from ringrift_cluster.controllers.training.failed_generations import find_training_failure, is_export_failing
from ringrift_cluster.scheduler.selfplay_failures import MAX_REASON, find_selfplay_failures
from ringrift_cluster.scheduler.surplus import get_usable_job_count
from statemachine import generated_ids, queries
from statemachine.accounting.program_limits import get_program_limits
from statemachine.conditions import Condition, Wait
from statemachine.evaluation.elo import describe_if_target_elo_reached
from statemachine.schema.figures import Totals
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.work.window import select_training_window, totals_with_shared_games


def compute_selfplay_job_limit(state: State, key: str, config: GameConfig, games_per_job: float) -> float | Condition:
    """Return the maximum number of unfinished self-play items, or the reason why a config may have none."""
    if not queries.champion_digest(state, key):
        return NO_FIRST_MODEL
    if obstacle := find_generation_limit(state, key) or find_disabled_controller(state, "population"):
        return obstacle
    if not config.selfplay.stock:
        accepts_auto = config.training.is_independent and not is_set_by_branch(state, key, "selfplay.stock")
        remedy = describe_config_change(state, key, "selfplay.stock", "auto" if accepts_auto else "2")
        return Condition(Wait.PERSON, "selfplay.stock is set to 0", f"to play games, {remedy}")
    if target_message := describe_if_target_elo_reached(state, key):
        return Condition(Wait.NOTHING, target_message)
    if failing := find_selfplay_failures(state, key):
        if state.now_ms >= failing.retry_at_ms:
            return 1
        remedy = f"to retry now, run `ringrift-node jobs retry {failing.work}`"
        cause = failing.describe_throttling(state.now_ms)
        return Condition(Wait.RETRY, cause, remedy, failing.reason[:MAX_REASON], work=failing.work)
    ahead_games = config.selfplay.ahead_games
    if not ahead_games:
        return math.inf
    waiting_games = count_games_waiting_for_training(state, key, config)
    fresh_games = get_program_limits(state, key).fresh_games_until - (state.totals.get(key) or Totals(key)).games
    if fresh_games > 0:
        return math.ceil(fresh_games / games_per_job)
    if not select_training_window(state, key, 1, only_available=True):
        # If all game files are lost, training never consumes these games, and they would block self-play indefinitely.
        waiting_games = 0
    elif failure := find_training_failure(state, key, config):
        # The next attempt needs one generation, and further games might never be read.
        waiting_games = (totals_with_shared_games(state, key) or Totals(key)).untrained_game_count
        if config.training.is_automatic("ahead_games"):
            ahead_games = config.training.games_between
        if waiting_games >= ahead_games or is_export_failing(state, key):
            cause = f"self-play waits for training, because {failure.cause}"
            return Condition(Wait.STAGE, cause, subject="training")
    if waiting_games >= ahead_games:
        cause = f"self-play waits for the next training job (new games: {waiting_games}, ahead_games: {ahead_games})"
        change = describe_config_change(state, key, "selfplay.ahead_games", str(2 * waiting_games))
        remedy = "" if config.training.is_automatic("ahead_games") else f"to raise the limit, {change}"
        return Condition(Wait.STAGE, cause, remedy, subject="training")
    limit = math.ceil((ahead_games - waiting_games) / games_per_job)
    return min(limit, get_usable_job_count(state, key, config) or limit)


def count_games_waiting_for_training(state: State, key: str, config: GameConfig) -> int:
    """Return the number of games that count towards `ahead_games`."""
    totals = totals_with_shared_games(state, key) or Totals(key)
    unique = generated_ids.build_unique_name(generated_ids.TRAINING, key)
    training = state.work.get(state.index.unique.get(unique, ""))
    games_seen = training.spec.params.get("games_seen", "") if training is not None else ""
    if config.training.is_automatic("ahead_games") and games_seen.isdecimal():
        # If the games of the running job counted too, large and small generations would alternate.
        newer_games = min(max(totals.games - int(games_seen[:18]), 0), totals.untrained_game_count)
        # Only one generation is exempt, because each item that replaces an unsuccessful item takes all waiting games.
        return max(newer_games, totals.untrained_game_count - config.selfplay.ahead_games)
    return totals.untrained_game_count


def fills_cluster(state: State, key: str) -> bool:
    """Return whether a config gets as many self-play items as the cluster can run, instead of `stock` items."""
    config = state.stored_configs[key]
    fills_budget = state.autoscaling.enabled and state.autoscaling.fill_budget
    uses_gpus = state.resource_needs(config.selfplay.stage).gpus > 0
    return fills_budget or uses_gpus or config.selfplay.job_ms > 0 or config.training.is_automatic("stock")

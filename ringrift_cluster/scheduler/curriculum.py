"""Estimates the Elo that each game config gains per GPU-hour, from its recent models and the run time of its jobs."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from functools import lru_cache
from itertools import islice

from msgspec import Struct

from statemachine.accounting.speeds import HOUR_MS
from statemachine.champions.periods import iter_line_of_champions
from statemachine.evaluation.elo import collect_promotion_match_results, compute_rankings
from statemachine.models.registry import find_gauntlet_that_promoted_model
from statemachine.models.rejections import was_skipped
from statemachine.schema.matches import PairStanding, pair_key
from statemachine.schema.models import Model, ModelStatus
from statemachine.state import State
from statemachine.tallies import ConfigResults
from statemachine.types import MatchResult

#: Maximum and minimum number of recently evaluated models that an estimate is based on.
MAX_MODELS = 10
MIN_MODELS = 3


class LearningProgress(Struct, frozen=True):
    """The Elo gained by a config's recent models, and the GPU time spent. Rejected and undone models gain nothing."""

    elo: float = 0.0
    gpu_hours: float = 0.0
    elo_per_gpu_hour: float = 0.0
    #: The standard error of `elo_per_gpu_hour`, or 0 if there is not enough data.
    error: float = 0.0


@lru_cache(4096)
def estimate_elo_gain(standing: PairStanding, player: str, promotion: MatchResult | None = None) -> tuple[float, float]:
    """Return a player's Elo advantage in the games of a pair, and its standard error."""
    promoting = {pair_key(standing.config, standing.a, standing.b): promotion} if promotion else {}
    opponent = standing.b if player == standing.a else standing.a
    rankings = compute_rankings(ConfigResults("", (standing,), {}, promoting), {opponent: 0.0})
    return next((row.elo, row.stderr) for row in rankings if row.participant == player)


def estimate_learning_progress(state: State, config: str) -> LearningProgress:
    """Return the Elo that a config's recent models gained per GPU-hour, counting the time of all of its jobs."""
    # Fetch one extra model, whose game count marks the start of the measured period.
    latest_models = _list_latest_evaluated_models(state, config, MAX_MODELS + 1)
    measured_models = latest_models[:-1]
    usage_records = state.index.usage.get(config, {}).values()
    recorded_games = sum(record.games for record in usage_records if record.work_type == "selfplay")
    totals = state.totals.get(config)
    if len(measured_models) < MIN_MODELS or not recorded_games or totals is None:
        return LearningProgress()

    games_in_period = totals.games - latest_models[-1].games_seen
    recorded_ms = sum(record.total_ms for record in usage_records)
    hours = games_in_period * recorded_ms / recorded_games / HOUR_MS
    if hours <= 0:
        return LearningProgress()

    line_of_champions = list(islice(iter_line_of_champions(state, config), 2 * MAX_MODELS))
    estimates = [_estimate_gain_of_model(state, config, model, line_of_champions) for model in measured_models]
    known_estimates = [estimate for estimate in estimates if estimate is not None]
    if len(known_estimates) < MIN_MODELS:
        return LearningProgress()
    mean_gain = sum(gain for gain, _ in known_estimates) / len(known_estimates)
    variance = sum(error**2 + (gain - mean_gain) ** 2 for gain, error in known_estimates)
    total_gain = mean_gain * len(estimates)
    total_error = math.sqrt(variance) * len(estimates) / len(known_estimates)
    return LearningProgress(total_gain, hours, total_gain / hours, total_error / hours)


def _estimate_gain_of_model(
    state: State, key: str, model: Model, line_of_champions: Sequence[str]
) -> tuple[float, float] | None:
    """Return a model's gain over the champion that it replaced and the standard error, or None if that is unknown."""
    is_undone = model.digest not in line_of_champions
    if is_undone:
        return 0.0, 0.0
    gauntlet = find_gauntlet_that_promoted_model(state, model)
    config = state.config(key)
    if gauntlet is not None:
        opponent = gauntlet.spec.opponent
    elif config is not None and model.digest in line_of_champions[:-1]:
        predecessor = line_of_champions[line_of_champions.index(model.digest) + 1]
        opponent = f"{predecessor}@{config.gate.harness}"
    else:
        return 0.0, 0.0
    _, _, harness = opponent.partition("@")
    player = f"{model.digest}@{harness}"
    pair = pair_key(state.index.root_config(key), player, opponent)
    standing = state.standings.get(pair)
    if standing is None or not standing.tally:
        return None
    return estimate_elo_gain(standing, player, collect_promotion_match_results(state, [model]).get(pair))


def _list_latest_evaluated_models(state: State, config: str, limit: int) -> list[Model]:
    """Return up to `limit` models of a config that were promoted or rejected, newest first."""
    models = []
    for _, digest in reversed(state.index.models.get(config, ())):
        model = state.models[digest]
        if model.status in (ModelStatus.CHAMPION, ModelStatus.FORMER, ModelStatus.REJECTED) and not was_skipped(model):
            models.append(model)
            if len(models) == limit:
                break
    return models


def compute_curriculum_priorities(estimates: Mapping[str, LearningProgress]) -> dict[str, float]:
    """Return each config's curriculum priority term, between -2 and +3.

    The term is twice the relative deviation of the config's Elo per GPU-hour from the mean, reduced if the estimate is
    uncertain.
    """
    rates = [estimate.elo_per_gpu_hour for estimate in estimates.values() if estimate.gpu_hours]
    mean_rate = 0.0
    if rates:
        mean_rate = max(sum(rates) / len(rates), 0.0)
    return {key: _convert_elo_gain_rate_to_priority(estimate, mean_rate) for key, estimate in estimates.items()}


def _convert_elo_gain_rate_to_priority(estimate: LearningProgress, mean_rate: float) -> float:
    if not mean_rate or not estimate.gpu_hours:
        return 0.0
    confidence = 1 / (1 + (estimate.error / mean_rate) ** 2)
    relative_deviation = estimate.elo_per_gpu_hour / mean_rate - 1
    term = 2 * confidence * relative_deviation
    return min(max(term, -2.0), 3.0)

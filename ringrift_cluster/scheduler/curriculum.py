"""Estimates the Elo that each game config gains per GPU-hour, from its recent models and the run time of its jobs."""

from __future__ import annotations

import math
from collections.abc import Mapping
from functools import lru_cache
from itertools import islice

from msgspec import Struct

from statemachine.accounting.speeds import HOUR_MS
from statemachine.evaluation.elo import rankings
from statemachine.models.registry import promoting_gauntlet
from statemachine.schema.matches import PairStanding
from statemachine.schema.models import ModelStatus
from statemachine.state import State
from statemachine.tallies import ConfigResults
from statemachine.types import Tally

#: Maximum and minimum number of recently evaluated models that an estimate is based on.
MAX_MODELS = 10
MIN_MODELS = 3


class LearningProgress(Struct, frozen=True):
    """The Elo gained by a config's recent models, and the GPU time spent. Rejected models count as no gain."""

    elo: float = 0.0
    gpu_hours: float = 0.0
    elo_per_gpu_hour: float = 0.0
    #: The standard error of `elo_per_gpu_hour`, or 0 if there is not enough data.
    error: float = 0.0


@lru_cache(4096)
def elo_gain(tally: tuple[Tally, ...]) -> tuple[float, float]:
    """Return the Elo advantage of player `a` over player `b` in these games, and its standard error."""
    table = ConfigResults("", (PairStanding("", "a", "b", tally),), {})
    rating = next(entry for entry in rankings(table, {"b": 0.0}) if entry.participant == "a")
    return rating.elo, rating.stderr


def learning_progress(state: State, config: str) -> LearningProgress:
    """Return the Elo that a config's recent models gained per GPU-hour, counting the time of all of its jobs."""
    evaluated_statuses = (ModelStatus.CHAMPION, ModelStatus.FORMER, ModelStatus.REJECTED)
    newest_first = (state.models[digest] for _, digest in reversed(state.index.models.get(config, ())))
    # Fetch one extra model, whose game count marks the start of the measured period.
    latest = list(islice((row for row in newest_first if row.status in evaluated_statuses), MAX_MODELS + 1))
    models = latest[:-1]
    usage_records = state.index.usage.get(config, {}).values()
    games = sum(row.games for row in usage_records if row.work_type == "selfplay")
    totals = state.totals.get(config)
    if len(models) < MIN_MODELS or not games or totals is None:
        return LearningProgress()
    played = totals.games - latest[-1].games_seen
    hours = played * sum(row.total_ms for row in usage_records) / games / HOUR_MS
    if hours <= 0:
        return LearningProgress()
    gains, variance = [], 0.0
    for row in models:
        test = promoting_gauntlet(state, row)
        gain, error = elo_gain(test.tally) if test and test.tally else (0.0, 0.0)
        gains.append(gain)
        variance += error**2
    mean = sum(gains) / len(gains)
    variance += sum((gain - mean) ** 2 for gain in gains)
    return LearningProgress(sum(gains), hours, sum(gains) / hours, math.sqrt(variance) / hours)


def curriculum_priorities(estimates: Mapping[str, LearningProgress]) -> dict[str, float]:
    """Return each config's curriculum priority term, between -2 and +3.

    The term is twice the relative deviation of the config's Elo per GPU-hour from the mean, reduced if the estimate is
    uncertain.
    """
    rates = [estimate.elo_per_gpu_hour for estimate in estimates.values() if estimate.gpu_hours]
    mean = max(sum(rates) / len(rates), 0.0) if rates else 0.0
    return {key: _priority_term(estimate, mean) for key, estimate in estimates.items()}


def _priority_term(estimate: LearningProgress, mean: float) -> float:
    if not mean or not estimate.gpu_hours:
        return 0.0
    confidence = 1 / (1 + (estimate.error / mean) ** 2)
    return min(max(2 * confidence * (estimate.elo_per_gpu_hour / mean - 1), -2.0), 3.0)

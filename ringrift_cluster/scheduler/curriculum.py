"""Curriculum: how much strength a GPU hour buys in each config, from its last models and the time of its jobs."""

from __future__ import annotations

import math
from collections.abc import Mapping
from functools import lru_cache
from itertools import islice

from msgspec import Struct

from statemachine.accounting.speeds import HOUR_MS
from statemachine.evaluation.elo import rankings
from statemachine.models.registry import promoting_test
from statemachine.schema.matches import PairStanding
from statemachine.schema.models import ModelStatus
from statemachine.state import State
from statemachine.tallies import ConfigResults
from statemachine.types import Tally

#: the latest judged models of a config that are looked at, and the fewest that say something
MODELS = 10
MIN_MODELS = 3


class LearningProgress(Struct, frozen=True):
    """What the last models of a config brought. Models that were rejected brought nothing."""

    elo: float = 0.0
    gpu_hours: float = 0.0
    elo_per_gpu_hour: float = 0.0
    #: the standard error of that; 0 while too little is known
    error: float = 0.0


@lru_cache(4096)
def elo_gain(tally: tuple[Tally, ...]) -> tuple[float, float]:
    """How much stronger a was than b in these games, in Elo, and its standard error."""
    table = ConfigResults("", (PairStanding("", "a", "b", tally),), {})
    found = next(row for row in rankings(table, {"b": 0.0}) if row.participant == "a")
    return found.elo, found.stderr


def progress(state: State, config: str) -> LearningProgress:
    """The Elo that the latest models of a config gained, per GPU hour of all its jobs."""
    judged = (ModelStatus.CHAMPION, ModelStatus.FORMER, ModelStatus.REJECTED)
    shelf = (state.models[digest] for _, digest in reversed(state.index.models.get(config, ())))
    # One more than are looked at: its games were played before.
    latest = list(islice((row for row in shelf if row.status in judged), MODELS + 1))
    models = latest[:-1]
    used = state.index.usage.get(config, {}).values()
    games = sum(row.games for row in used if row.work_type == "selfplay")
    totals = state.totals.get(config)
    if len(models) < MIN_MODELS or not games or totals is None:
        return LearningProgress()
    played = totals.games - latest[-1].games_seen
    hours = played * sum(row.total_ms for row in used) / games / HOUR_MS
    if hours <= 0:
        return LearningProgress()
    gains, variance = [], 0.0
    for row in models:
        test = promoting_test(state, row)
        gain, error = elo_gain(test.tally) if test and test.tally else (0.0, 0.0)
        gains.append(gain)
        variance += error**2
    mean = sum(gains) / len(gains)
    variance += sum((gain - mean) ** 2 for gain in gains)
    return LearningProgress(sum(gains), hours, sum(gains) / hours, math.sqrt(variance) / hours)


def curriculum_terms(known: Mapping[str, LearningProgress]) -> dict[str, float]:
    """Between -2 and +3 for each config: twice its distance from the mean rate in means, less if it is uncertain."""
    rates = [one.elo_per_gpu_hour for one in known.values() if one.gpu_hours]
    mean = max(sum(rates) / len(rates), 0.0) if rates else 0.0
    return {key: _term(one, mean) for key, one in known.items()}


def _term(one: LearningProgress, mean: float) -> float:
    if not mean or not one.gpu_hours:
        return 0.0
    trust = 1 / (1 + (one.error / mean) ** 2)
    return min(max(2 * trust * (one.elo_per_gpu_hour / mean - 1), -2.0), 3.0)

"""Feeds a strength trend with the games of models whose true strengths are known."""

from __future__ import annotations

import random
from collections.abc import Iterable, Iterator

from ringrift_cluster.controllers.evaluation.trend_points import add_measurement
from statemachine.commands.trends import Trend
from statemachine.evaluation.elo import expected_score
from statemachine.evaluation.samples import build_sample
from statemachine.types import Tally


def iter_trends(
    levels: Iterable[float],
    *,
    games: int = 100,
    scatter: float = 25,
    seed: int = 1,
    every: int = 1,
    players: int = 2,
    seat_bias: float = 0,
) -> Iterator[Trend]:
    """Yield the trend after each measured model. `levels` start at generation 0. A digest is the model's generation."""
    rng = random.Random(seed)
    elos = [level + rng.gauss(0, scatter) for level in levels]
    trend = Trend("0", 0, 0, "0", "conditions")
    for generation in range(every, len(elos), every):
        score = expected_score(elos[generation] - elos[int(trend.reference)] + seat_bias, 1 / players)
        wins = sum(rng.random() < score for _ in range(games))
        sample = build_sample((Tally(1, players - 1, wins, games - wins, 0),), ())
        trend = add_measurement(trend, str(generation), generation, sample, has_fair_seats=not seat_bias)
        yield trend

"""Tells progress, a plateau and a decline apart, from the results of successive models against a reference.

Each test is a weighted regression with one intercept per reference, so the luck of a reference cancels. The tests are
repeated after every generation, which is why they demand more standard errors than a single test would.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import groupby, product
from typing import NamedTuple

from msgspec.structs import replace

from statemachine.commands.trends import MAX_POINTS, TrendFinding, TrendPoint, TrendVerdict

MIN_DECLINE_ELO = 55
#: A change within few generations needs stronger evidence, because a run has many more chances to show one by luck.
GRADUAL_DECLINE_STANDARD_ERRORS, SUDDEN_DECLINE_STANDARD_ERRORS = 3.8, 5.0
#: A gradual change takes half of the measured generations, within these limits.
MIN_GRADUAL_GENERATIONS, MAX_GRADUAL_GENERATIONS = 6, 24
#: The points at which a decline may have started, counted back from the newest point.
START_DISTANCES = (1, 2, 3, 4, 6, 8, *range(10, MAX_POINTS + 3, 3))
PROGRESS_STANDARD_ERRORS = 2.5
#: A plateau is a gain per generation that is clearly below this, and not clearly above zero.
SLOW_PROGRESS_ELO = 0.2
PLATEAU_STANDARD_ERRORS = 3.5
#: The parts of the measured generations over which a verdict is sought, in this order.
HORIZONS = (1 / 4, 1 / 2, 3 / 4, 7 / 8, 1)
#: Progress over a longer horizon may have ended long ago.
MAX_PROGRESS_HORIZON = 1 / 2
#: The current level pools the newest points until it has this standard error, or this many points.
LEVEL_ERROR_ELO, MAX_LEVEL_POINTS = 18, 12
#: A decline has ended when the models are clearly closer to its peak than this, and than half of its size.
RECOVERY_ELO = 50


class _Change(NamedTuple):
    """A fitted change of strength from the point `start` to the newest point."""

    start: TrendPoint
    elo: float
    standard_error: float
    games: int
    #: The fitted strength at `start`, relative to the newest reference.
    start_elo: float

    def build_finding(self, verdict: TrendVerdict) -> TrendFinding:
        generation = self.start.generation_milli // 1_000
        return TrendFinding(verdict, generation, round(self.elo), math.ceil(self.standard_error), self.games)


def judge_trend(points: Sequence[TrendPoint], *, has_fair_seats: bool) -> TrendFinding:
    loss = min(_iter_declines(points), key=lambda change: change.elo / change.standard_error, default=None)
    if loss is not None:
        return replace(loss.build_finding(TrendVerdict.DECLINING), peak_elo=round(loss.start_elo))
    # With the better seat, every model would seem to have improved on the reference, whose own point has no games.
    return _judge_progress([point for point in points if point.games or has_fair_seats])


def _iter_declines(points: Sequence[TrendPoint]) -> Iterator[_Change]:
    """Fit a gradual and a sudden change from several starting points, each with and without the points before it."""
    newest_milli = points[-1].generation_milli
    half_age_milli = (newest_milli - points[0].generation_milli) // 2
    gradual_milli = min(max(half_age_milli, 1_000 * MIN_GRADUAL_GENERATIONS), 1_000 * MAX_GRADUAL_GENERATIONS)
    for position in sorted({max(len(points) - 1 - distance, 0) for distance in START_DISTANCES}):
        start = points[position]
        # Much older models of an improving run are weaker, and would hide the loss.
        baseline_milli = max(3 * (newest_milli - start.generation_milli), 16_000)
        with_baseline = [point for point in points if point.generation_milli >= start.generation_milli - baseline_milli]
        for fitted_points, is_sudden in product((with_baseline, points[position:]), (False, True)):
            is_gradual = not is_sudden and newest_milli - start.generation_milli >= gradual_milli
            errors = GRADUAL_DECLINE_STANDARD_ERRORS if is_gradual else SUDDEN_DECLINE_STANDARD_ERRORS
            change = _fit_change(fitted_points, start, is_sudden=is_sudden)
            if change is not None and -change.elo >= max(MIN_DECLINE_ELO, errors * change.standard_error):
                yield change


def _judge_progress(points: Sequence[TrendPoint]) -> TrendFinding:
    newest_milli = points[-1].generation_milli
    age_milli = newest_milli - points[0].generation_milli
    changes: dict[float, _Change] = {}
    for horizon in HORIZONS:
        recent_points = [point for point in points if newest_milli - point.generation_milli <= horizon * age_milli]
        if change := _fit_change(recent_points, recent_points[0], is_sudden=False):
            changes[horizon] = change
    gains = [horizon for horizon, gain in changes.items() if gain.elo >= PROGRESS_STANDARD_ERRORS * gain.standard_error]
    if gains and gains[0] <= MAX_PROGRESS_HORIZON:
        return changes[gains[0]].build_finding(TrendVerdict.IMPROVING)
    for horizon, change in changes.items():
        slow_gain_elo = SLOW_PROGRESS_ELO * (newest_milli - change.start.generation_milli) / 1_000
        # An unlucky dip must not make up for a lack of games.
        plausible_gain_elo = max(change.elo, -change.standard_error) + PLATEAU_STANDARD_ERRORS * change.standard_error
        if horizon not in gains and plausible_gain_elo < slow_gain_elo:
            return change.build_finding(TrendVerdict.PLATEAU)
    return TrendFinding()


def _fit_change(points: Sequence[TrendPoint], start: TrendPoint, *, is_sudden: bool) -> _Change | None:
    """Fit a strength that is constant until `start`, and then changes linearly or at once."""
    span_milli = points[-1].generation_milli - start.generation_milli
    if span_milli <= 0:
        return None
    information = covariance = squares = mean_elo = mean_part = 0.0
    degrees_of_freedom = len(points) - 1
    for _, group in groupby(points, key=lambda point: point.reference_generation):
        rows = []
        for point in group:
            part = max(point.generation_milli - start.generation_milli, 0) / span_milli
            rows.append((1_000 / point.variance_milli, math.ceil(part) if is_sudden else part, point.elo))
        total_weight = sum(weight for weight, _, _ in rows)
        mean_part = sum(weight * part for weight, part, _ in rows) / total_weight
        mean_elo = sum(weight * elo for weight, _, elo in rows) / total_weight
        for weight, part, elo in rows:
            information += weight * (part - mean_part) ** 2
            covariance += weight * (part - mean_part) * (elo - mean_elo)
            squares += weight * (elo - mean_elo) ** 2
        degrees_of_freedom -= 1
    if information < 1e-12:
        return None
    change_elo = covariance / information
    # The models may scatter more than assumed, or their games may repeat each other.
    dispersion = max((squares - change_elo * covariance) / max(degrees_of_freedom, 1), 1.0)
    games = sum(point.games for point in points)
    start_elo = mean_elo - change_elo * mean_part
    return _Change(start, change_elo, math.sqrt(dispersion / information), games, start_elo)


def find_start_of_recovery(points: Sequence[TrendPoint], decline: TrendFinding) -> int | None:
    """Return the position from which the points are level with the peak again, or None if the decline lasts."""
    required_elo = decline.peak_elo - min(RECOVERY_ELO, -decline.change_elo / 2)
    # The models of the first half of a gradual decline were still close to the peak.
    midpoint_milli = (1_000 * decline.since_generation + points[-1].generation_milli) / 2
    for position, level in _iter_levels(points):
        is_recent = points[position].generation_milli > midpoint_milli
        if is_recent and level.elo - 2 * get_standard_error(level) >= required_elo:
            return position
    return None


def update_decline(points: Sequence[TrendPoint], decline: TrendFinding) -> TrendFinding:
    """Return a decline with the current loss, if that is clearly larger than the reported loss."""
    level = estimate_current_level(points)
    change_elo, level_error = level.elo - decline.peak_elo, math.ceil(get_standard_error(level))
    decline = replace(decline, games=decline.games + points[-1].games)
    if change_elo + 2 * level_error >= decline.change_elo:
        return decline
    return replace(decline, change_elo=change_elo, standard_error_elo=max(decline.standard_error_elo, level_error))


def estimate_current_level(points: Sequence[TrendPoint]) -> TrendPoint:
    levels = [level for _, level in _iter_levels(points[-MAX_LEVEL_POINTS:])]
    return next((level for level in levels if get_standard_error(level) <= LEVEL_ERROR_ELO), levels[-1])


def _iter_levels(points: Sequence[TrendPoint]) -> Iterator[tuple[int, TrendPoint]]:
    """Yield each position of the newest reference, newest first, with the pooled points from that position on."""
    for position in reversed(range(len(points))):
        if points[position].reference_generation == points[-1].reference_generation:
            yield position, pool_points(points[position:])


def pool_points(points: Sequence[TrendPoint]) -> TrendPoint:
    total_weight = sum(1 / point.variance_milli for point in points)
    return TrendPoint(
        points[0].reference_generation,
        round(sum(point.generation_milli / point.variance_milli for point in points) / total_weight),
        round(sum(point.elo / point.variance_milli for point in points) / total_weight),
        math.ceil(1 / total_weight),
        sum(point.games for point in points),
    )


def get_standard_error(point: TrendPoint) -> float:
    return math.sqrt(point.variance_milli / 1_000)


def describe_finding(finding: TrendFinding) -> str:
    change = f"{finding.change_elo:+} ± {2 * finding.standard_error_elo} Elo"
    return f"its models have changed by {change} since g{finding.since_generation}, measured in {finding.games:,} games"

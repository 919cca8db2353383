"""Adds the results of a model to a strength trend, and chooses the trend's reference and its best model."""

from __future__ import annotations

import math
from collections.abc import Sequence

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.trend_verdicts import (
    estimate_current_level,
    find_start_of_recovery,
    get_standard_error,
    judge_trend,
    pool_points,
    update_decline,
)
from statemachine.commands.trends import MAX_POINTS, Trend, TrendPoint, TrendVerdict
from statemachine.evaluation.samples import ScoreSample

#: The assumed standard deviation of a model's strength around the trend. More games cannot reduce this error.
SCATTER_ELO = 25
#: The reference is replaced when the models lead it by this much, because lopsided games say little.
MAX_LEAD_ELO = 150
#: The points against earlier references are dropped.
MAX_REFERENCES = 8
#: With an unknown seat bias, the lead is unknown too, so a reference stays for at least this many points.
MIN_POINTS_WITH_SEAT_BIAS = 8


def add_measurement(trend: Trend, digest: str, generation: int, sample: ScoreSample, *, has_fair_seats: bool) -> Trend:
    """Return the trend with one more model's results against the reference, and with a new verdict."""
    points = list(trend.points)
    if not _list_points_of_reference(trend):
        # The reference is a model of the run too, and is exactly as strong as itself.
        start = trend.reference_generation
        points.append(TrendPoint(start, 1_000 * start, 0, 1_000 * SCATTER_ELO**2, 0))
    points.append(_build_point(trend.reference_generation, generation, sample))
    trend = replace(trend, generation=generation, points=_limit_points(points))
    trend = _update_finding(trend, has_fair_seats=has_fair_seats)
    if trend.finding.verdict is TrendVerdict.DECLINING:
        return trend

    newest, level = trend.points[-1], estimate_current_level(trend.points)
    lead_elo = max(level.elo - get_standard_error(level), newest.elo - 3 * get_standard_error(newest))
    is_lead_known = has_fair_seats or len(_list_points_of_reference(trend)) >= MIN_POINTS_WITH_SEAT_BIAS
    if is_lead_known and min(lead_elo, newest.elo) >= MAX_LEAD_ELO:
        return replace(trend, reference=digest, reference_generation=generation, best=digest, best_elo=0)
    # The fewer games a model has played, the more the results of its predecessors say about its strength.
    own_share = 1_000 * SCATTER_ELO**2 / newest.variance_milli
    elo = round(min(level.elo + own_share * (newest.elo - level.elo), newest.elo) - get_standard_error(level))
    return replace(trend, best=digest, best_elo=elo) if elo > trend.best_elo else trend


def measure_distance_from_trend(trend: Trend, sample: ScoreSample) -> int:
    """Return the Elo by which a model's results against the reference exceed those of the newest measured models."""
    points = _list_points_of_reference(trend)
    level_elo = estimate_current_level(points).elo if points else 0
    return _build_point(trend.reference_generation, trend.generation, sample).elo - level_elo


def replace_reference(trend: Trend, digest: str, generation: int, *, is_gated: bool) -> Trend:
    """Continue a trend against a champion that could not be compared with the previous reference."""
    if is_gated:
        loss_elo = 0  # The gate has kept the champion at the peak.
    elif trend.finding.verdict is TrendVerdict.DECLINING:
        loss_elo = -trend.finding.change_elo
    else:
        points = _list_points_of_reference(trend)
        loss_elo = max(trend.best_elo - (estimate_current_level(points).elo if points else 0), 0)
    trend = replace(trend, reference=digest, reference_generation=generation, generation=generation)
    return replace(trend, best_elo=loss_elo, finding=replace(trend.finding, peak_elo=loss_elo))


def _list_points_of_reference(trend: Trend) -> list[TrendPoint]:
    return [point for point in trend.points if point.reference_generation == trend.reference_generation]


def _build_point(reference_generation: int, generation: int, sample: ScoreSample) -> TrendPoint:
    """Convert a score with Anscombe's arcsine transform, scaled to agree with Elo at a difference of 100.

    Unlike Elo, the result is finite for a perfect score, and its variance does not depend on the score.
    """
    games = sample.count * sample.group_games
    weaker, equal, stronger = (math.asin(math.sqrt(sample.expected_score(elo))) for elo in (-100, 0, 100))
    elo_per_radian = 200 / (stronger - weaker)
    angle = math.asin(math.sqrt((sample.mean * games + 3 / 8) / (games + 3 / 4)))
    variance = elo_per_radian**2 / (4 * games + 2) + SCATTER_ELO**2
    elo = round(elo_per_radian * (angle - equal))
    return TrendPoint(reference_generation, 1_000 * generation, elo, round(1_000 * variance), games)


def _limit_points(all_points: Sequence[TrendPoint]) -> tuple[TrendPoint, ...]:
    """Pool the neighbours that are closest for their age, so that a bounded row covers a run of any length."""
    references = sorted({point.reference_generation for point in all_points})[-MAX_REFERENCES:]
    points = [point for point in all_points if point.reference_generation in references]

    def compute_relative_gap(position: int) -> float:
        older, newer = points[position : position + 2]
        if older.reference_generation != newer.reference_generation:
            return math.inf
        age_milli = points[-1].generation_milli - older.generation_milli
        return (newer.generation_milli - older.generation_milli) / age_milli

    while len(points) > MAX_POINTS:
        position = min(range(len(points) - 2), key=compute_relative_gap)
        points[position : position + 2] = [pool_points(points[position : position + 2])]
    return tuple(points)


def _update_finding(trend: Trend, *, has_fair_seats: bool) -> Trend:
    """A decline lasts until the models have regained their strength, even if they have stopped getting weaker."""
    points, finding = trend.points, trend.finding
    if finding.verdict is TrendVerdict.DECLINING:
        recovery_start = find_start_of_recovery(points, finding)
        if recovery_start is None:
            return replace(trend, finding=update_decline(points, finding))
        # The dip would otherwise count as another decline, or its end as progress.
        peak_milli = 1_000 * finding.since_generation
        earlier_points = (point for point in points[:recovery_start] if point.generation_milli <= peak_milli)
        points = (*earlier_points, *points[recovery_start:])
    return replace(trend, points=points, finding=judge_trend(points, has_fair_seats=has_fair_seats))

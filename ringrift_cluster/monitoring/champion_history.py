"""Computes views, rollbacks and rating changes from a config's periods as champion, which are given oldest first."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Mapping, Sequence

from ringrift_cluster.controllers.evaluation.rating_sources import RatingSource, read_rating_source
from ringrift_cluster.controllers.experiments.branch_results import HOUR_MS
from ringrift_cluster.protocol.champions import ChampionPeriodView, EloChange
from statemachine.champions.periods import list_champion_periods
from statemachine.query_results import Ranking
from statemachine.schema.champions import ROLLBACK_CAUSES, ChampionPeriod
from statemachine.state import State

Periods = Sequence[ChampionPeriod]


def read_source_and_periods(state: State, config: str) -> tuple[RatingSource, list[ChampionPeriod]]:
    """Return the source of a config's ratings and its periods, from the same state."""
    return read_rating_source(state, config), list_champion_periods(state, [config])[config]


def find_position_at(periods: Periods, at_ms: int) -> int:
    """Return the position of the period that includes a time, or 0 if the first period starts later."""
    return max(bisect_right(periods, at_ms, key=lambda period: period.started_at_ms) - 1, 0)


def build_period_view(periods: Periods, position: int, rating: Ranking | None = None) -> ChampionPeriodView:
    """Describe the period at a position, together with its end and the champion that it replaced."""
    period = periods[position]
    following = periods[position + 1] if position + 1 < len(periods) else None
    is_predecessor_known = position > 0 and not period.is_inferred and periods[position - 1].model != ""
    return ChampionPeriodView(
        config=period.config,
        model=period.model,
        generation=period.generation,
        started_at_ms=period.started_at_ms,
        cause=period.cause,
        ended_at_ms=following.started_at_ms if following else 0,
        reason=period.reason,
        replaced_generation=periods[position - 1].generation if is_predecessor_known else None,
        is_rolled_back=following is not None and following.cause in ROLLBACK_CAUSES and not following.is_inferred,
        is_inferred=period.is_inferred,
        is_start_exact=period.is_start_exact,
        gpu_hours=period.spent.machine_ms / HOUR_MS if period.spent else None,
        # Only clients round a rating. Rounding twice would show 1809.46 as 1810 here and as 1809 in the list of models.
        elo=rating.elo if rating else None,
        stderr=rating.stderr if rating else None,
    )


def list_periods_of_models(state: State, configs: set[str], digests: set[str]) -> list[ChampionPeriodView]:
    """Return the periods in which these models were champion of these configs, oldest first."""
    views = [
        build_period_view(periods, position)
        for periods in list_champion_periods(state, sorted(configs)).values()
        for position, period in enumerate(periods)
        if period.model in digests
    ]
    return sorted(views, key=lambda view: view.started_at_ms)


def list_rollbacks(periods: Periods, since_ms: int, until_ms: float = math.inf) -> list[ChampionPeriodView]:
    """Return the periods that a rollback started within a time range."""
    first_position = find_position_at(periods, since_ms)
    return [
        build_period_view(periods, position)
        for position, period in enumerate(periods[first_position:], first_position)
        if period.cause in ROLLBACK_CAUSES and since_ms < period.started_at_ms <= until_ms
    ]


def sample_period_positions(periods: Periods, limit: int) -> list[int]:
    """Return the positions of about `limit` periods, or of all for 0. No rollback loses the period that it ended."""
    if not limit or len(periods) <= limit:
        return list(range(len(periods)))
    newest_count = math.ceil(limit / 2)
    first_newest = len(periods) - newest_count
    positions = {*range(0, first_newest, math.ceil(first_newest / newest_count)), *range(first_newest, len(periods))}
    for position, period in enumerate(periods):
        if period.cause in ROLLBACK_CAUSES:
            positions |= {max(position - 1, 0), position}
    return sorted(positions)


def compute_elo_change(periods: Periods, ratings: Mapping[str, Ranking], since_ms: int) -> EloChange | None:
    """Compare the champion with the champion at `since_ms` or, failing that, with the first comparable one after it.

    Return None if the current champion has no rating.
    """
    champion = ratings.get(periods[-1].model) if periods else None
    if champion is None:
        return None
    position = next(
        position
        for position in range(find_position_at(periods, since_ms), len(periods))
        if (rating := ratings.get(periods[position].model)) and rating.anchored == champion.anchored
    )
    baseline, later_periods = periods[position], periods[position + 1 :]
    return EloChange(
        elo=round(champion.elo - ratings[baseline.model].elo, 1),
        since_ms=max(since_ms, baseline.started_at_ms),
        changes=len(later_periods),
        rollbacks=sum(period.cause in ROLLBACK_CAUSES for period in later_periods),
    )

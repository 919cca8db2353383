"""Formats periods as champion and rollbacks."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

from ringrift_cluster.cli.render.format import format_age, format_duration
from ringrift_cluster.protocol.champions import ChampionPeriodView
from statemachine.clock import ClusterClock
from statemachine.schema.champions import ROLLBACK_CAUSES, PeriodCause

#: Maximum number of a config's rollbacks that are listed.
MAX_LISTED_ROLLBACKS = 5
_CAUSES = {
    PeriodCause.INITIAL: "first champion",
    PeriodCause.GATING: "promoted by its gating test",
    PeriodCause.UNGATED: "promoted without a gating test",
    PeriodCause.OPERATOR: "promoted by an operator",
    PeriodCause.ROLLBACK: "restored by a rollback",
    PeriodCause.BRANCH_PROMOTION: "promoted from a branch",
    PeriodCause.BRANCH_ROLLBACK: "restored by a branch rollback",
    PeriodCause.INHERITED: "inherited",
    PeriodCause.UNKNOWN: "cause not recorded",
}


def format_period_start(period: ChampionPeriodView, clock: ClusterClock) -> str:
    """Format the start of a period, or the time before which it started if the start is not known."""
    start = format_age(period.started_at_ms, clock)
    return start if period.is_start_exact else f"before {start}"


def format_period(period: ChampionPeriodView, clock: ClusterClock) -> str:
    """Describe when a period started and ended, and why."""
    start = format_period_start(period, clock)
    if not period.ended_at_ms:
        span = f"since {start}"
    elif period.is_start_exact:
        duration_ms = clock.compute_age_ms(period.started_at_ms) - clock.compute_age_ms(period.ended_at_ms)
        span = f"{start} for {format_duration(duration_ms)}"
    else:
        span = start
    cause = _CAUSES[period.cause]
    if period.cause in ROLLBACK_CAUSES:
        cause += _format_replaced_champion(period) + _format_reason(period)
    ending = "; ended by a rollback" if period.is_rolled_back else ""
    caveat = "; inferred from older records" if period.is_inferred else ""
    return f"{span}, {cause}{ending}{caveat}"


def format_rollbacks(rollbacks: Iterable[ChampionPeriodView], clock: ClusterClock) -> Iterator[str]:
    """Yield one line for each of the latest rollbacks of each config."""
    rollbacks_by_config: dict[str, list[ChampionPeriodView]] = defaultdict(list)
    for rollback in rollbacks:
        rollbacks_by_config[rollback.config].append(rollback)
    for config, periods in rollbacks_by_config.items():
        if len(periods) > MAX_LISTED_ROLLBACKS:
            yield f"{config}: {len(periods)} rollbacks, of which the latest {MAX_LISTED_ROLLBACKS} follow"
        for period in periods[-MAX_LISTED_ROLLBACKS:]:
            kind = "branch rollback" if period.cause is PeriodCause.BRANCH_ROLLBACK else "rollback"
            change = f"{kind}{_format_replaced_champion(period)} to g{period.generation}"
            yield f"{config}: {change}, {format_period_start(period, clock)}{_format_reason(period)}"


def _format_replaced_champion(period: ChampionPeriodView) -> str:
    return "" if period.replaced_generation is None else f" from g{period.replaced_generation}"


def _format_reason(period: ChampionPeriodView) -> str:
    return f" ({period.reason})" if period.reason else ""

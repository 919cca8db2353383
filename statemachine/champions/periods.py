"""Stores and reads the periods in which models were champion. Periods last until their config is deleted."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from statemachine.earlier_levels.champions import infer_champion_periods
from statemachine.feature_levels import CHAMPION_PERIODS
from statemachine.schema.champions import ROLLBACK_CAUSES, ChampionPeriod, PeriodCause, champion_period_key
from statemachine.schema.figures import Spent
from statemachine.state import State
from statemachine.txn import Txn


def record_champion(txn: Txn, config: str, digest: str, cause: PeriodCause, reason: str = "") -> None:
    """Start a period with this champion, unless the config's current period already has it.

    Every transition that changes `index.champions` must call this function. `digest` is empty for no champion.
    """
    if not txn.cluster.supports(CHAMPION_PERIODS):
        return
    current = next(iter_stored_periods_newest_first(txn.state, config), None)
    current_digest = current.model if current else ""
    if digest == current_digest:
        return
    totals = txn.totals.get(config)
    period = ChampionPeriod(
        config=config,
        number=current.number + 1 if current else 1,
        model=digest,
        generation=txn.models.require(digest).generation if digest else 0,
        started_at_ms=txn.now_ms,
        cause=cause,
        reason=reason,
        spent=(totals and totals.spent) or Spent(),
    )
    txn.champion_periods.put(champion_period_key(config, period.number), period)


def store_inferred_periods(txn: Txn) -> None:
    """Store the history from below feature level 5, before more of the events that show it are deleted."""
    index = txn.state.index
    configs = sorted({*index.models, *index.champions})
    for periods in infer_champion_periods(txn.state, configs).values():
        for period in periods:
            txn.champion_periods.put(champion_period_key(period.config, period.number), period)


def iter_stored_periods_newest_first(state: State, config: str) -> Iterator[ChampionPeriod]:
    """Yield a config's stored periods, starting with the current one. There are none below feature level 5."""
    return reversed(state.index.champion_periods.get(config, ()))


def iter_line_of_champions(state: State, config: str) -> Iterator[str]:
    """Yield the champion, the model that its promotion replaced, and so on. Undone promotions are skipped.

    The line ends before a model that a branch inherited. It is empty below feature level 5.
    """
    restored = ""
    for period in iter_stored_periods_newest_first(state, config):
        if restored not in ("", period.model):
            continue
        if period.cause is PeriodCause.INHERITED:
            return
        if not restored:
            yield period.model
        restored = period.model if period.cause in ROLLBACK_CAUSES else ""


def list_champion_periods(state: State, configs: Collection[str]) -> dict[str, list[ChampionPeriod]]:
    """Return the periods of each config, oldest first."""
    return {config: list(state.index.champion_periods.get(config, ())) for config in configs}

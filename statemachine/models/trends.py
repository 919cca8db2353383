"""Stores the strength trend that the leader computes, and discards the measurements that no longer apply."""

from __future__ import annotations

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from statemachine.commands.trends import RecordTrend, Trend, TrendFinding, TrendVerdict
from statemachine.errors import Code, Refused
from statemachine.feature_levels import STRENGTH_TRENDS
from statemachine.schema.matches import Match
from statemachine.state import State
from statemachine.transitions import handles
from statemachine.txn import Txn


def get_trend(state: State, key: str) -> Trend | None:
    """Return a config's trend, or None if the config does not measure one."""
    row, config = state.training_lines.get(key), state.config(key)
    if row is None or config is None or not config.gate.watch_games:
        return None
    return row.trend or None


def get_trend_with_verdict(state: State, key: str, verdict: TrendVerdict) -> Trend | None:
    trend = get_trend(state, key)
    return trend if trend is not None and trend.finding.verdict is verdict else None


@handles(RecordTrend)
def record_trend(txn: Txn, cmd: RecordTrend) -> bool:
    row = txn.training_lines.require(cmd.config)
    if (row.trend_seq or 0) != cmd.previous_seq:
        raise Refused(Code.CONFLICT, f"the strength trend of {cmd.config} has changed; compute it again")
    for digest in (cmd.trend.reference, cmd.trend.best):
        txn.models.require(digest)
    _store_trend(txn, cmd.config, cmd.trend)
    return True


def discard_trend(txn: Txn, key: str) -> None:
    """Let a new trend start from the champion, because training continues from other weights."""
    if txn.cluster.supports(STRENGTH_TRENDS):
        _store_trend(txn, key, UNSET)


def follow_rollback(txn: Txn, key: str, previous: Trend | None, champion: str) -> None:
    """Restart the trend from a restored champion, unless the trend has an older model that is stronger.

    The restart is immediate, because the next model of a trainer with state soon replaces the restored champion.
    """
    if previous is None:
        return
    if txn.models.require(previous.best).seq < txn.models.require(champion).seq:
        _store_trend(txn, key, previous)
        return
    generation = txn.totals.require(key).generations
    _store_trend(txn, key, Trend(champion, generation, generation, champion, previous.conditions))


def rewind_trend(txn: Txn, key: str, digest: str) -> None:
    """Drop the measurements of the models after the model to which training has returned."""
    trend, model = txn.training_lines.require(key).trend, txn.models.require(digest)
    if not trend:
        return
    if txn.models.require(trend.reference).seq > model.seq:
        discard_trend(txn, key)
        return
    points = tuple(point for point in trend.points if point.generation_milli <= 1_000 * model.generation)
    _store_trend(txn, key, replace(trend, points=points, finding=TrendFinding()))


def invalidate_trend_of_voided_match(txn: Txn, match: Match) -> None:
    """Make the leader restart a trend that may include a match. Pooled games cannot be subtracted."""
    trend = get_trend(txn.state, match.config)
    if trend is not None and any(player.startswith(trend.reference) for player in (match.result.a, match.result.b)):
        _store_trend(txn, match.config, replace(trend, conditions="", finding=TrendFinding()))


def _store_trend(txn: Txn, key: str, trend: Trend | UnsetType) -> None:
    txn.training_lines.put(key, replace(txn.training_lines.require(key), trend=trend, trend_seq=txn.next_seq()))

"""Formats Elo estimates and the state of an SPRT."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.protocol.sprt import SprtHistory, SprtStatus
from statemachine.tallies import MAX_ELO_DIFFERENCE

#: Number of points of the LLR history that are printed.
HISTORY_ROWS = 10
#: Estimates with a narrower confidence interval, in Elo, are printed with one decimal place.
PRECISE_INTERVAL = 20


def is_finite_elo(elo: float) -> bool:
    """Return whether an Elo difference is finite. The API clamps the difference for a score of 0 % or 100 %."""
    return round(abs(elo)) < MAX_ELO_DIFFERENCE


def format_elo(elo: float, low: float, high: float) -> str:
    """Format an Elo estimate with the precision that its confidence interval justifies."""
    return f"{elo:+z.{int(high - low < PRECISE_INTERVAL)}f}" if is_finite_elo(elo) else "unbounded"


def format_elo_interval(low: float, high: float) -> str:
    """Format a confidence interval, which may be open at either end."""
    low_text, high_text = (format_elo(bound, low, high) for bound in (low, high))
    if is_finite_elo(low):
        return f"{low_text} to {high_text}" if is_finite_elo(high) else f"{low_text} or more"
    return f"{high_text} or less" if is_finite_elo(high) else "unbounded"


def format_llr(status: SprtStatus) -> str:
    return f"{status.llr:z.2f} ({status.lower:.2f}, {status.upper:.2f})"


def format_sprt_history(history: SprtHistory) -> Iterator[Printable]:
    """Yield the state of an SPRT, the pair counts, and a table of the LLR over time."""
    if status := history.sprt:
        scale = "normalized" if status.normalized else "logistic"
        approximation = "" if status.exact else ", normal approximation"
        hypotheses = f"{status.elo0:g} against {status.elo1:g} {scale} Elo"
        yield f"LLR {format_llr(status)}; {status.method} SPRT of {hypotheses}{approximation}"
    if history.pairs:
        label = "pairs" if len(history.pairs) == 5 else "groups"
        yield f"{label} with 0 to {len(history.pairs) // 2} points: {' '.join(map(str, history.pairs))}"
    if status and len(history.points) > 1:
        stride = -(-len(history.points) // HISTORY_ROWS)
        rows = [
            (point.games, f"{point.llr:z.2f}", format_elo(point.elo, point.elo_low, point.elo_high))
            for point in reversed(history.points[::-stride])
        ]
        yield Table(["games", "llr", "elo"], rows)

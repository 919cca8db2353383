"""Summarizes the length and the results of self-play games."""

from __future__ import annotations

from ringrift_cluster.protocol.game_statistics import SelfplaySpan
from statemachine.accounting.game_statistics import merge_spans
from statemachine.schema.game_statistics import GameSpan, GameStatistics, Mean
from statemachine.state import State

DECIMALS = 4


def list_spans(state: State, config: str) -> tuple[str, list[SelfplaySpan]]:
    """Return a config and its spans of games, oldest first."""
    row = state.game_statistics.get(config) or GameStatistics(config)
    return config, list(map(_build_span_view, _merge_short_tail(row.spans)))


def _merge_short_tail(spans: tuple[GameSpan, ...]) -> tuple[GameSpan, ...]:
    """Merge a span that has just begun into its predecessor, so that its noise does not look like a sudden change."""
    if len(spans) > 1 and 2 * spans[-1].games < spans[-2].games:
        return (*spans[:-2], merge_spans(*spans[-2:]))
    return spans


def _build_span_view(span: GameSpan) -> SelfplaySpan:
    seats = len(span.seat_points)
    return SelfplaySpan(
        start_games=span.start_games,
        end_games=span.end_games,
        games=span.games,
        mean_moves=_compute_mean(span.moves),
        draw_share=_compute_mean(span.draws),
        cut_off_share=_compute_mean(span.cut_off_games),
        seat_scores=[round(mean.total / mean.games / seats, DECIMALS) for mean in span.seat_points if mean.games],
    )


def _compute_mean(mean: Mean) -> float | None:
    return round(mean.total / mean.games, DECIMALS) if mean.games else None

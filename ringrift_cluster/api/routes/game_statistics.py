"""The route for the statistics of self-play games."""

from __future__ import annotations

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.reads import read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.operations.lookups import resolve_config_filter
from ringrift_cluster.protocol.game_statistics import SelfplaySpan, SelfplayStatistics, SelfplayStatisticsQuery
from statemachine.accounting.game_statistics import merge_spans
from statemachine.schema.game_statistics import GameSpan, GameStatistics, Mean
from statemachine.state import State

router = Router("configs")

DECIMALS = 4


@router.get("/metrics/selfplay", dependencies=[READ])
async def get_selfplay_statistics(call: RequestContext, query: SelfplayStatisticsQuery) -> SelfplayStatistics:
    """Get the game length, the draws and the score of each seat in self-play.

    A config has at most 100 spans, which cover its whole run. It has none if its self-play program reports no
    statistics.
    """
    rows = await read_state_per_key(call, lambda state: resolve_config_filter(state, query.config), _read_row, query)
    return SelfplayStatistics({row.config: list(map(_build_span_view, _merge_short_tail(row.spans))) for row in rows})


def _read_row(state: State, config: str) -> GameStatistics:
    return state.game_statistics.get(config) or GameStatistics(config)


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

"""API types for the statistics of self-play games."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import View


class SelfplayStatisticsQuery(View, frozen=True, kw_only=True):
    config: Annotated[str, Meta(max_length=64, description="Filter by config. Default: all configs.")] = ""


class SelfplaySpan(Struct, frozen=True, omit_defaults=True):
    """The statistics of consecutive self-play jobs. A statistic that the jobs did not report is omitted."""

    #: The config's total number of games before the first job, including imported and inherited games.
    start_games: int
    #: That total after the last job.
    end_games: int
    #: Number of games in the jobs.
    games: int
    #: The mean number of moves in a game.
    mean_moves: float | None = None
    #: The share of the games that were drawn, from 0 to 1.
    draw_share: float | None = None
    #: The share of the games that were ended without a result, for example at a move limit.
    cut_off_share: float | None = None
    #: Each seat's mean score in the games with a result. A win counts 1, and a draw is divided among all seats.
    seat_scores: list[float] = []


class SelfplayStatistics(Struct, frozen=True):
    """The spans of each config and branch, oldest first."""

    configs: dict[str, list[SelfplaySpan]]

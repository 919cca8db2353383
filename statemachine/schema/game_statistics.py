"""Row types for the statistics of a config's self-play games: their length, draws and the score of each seat."""

from __future__ import annotations

from msgspec import Struct


class Mean(Struct, frozen=True, gc=False):
    """A sum over some games. Each statistic has its own number of games, because a job may report only some of them."""

    total: int = 0
    games: int = 0


class GameSpan(Struct, frozen=True, gc=False):
    """The statistics of consecutive self-play jobs."""

    #: The config's total number of games before the first job. The total of a branch includes its inherited games.
    start_games: int
    #: That total after the last job. Imported games and jobs without statistics also advance it.
    end_games: int
    #: Number of games in the jobs.
    games: int
    moves: Mean
    draws: Mean
    #: The games that were ended without a result, for example at a move limit.
    cut_off_games: Mean
    #: The points of each seat in the games with a result. A draw is 1 point, and a win as many as there are seats.
    seat_points: tuple[Mean, ...]


class GameStatistics(Struct, frozen=True, gc=False):
    """The statistics of a config's whole run, in a bounded number of spans, oldest first."""

    config: str
    spans: tuple[GameSpan, ...] = ()

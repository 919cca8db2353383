"""API types for the sequential probability ratio test (SPRT) of an A/B test or a gating test."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

EloBound = Annotated[float, Meta(ge=-4_000, le=4_000)]
ErrorRate = Annotated[float, Meta(ge=0.001, le=0.499)]


class SprtBounds(Struct, frozen=True, forbid_unknown_fields=True):
    """The hypotheses of a one-sided SPRT. All numbers may have up to three decimal places."""

    #: H0: the first player's advantage is this many Elo.
    elo0: EloBound
    #: H1: the first player's advantage is this many Elo. It must be greater than `elo0`.
    elo1: EloBound
    #: Whether the bounds are in normalized Elo (from -200 to 200) instead of logistic Elo.
    normalized: bool = False
    #: The probability of accepting H1 if H0 is true.
    alpha: ErrorRate = 0.05
    #: The probability of accepting H0 if H1 is true.
    beta: ErrorRate = 0.05


class SprtStatus(Struct, frozen=True):
    """The method and state of an SPRT, which stops when the log-likelihood ratio `llr` reaches `lower` or `upper`."""

    #: `one-sided` or `two-sided`. A two-sided test runs one SPRT for each player, and `llr` is the larger ratio.
    method: str
    #: Whether `llr` is exact. Tests from before release 0.4.0 use a normal approximation.
    exact: bool
    #: The Elo advantage under H0.
    elo0: float
    #: The Elo advantage under H1.
    elo1: float
    #: Whether `elo0` and `elo1` are in normalized Elo instead of logistic Elo.
    normalized: bool
    llr: float
    lower: float
    upper: float


class LlrPoint(Struct, frozen=True):
    """The log-likelihood ratio and the logistic Elo estimate, with its confidence interval, after `games` games."""

    at_ms: int
    games: int
    #: Null for a test with a fixed number of games.
    llr: float | None
    elo: float
    elo_low: float
    elo_high: float


class SprtHistory(Struct, frozen=True):
    """The course of an A/B test or a gating test. Voided results are excluded."""

    test_id: str
    #: The current state. Null for a test with a fixed number of games.
    sprt: SprtStatus | None
    #: The number of game pairs in which the first player scored 0, 0.5, 1, 1.5 and 2 points. With more than two
    #: players, the list has one count per half point of a game group. Empty unless all games were reported in groups.
    pairs: list[int]
    #: Up to 200 evenly spaced points, oldest first. The last point is the current state.
    points: list[LlrPoint]
    #: Whether `points` is empty because the matches of the test have expired.
    has_expired: bool = False

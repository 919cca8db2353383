"""Row types for matches and for their totals per pair of players."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.feature_levels import EXPIRING_DETAILS, MATCH_DETAILS, MATCH_PLANS, ORIGINS
from statemachine.types import MatchResult, Tally
from statemachine.versioned_structs import SinceLevel


class InPlan(Struct, frozen=True, gc=False):
    """The plan (tournament or A/B test) for which a match was played, and the pairing within that plan."""

    #: The ID of the tournament or A/B test.
    plan: str
    #: The ID of the pairing.
    meeting: str


class Faults(Struct, frozen=True, gc=False, omit_defaults=True):
    """The numbers of games in which each player crashed or lost on time. The fields are named like the job's counts."""

    crashes_a: int = 0
    crashes_b: int = 0
    time_losses_a: int = 0
    time_losses_b: int = 0


class Openings(Struct, frozen=True, gc=False):
    """The openings that were assigned to a match, and the book as the evaluation program described it."""

    #: The position of the first opening in the test's order of the book, from 0.
    start: int
    #: The position after the last opening.
    stop: int
    #: Number of distinct openings in the book, or 0 if the program does not report it.
    book_size: int = 0
    #: Whether a repeated opening produces the same games.
    deterministic: bool = False


class Match(Struct, frozen=True, gc=False):
    """The recorded games between two players."""

    #: The ID of the match.
    match: str
    config: str
    result: MatchResult
    #: When the result was recorded.
    at_ms: int
    #: The node that played the games.
    peer: str = ""
    #: The gauntlet that counted this match, if any.
    gauntlet: str = ""
    #: Why the match is excluded from the ratings. Empty if it counts.
    voided: str = ""
    #: The tournament or A/B test that counted this match. Omitted if there is none.
    counted: Annotated[InPlan | UnsetType, SinceLevel(MATCH_PLANS)] = UNSET
    #: The crashes and time losses of `result.a` and `result.b`. Omitted if the program reports neither.
    faults: Annotated[Faults | UnsetType, SinceLevel(MATCH_DETAILS)] = UNSET
    #: The openings of a match in a gating test or A/B test. Omitted if the program does not use `{first_opening}`.
    openings: Annotated[Openings | UnsetType, SinceLevel(MATCH_DETAILS)] = UNSET
    #: For an audit, the match that it repeats.
    audit_of: Annotated[str | UnsetType, SinceLevel(ORIGINS)] = UNSET
    #: Set if the pipeline has played the match, and no test or tournament has counted it.
    is_routine: Annotated[bool | UnsetType, SinceLevel(EXPIRING_DETAILS)] = UNSET


class PairStanding(Struct, frozen=True, gc=False):
    """The total of all matches between two players (a < b) in a config."""

    config: str
    a: str
    b: str
    tally: tuple[Tally, ...] = ()
    histogram: tuple[int, ...] = ()
    matches: int = 0


def pair_key(config: str, player: str, opponent: str) -> str:
    """Return the key of the standing of two players, regardless of their order."""
    return f"{config} {min(player, opponent)} {max(player, opponent)}"

"""Row types for matches and for their totals per pair of players."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.feature_levels import MATCH_PLANS
from statemachine.types import MatchResult, Tally
from statemachine.versioned_structs import SinceLevel


class InPlan(Struct, frozen=True, gc=False):
    """The plan (tournament or A/B test) for which a match was played, and the pairing within that plan."""

    #: The ID of the tournament or A/B test.
    plan: str
    #: The ID of the pairing.
    meeting: str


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

"""The rows of matches and of their sums."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.feature_levels import Since
from statemachine.types import MatchResult, Tally


class InPlan(Struct, frozen=True, gc=False):
    """The plan that a match was played for, and which of its matches it belongs to."""

    plan: str
    meeting: str


class Match(Struct, frozen=True, gc=False):
    match: str
    config: str
    result: MatchResult
    at_ms: int
    peer: str = ""
    #: the gauntlet that counted it, if one did
    gauntlet: str = ""
    voided: str = ""
    #: not written for the others
    counted: Annotated[InPlan | UnsetType, Since(2)] = UNSET


class PairStanding(Struct, frozen=True, gc=False):
    """The sum of all matches of two participants (a < b) in a config."""

    config: str
    a: str
    b: str
    tally: tuple[Tally, ...] = ()
    histogram: tuple[int, ...] = ()
    matches: int = 0


def pair_key(config: str, one: str, other: str) -> str:
    """Of the games of two participants, whoever is named first."""
    return f"{config} {min(one, other)} {max(one, other)}"

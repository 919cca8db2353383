"""Commands for the matches from which ratings are computed."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import Base
from statemachine.types import Id, MatchResult, Natural, Ref, Short


class RecordMatch(Base, frozen=True, tag="match.record"):
    """Record the games between two players. Each match ID is counted only once."""

    match: Id
    config: Id
    result: MatchResult
    peer: Annotated[str, Meta(max_length=128)] = ""


class VoidMatch(Base, frozen=True, tag="match.void"):
    """Void a match, subtracting its results from the standings."""

    match: Id
    reason: Short


class VoidNodeMatches(Base, frozen=True, tag="match.void.node"):
    """Void all matches that a node reported since a given time, subtracting their results from the standings."""

    peer: Ref
    reason: Annotated[str, Meta(min_length=1, max_length=256)]
    #: The start time, on the cluster clock.
    since_ms: Natural = 0

"""Commands for the matches from which ratings are computed."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import BASE_LEVEL, MATCH_CORRECTIONS
from statemachine.types import Id, MatchResult, Natural, Ref, Scope, Short


class RecordMatch(BaseCommand, frozen=True, tag="match.record"):
    """Record the games between two players. Each match ID is counted only once."""

    required_level = BASE_LEVEL
    required_scope = Scope.SUBMIT

    #: The ID of the match.
    match: Id
    config: Id
    result: MatchResult
    #: The node that played the games.
    peer: Annotated[str, Meta(max_length=128)] = ""


class VoidMatch(BaseCommand, frozen=True, tag="match.void"):
    """Void a match, subtracting its results from the standings."""

    required_level = BASE_LEVEL
    required_scope = Scope.ADMIN

    match: Id
    reason: Short


class VoidNodeMatches(BaseCommand, frozen=True, tag="match.void.node"):
    """Void all matches that a node reported since a given time, subtracting their results from the standings."""

    required_level = MATCH_CORRECTIONS
    required_scope = Scope.ADMIN

    peer: Ref
    reason: Annotated[str, Meta(min_length=1, max_length=256)]
    #: The start time, on the cluster clock.
    since_ms: Natural = 0

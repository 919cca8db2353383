"""API types for the match results on which ratings are based, and for comparing the results of different nodes."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Cursor, Outcome, Seconds
from ringrift_cluster.protocol.writes import DeduplicatedWrite, Post, Write
from statemachine.query_results import Deviation, Repeated
from statemachine.schema.matches import Match
from statemachine.types import Id, Scope, Short


class NodeResults(Struct, frozen=True):
    """A comparison of each node's results with the others', most anomalous first, and the audited evaluations.

    An audit repeats an evaluation on another node.
    """

    #: The comparison of each node's results with those of the other nodes.
    nodes: list[Deviation]
    #: The evaluations that were repeated on another node.
    audits: list[Repeated]


class NodeVoiding(DeduplicatedWrite[Outcome], frozen=True, kw_only=True):
    """Exclude a node's matches from the ratings.

    The games of these matches are atomically removed from the totals and from evaluations that are still running. With
    `max_age_seconds`, only matches up to that age are excluded. `result` is the number of matches voided. Expired
    matches cannot be voided; see `expired` of `GET /matches`.
    """

    route = Post(
        "/matches/void",
        Scope.ADMIN,
        "elo",
        client_method="void_node_matches",
        example={"node_id": "gpu-1", "reason": "faulty memory", "max_age_seconds": 86_400},
        example_result=12,
    )

    node_id: Id
    reason: Annotated[str, Meta(min_length=1, max_length=256)]
    #: Void only the matches recorded within this many seconds. 0 voids all of them.
    max_age_seconds: Seconds = 0


class MatchFilter(Cursor, frozen=True, kw_only=True):
    config: Annotated[str, Meta(max_length=64, description="Filter by config.")] = ""
    player: Annotated[
        str,
        Meta(max_length=128, description="Filter by player: a baseline, or a model's sha256 or a prefix of it."),
    ] = ""


class MatchList(Struct, frozen=True):
    """A page of matches with their results. A voided match includes the reason and is excluded from all statistics."""

    matches: list[Match]
    next: str
    #: The number of matches of any player that have expired. The ratings still count them.
    expired: int = 0


class Voiding(Write[Outcome], frozen=True):
    """Exclude a match from the ratings.

    Only the games of this match are subtracted from the totals. `result` is false if the match was already voided.
    """

    route = Post(
        "/elo/void",
        Scope.ADMIN,
        "elo",
        client_method="void_match",
        example={"match_id": "m-1", "reason": "its engine was broken"},
    )

    match_id: Id
    reason: Short

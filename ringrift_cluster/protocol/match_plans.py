"""API types shared by tournaments and A/B tests."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Cursor, GameConfigSelector
from statemachine.types import Count, Id, Priority, Text

PlanReason = Annotated[str, Meta(max_length=200)]


class NewPlan(GameConfigSelector, frozen=True, kw_only=True):
    """The game config and the priority of a new tournament or A/B test."""

    #: The priority of the evaluation jobs. Default: slightly below the priority of gating matches.
    priority: Priority | None = None
    description: Text = ""


class PlanFilter(Cursor, frozen=True, kw_only=True):
    config: Annotated[str, Meta(max_length=64, description="Filter by game config.")] = ""
    status: Annotated[
        str, Meta(max_length=16, description="Filter by status: running, completed, cancelled or abandoned.")
    ] = ""


class ExternalGameResults(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The results of externally played games: either the win and draw counts, or the winner of a single game."""

    #: Reports with the same ID are recorded only once.
    game_id: Id
    wins_a: Count = 0
    wins_b: Count = 0
    draws: Count = 0
    #: The winner of a single game, or `draw`. Use it instead of the counts.
    winner: Annotated[str, Meta(max_length=128)] = ""
    #: The worker that reports the games.
    worker_id: Annotated[str, Meta(max_length=128)] = ""

"""API types shared by tournaments and A/B tests."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from ringrift_cluster.protocol.base import Cursor, GameConfigSelector, Scalar
from statemachine.types import Count, Id, Priority, Short, Text

PlanReason = Annotated[str, Meta(max_length=200)]


class NewPlan(GameConfigSelector, frozen=True, kw_only=True):
    """The config, the priority and the conditions of a new tournament or A/B test."""

    #: The priority of the evaluation jobs. Default: slightly below the priority of gating tests.
    priority: Priority | None = None
    description: Text = ""
    #: Parameters of the evaluation program for these games only, such as the time control or the book. A value that
    #: selects code requires the admin scope.
    params: Annotated[dict[Short, Scalar], Meta(max_length=64)] | UnsetType = UNSET
    #: The code version that provides the referee and the book, as a commit or digest prefix. Default: the selected
    #: version. Any other version requires the admin scope.
    referee: Short | UnsetType = UNSET


class PlanFilter(Cursor, frozen=True, kw_only=True):
    config: Annotated[str, Meta(max_length=64, description="Filter by config.")] = ""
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

"""Commands with which the leader keeps single nodes and voided games from deciding a gating test or A/B test."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import NODE_REVIEWS, VERDICT_WITHDRAWAL
from statemachine.types import Count, HoldKind, Ref, Scope, Short

#: Maximum number of nodes that a hold lists.
MAX_HELD_NODES = 64


class ExcludeNode(BaseCommand, frozen=True, tag="test.exclude"):
    """Exclude a node from a running test: void its games in the test, and stop its jobs of the test."""

    required_level = NODE_REVIEWS
    required_scope = Scope.ADMIN

    test: Ref
    peer: Ref
    reason: Short


class HoldVerdict(BaseCommand, frozen=True, tag="test.hold"):
    """Record why a running test waits for games from other nodes, or that it no longer waits if `hold` is None."""

    required_level = NODE_REVIEWS
    required_scope = Scope.ADMIN

    test: Ref
    hold: HoldKind | None = None
    nodes: Annotated[tuple[Ref, ...], Meta(max_length=MAX_HELD_NODES)] = ()
    reason: Short = ""


class RecheckVerdict(BaseCommand, frozen=True, tag="test.recheck"):
    """Keep or withdraw the verdict of a finished test after some of its games were voided."""

    required_level = VERDICT_WITHDRAWAL
    required_scope = Scope.ADMIN

    test: Ref
    #: Number of games that still counted when the verdict was checked.
    games: Count
    withdraw: bool

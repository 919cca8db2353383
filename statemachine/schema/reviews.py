"""The part of a gating test or A/B test that records how far its nodes and its verdict can be trusted."""

from __future__ import annotations

from msgspec import Struct

from statemachine.types import HoldKind


class ExcludedNode(Struct, frozen=True, gc=False):
    """A node that gets no more jobs of a test, and whose games in that test are void."""

    node: str
    reason: str
    at_ms: int


class FailingNode(Struct, frozen=True, gc=False):
    """A node on which the latest job of a test failed."""

    node: str
    #: Number of consecutive failures.
    count: int
    #: The time of the latest failure.
    at_ms: int
    #: The first line of the latest error.
    error: str


class VerdictHold(Struct, frozen=True, gc=False):
    """The reason that a test waits for games from other nodes before it accepts a verdict."""

    kind: HoldKind
    #: The nodes whose games need confirmation. The test's jobs go to other nodes if there are any.
    nodes: tuple[str, ...]
    reason: str
    since_ms: int


class Review(Struct, frozen=True, gc=False, omit_defaults=True):
    """The nodes that a test avoids, and whether its verdict is postponed or withdrawn."""

    excluded: tuple[ExcludedNode, ...] = ()
    #: The nodes on which the test's jobs fail, most recent failure last.
    failing: tuple[FailingNode, ...] = ()
    hold: VerdictHold | None = None
    #: Whether games were voided after the test had ended, and the leader has yet to check the verdict again.
    needs_recheck: bool = False
    #: When a verdict was last withdrawn because its games were voided, or 0 if none was.
    withdrawn_at_ms: int = 0
    #: Whether the test's status is a withdrawn verdict, which is the case for a gating test that could not continue.
    is_status_withdrawn: bool = False

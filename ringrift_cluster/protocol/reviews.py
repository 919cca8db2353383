"""API types that qualify the verdict of an A/B test or a gating test. Player `a` is the first player or candidate."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct

from statemachine.schema.reviews import VerdictHold


class FaultCounts(Struct, frozen=True):
    """The numbers of games in which each player crashed or lost on time."""

    crashes_a: int
    crashes_b: int
    time_losses_a: int
    time_losses_b: int


class NodeReview(Struct, frozen=True):
    """The results and the problems of one node in a test."""

    #: Empty for games that were reported without a node.
    node: str
    #: Number of games that count.
    games: int
    #: The fraction of the points that `a` scored. Null if no games count.
    score: float | None
    #: The crashes and time losses in the games that count. Null if the node has not reported any counts of them.
    faults: FaultCounts | None
    voided_games: int
    #: The crashes and time losses in the voided games. Null if `faults` is null.
    voided_faults: FaultCounts | None
    #: Why the node is excluded from the test. Empty if the node is not excluded.
    exclusion_reason: str
    #: Number of the test's jobs that have failed on the node since its last successful job.
    failed_jobs: int
    #: The first line of the error of the latest failed job. Empty if `failed_jobs` is 0.
    error: str


class BookStatus(Struct, frozen=True):
    """The opening book of a test, as the evaluation program describes it."""

    #: Number of distinct openings.
    size: int
    #: Whether a repeated opening produces the same games.
    deterministic: bool
    #: Whether the test has run out of openings. The test then ends if its games are deterministic, and otherwise
    #: repeats the openings.
    exhausted: bool


class VerdictReview(Struct, frozen=True):
    """The crashes, time losses, nodes and opening book behind the result of an A/B test or a gating test."""

    #: The crashes and time losses in the games that count. Null if the evaluation program has not reported them.
    faults: FaultCounts | None = None
    voided_games: int = 0
    #: The nodes that have played for the test, are excluded from it or fail its jobs, sorted by name.
    nodes: list[NodeReview] = []
    #: Null if the evaluation program has not reported the size of its book.
    book: BookStatus | None = None
    #: Why a running test waits for games from other nodes. Null if the test does not wait.
    hold: VerdictHold | None = None
    #: Whether games were voided after the test ended, and the leader has yet to check the verdict again.
    needs_recheck: bool = False
    #: When a verdict was last withdrawn because its games were voided, or 0 if none was.
    withdrawn_at_ms: int = 0
    #: Whether `status` is a withdrawn verdict, which is the case for a gating test that could not continue.
    is_status_withdrawn: bool = False
    #: The recorded reason for the end of the test. It can have many lines, such as the end of a build log.
    reason: str = ""
    #: One line of text for each circumstance that qualifies the result, such as a hold or an excluded node.
    notes: list[str] = []
    #: Whether the test's matches have expired, so that `faults`, `nodes` and `book` are unknown.
    has_expired: bool = False


def describe_unchecked_versions(digests: Sequence[str] = ()) -> str:
    """Return the caveat for the results of code versions, or of the local code, whose games may repeat."""
    code = " or ".join(f"version {digest[:12]}" for digest in digests) or "this code"
    return (
        f"no trial has shown that the evaluation games of {code} differ, and repeated games distort verdicts and "
        "ratings; choose each opening with {seed}, and check with `ringrift-node projects update --try`"
    )

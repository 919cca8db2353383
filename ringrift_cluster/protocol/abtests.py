"""API types for A/B tests, which compare two players or two search settings of one model."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.conditions import PlayingConditions
from ringrift_cluster.protocol.match_plans import ExternalGameResults, NewPlan, PlanReason
from ringrift_cluster.protocol.reviews import VerdictReview
from ringrift_cluster.protocol.sprt import SprtBounds, SprtStatus
from ringrift_cluster.protocol.writes import Post, Write
from statemachine.types import GauntletId, Scope, Text

#: The smallest Elo difference that a two-sided test detects by default.
DEFAULT_ELO = 35


class AbTest(Struct, frozen=True):
    """The status of an A/B test. `elo` is the estimated Elo advantage of `a` over `b`.

    `elo_low` and `elo_high` bound the confidence interval at the level `confidence`. `winner` is empty unless the test
    is completed and has shown one player to be stronger. In a one-sided SPRT, `winner` is the player to keep: `a` if H1
    is accepted, and `b` if H0 is accepted.
    """

    test_id: str
    config: str
    #: One of: running, completed, cancelled, abandoned.
    status: str
    #: The first player.
    a: str
    #: The second player.
    b: str
    winner: str
    #: A one-sentence summary of the result so far.
    verdict: str
    #: Number of games played so far.
    games: int
    #: The maximum number of games, or the exact number if `fixed` is true.
    target_games: int
    #: Whether the test plays a fixed number of games instead of stopping early.
    fixed: bool
    wins_a: int
    draws: int
    wins_b: int
    #: The fraction of the points that `a` scored.
    score: float
    elo: float
    elo_low: float
    elo_high: float
    confidence: float
    description: str
    #: Short display names of both players.
    names: dict[str, str]
    #: The state of the SPRT. Null for a test with a fixed number of games.
    sprt: SprtStatus | None = None
    #: The number of game pairs in which `a` scored 0, 0.5, 1, 1.5 and 2 points. With more than two players, the list
    #: has one count per half point of a game group. Empty unless all games were reported in groups.
    pairs: list[int] = []
    #: Number of evaluation jobs that are running for the test.
    running_jobs: int = 0
    started_at_ms: int = 0
    finished_at_ms: int = 0
    #: The totals of the other counts that the evaluation program reported, such as crashes, in the games that count.
    #: Only the status of a single test has them, and they omit expired work items. `review` has the lasting totals of
    #: crashes.
    counts: dict[str, int] = {}
    #: The conditions of all games. Null if the test recorded none, and follows the current settings.
    conditions: PlayingConditions | None = None
    #: The crashes, time losses, nodes and opening book behind the result.
    review: VerdictReview | None = None


class NewAbTest(NewPlan, Write[AbTest], frozen=True, kw_only=True):
    """Start an A/B test between two players.

    Each player plays both sides of every opening. The A/B test runs in parallel with other evaluations and is not
    stopped by a promotion. Repeating the same request has no effect.

    `model_a` and `model_b` are player names as in a tournament, such as `g12` and `champion`, or `g12@gumbel-mcts:16`
    and `g12@gumbel-mcts:64`. `git:COMMIT` is a code version that has been uploaded, and options follow a comma, as in
    `current,Hash=64`.

    The test stops as soon as it shows that one player is stronger, or that the difference is less than `elo`. If
    `fixed` is true, all games are played. If `sprt` is set, a one-sided SPRT decides between its two hypotheses.
    """

    route = Post(
        "/abtest/create",
        Scope.SUBMIT,
        "abtests",
        example={"config": "connect-four", "test_id": "deeper-1", "model_a": "champion", "model_b": "random"},
    )

    test_id: GauntletId | None = None
    #: The first player.
    model_a: Text
    #: The second player.
    model_b: Text
    #: The maximum number of games, or the exact number if `fixed` is true. Default: 1,000, or 1,000,000 with `sprt`.
    #: It is rounded up to whole groups of games.
    target_games: Annotated[int, Meta(ge=2, le=10**6)] | UnsetType = UNSET
    #: Play all `target_games` instead of stopping as soon as the result is significant.
    fixed: bool = False
    #: The smallest Elo difference to detect. Halving it requires about four times as many games.
    elo: Annotated[int, Meta(ge=1, le=4_000)] = DEFAULT_ELO
    #: The required confidence level of the result.
    confidence_threshold: Annotated[float, Meta(ge=0.501, le=0.999)] = 0.95
    #: The hypotheses of a one-sided SPRT. They replace `elo`, and `confidence_threshold` then applies only to the
    #: reported confidence interval.
    sprt: SprtBounds | UnsetType = UNSET


class AbTestQuery(View, frozen=True, kw_only=True):
    test_id: Annotated[str, Meta(max_length=80, description="The ID of the A/B test. Default: the newest test.")] = ""


class AbTestList(Struct, frozen=True):
    """A page of A/B tests, newest first."""

    tests: list[AbTest]
    next: str


class AbTestGames(ExternalGameResults, Write[Outcome], frozen=True, kw_only=True):
    """Record A/B test games that were played outside the cluster.

    The games count toward the A/B test and the ratings. Submissions are deduplicated by `game_id`. `winner` is model_a,
    model_b or draw.
    """

    route = Post(
        "/abtest/result",
        Scope.SUBMIT,
        "abtests",
        example={"test_id": "deeper-1", "game_id": "arena-78", "winner": "model_a"},
        example_result={"match": "arena-78"},
    )

    test_id: GauntletId


class AbTestCancel(Write[Outcome], frozen=True):
    """Cancel an A/B test.

    Pending work items are removed from the queue. Games that were already recorded still count toward the ratings.
    """

    route = Post(
        "/abtest/cancel",
        Scope.SUBMIT,
        "abtests",
        client_method="abtest_cancel",
        example={"test_id": "deeper-1", "reason": "the wrong models"},
        example_result="cancelled",
    )

    test_id: GauntletId
    reason: PlanReason = ""

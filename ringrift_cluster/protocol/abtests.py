"""API types for A/B tests, which compare two players or two search settings of one model."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Scalar, View
from ringrift_cluster.protocol.match_plans import Games, NewPlan, PlanReason
from statemachine.types import GauntletId, Short


class NewAbTest(NewPlan, frozen=True, kw_only=True):
    """A request to start an A/B test.

    `model_a` and `model_b` are player names as in a tournament, such as `g12` and `champion`, or `g12@gumbel-mcts:16`
    and `g12@gumbel-mcts:64`.

    The test stops as soon as it shows that one player is stronger, or that the difference is less than `elo`. If
    `fixed` is true, all games are played.
    """

    test_id: GauntletId | None = None
    model_a: Short
    model_b: Short
    #: The maximum number of games, or the exact number if `fixed` is true.
    target_games: Annotated[int, Meta(ge=2, le=10**6)] = 1_000
    fixed: bool = False
    #: The smallest Elo difference to detect. Halving it requires about four times as many games.
    elo: Annotated[int, Meta(ge=1, le=4_000)] = 35
    #: The required confidence level of the result.
    confidence_threshold: Annotated[float, Meta(ge=0.501, le=0.999)] = 0.95


class AbTest(Struct, frozen=True):
    """The status of an A/B test. `elo` is the estimated Elo advantage of `a` over `b`.

    `elo_low` and `elo_high` bound the confidence interval at the level `confidence`. `winner` is empty until one player
    is shown to be stronger.
    """

    test_id: str
    config: str
    status: str
    a: str
    b: str
    winner: str
    #: A one-sentence summary of the result so far.
    verdict: str
    games: int
    target_games: int
    fixed: bool
    wins_a: int
    draws: int
    wins_b: int
    score: float
    elo: float
    elo_low: float
    elo_high: float
    confidence: float
    description: str
    #: Short display names of both players.
    names: dict[str, str]


class AbTestQuery(View, frozen=True, kw_only=True):
    test_id: Annotated[str, Meta(max_length=80, description="The ID of the A/B test. Default: the newest test.")] = ""


class AbTestList(Struct, frozen=True):
    """A page of A/B tests, newest first."""

    tests: list[AbTest]
    next: str


class AbTestGames(Games, frozen=True, kw_only=True):
    """Externally played games to record for an A/B test. `winner` is model_a, model_b or draw."""

    test_id: GauntletId
    #: Accepted for compatibility with older scripts, but not stored.
    game_length: int = 0
    metadata: dict[Short, Scalar] = {}


class AbTestCancel(Struct, frozen=True, forbid_unknown_fields=True):
    test_id: GauntletId
    reason: PlanReason = ""

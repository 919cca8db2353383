"""API types for gauntlets: gating tests of a model against the champion or another opponent."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.conditions import PlayingConditions
from ringrift_cluster.protocol.match_plans import PlanFilter, PlanReason
from ringrift_cluster.protocol.models import ModelName
from ringrift_cluster.protocol.reviews import VerdictReview
from ringrift_cluster.protocol.writes import Post, Write
from statemachine.schema.gauntlets import Gauntlet
from statemachine.types import GauntletId, Id, Scope


class Thoroughness(StrEnum):
    """The number of games in a manually started gauntlet. More games detect smaller Elo differences."""

    #: 40 games. This gives a rough Elo estimate, but rarely a decision.
    QUICK = "quick"
    #: 50 games. With the default bounds, 4 of 10 models that are 140 Elo stronger are accepted.
    STANDARD = "standard"
    #: 100 games. With the default bounds, 9 of 10 models that are 140 Elo stronger are accepted.
    THOROUGH = "thorough"


class GauntletRun(Write[Outcome], frozen=True, kw_only=True):
    """Start a gating test for a candidate model.

    The defaults are the newest candidate, the champion and the config's gate bounds. Mode `quick` plays 40 games,
    `standard` 50, and `thorough` 100, plus the remaining games of the last opening.

    The test is `inconclusive` if its SPRT has not reached a bound by then. Mode `quick` detects only large Elo
    differences.

    A test with fewer games than `gate.floor_games`, or against an opponent other than the champion, neither promotes
    nor rejects the candidate, which still plays its regular gating test.
    """

    route = Post(
        "/gauntlet/run",
        Scope.SUBMIT,
        "gauntlets",
        example={"config": "connect-four", "gauntlet_id": "g-2", "mode": "standard"},
        example_result={"gauntlet": "g-2", "status": "running"},
    )

    config: Id
    gauntlet_id: GauntletId | None = None
    #: Determines the maximum number of games.
    mode: Thoroughness = Thoroughness.STANDARD
    #: The candidate model.
    model: ModelName | None = None
    #: A player name as in a tournament: `g12`, `g12@gumbel-mcts:64`, `<sha256>@<harness>` or a baseline such as
    #: `random`.
    opponent: Id | None = None
    #: Overrides the maximum number of games that `mode` sets.
    cap_games: Annotated[int, Meta(ge=2, le=10**6)] | None = None
    #: Recorded in the event.
    reason: Annotated[str, Meta(max_length=160)] = ""


class GauntletFilter(PlanFilter, frozen=True, kw_only=True):
    status: Annotated[
        str,
        Meta(max_length=16, description="Filter by status: running, accepted, rejected, inconclusive or abandoned."),
    ] = ""
    gauntlet_id: Annotated[str, Meta(max_length=80, description="Return only the gauntlet with this ID.")] = ""


class GauntletQuery(View, frozen=True, kw_only=True):
    gauntlet_id: Annotated[str, Meta(max_length=80, description="The ID of the gauntlet. Default: the newest.")] = ""


class GauntletCancel(Write[Outcome], frozen=True):
    """Cancel a running gating test.

    The test becomes `abandoned`, and its unfinished evaluations are cancelled. The candidate is neither promoted nor
    rejected. If the opponent was the champion, the candidate is tested again later, as after a failed test.
    """

    route = Post(
        "/gauntlet/cancel",
        Scope.ADMIN,
        "gauntlets",
        client_method="gauntlet_cancel",
        example={"gauntlet_id": "g-0", "reason": "the wrong opponent"},
        example_result="abandoned",
    )

    gauntlet_id: GauntletId
    reason: PlanReason = ""


class Statistic(Struct, frozen=True):
    """The state of an SPRT. The log-likelihood ratio `llr` accepts the candidate at `upper` and rejects it at `lower`.

    `elo` is the candidate's Elo advantage in these games, and `elo_low` to `elo_high` is its 95 % confidence interval.
    """

    llr: float
    lower: float
    upper: float
    elo: float = 0.0
    elo_low: float = 0.0
    elo_high: float = 0.0
    #: The number of game pairs in which the candidate scored 0, 0.5, 1, 1.5 and 2 points. With more than two players,
    #: the list has one count per half point of a game group. Empty unless all games were reported in groups.
    pairs: list[int] = []


class GauntletList(Struct, frozen=True):
    """A page of gauntlets (gating tests)."""

    gauntlets: list[Gauntlet]
    next: str
    #: The SPRT state of each gauntlet, by gauntlet ID.
    readings: dict[str, Statistic] = {}
    #: The short display name, such as `g12`, of each model in these gauntlets, by sha256.
    names: dict[str, str] = {}
    #: The conditions of each gauntlet, by gauntlet ID. Null if the gauntlet recorded none.
    conditions: dict[str, PlayingConditions | None] = {}
    #: The crashes, time losses, nodes and opening book of each gauntlet, by gauntlet ID.
    reviews: dict[str, VerdictReview] = {}

"""The row type for match plans, which are tournaments and two-player A/B tests."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.commands.origins import RowOrigin
from statemachine.commands.plans import OneSidedSprt, StartPlan
from statemachine.feature_levels import EXACT_LLR, NODE_REVIEWS, ORIGINS, PLAN_OPTIONS, REASON_CODES, TEST_CONDITIONS
from statemachine.schema.conditions import Conditions
from statemachine.schema.reviews import Review
from statemachine.types import ReasonCode, TextEnum
from statemachine.versioned_structs import SinceLevel


class PlanStatus(TextEnum):
    RUNNING = "running"
    #: The games have determined the result.
    COMPLETED = "completed"
    CANCELLED = "cancelled"
    #: Too few of the plan's matches could be played.
    ABANDONED = "abandoned"


class ForfeitedMatch(Struct, frozen=True, gc=False):
    """A match that could not be played. `player` is at fault and is withdrawn, or is empty if the fault is unknown."""

    meeting: str
    player: str
    reason: str


class Plan(Struct, frozen=True, gc=False):
    """A plan of matches. Its bracket, standings and result are derived from this row and the recorded matches."""

    spec: StartPlan
    status: PlanStatus
    seq: int
    started_at_ms: int
    forfeits: tuple[ForfeitedMatch, ...] = ()
    finished_at_ms: int = 0
    reason: str = ""
    winner: str = ""
    #: Set if the SPRT uses the exact log-likelihood ratio instead of the normal approximation.
    exact_llr: Annotated[bool | UnsetType, SinceLevel(EXACT_LLR)] = UNSET
    #: The hypotheses of a one-sided sequential test. Unset for all other plans.
    sprt: Annotated[OneSidedSprt | UnsetType, SinceLevel(PLAN_OPTIONS)] = UNSET
    #: The options of each player that has any. Unset if no player has options.
    options: Annotated[dict[str, dict[str, str]] | UnsetType, SinceLevel(PLAN_OPTIONS)] = UNSET
    #: The nodes that the test avoids, and whether its verdict is postponed or withdrawn. Omitted if there is no doubt.
    review: Annotated[Review | UnsetType, SinceLevel(NODE_REVIEWS)] = UNSET
    #: The settings with which all games are played. Unset if the config had no settings when the test started.
    conditions: Annotated[Conditions | UnsetType, SinceLevel(TEST_CONDITIONS)] = UNSET
    #: Who created the plan, and why. Omitted before feature level 6.
    origin: Annotated[RowOrigin | UnsetType, SinceLevel(ORIGINS)] = UNSET
    #: The code for `reason`.
    reason_code: Annotated[ReasonCode | UnsetType, SinceLevel(REASON_CODES)] = UNSET

"""The row type for gauntlets, the gating tests of candidate models."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.origins import RowOrigin
from statemachine.feature_levels import (
    EXACT_LLR,
    EXPIRING_DETAILS,
    NODE_REVIEWS,
    ORIGINS,
    REASON_CODES,
    TEST_CONDITIONS,
)
from statemachine.schema.conditions import Conditions
from statemachine.schema.reviews import Review
from statemachine.types import Evidence, ReasonCode, Tally, TextEnum
from statemachine.versioned_structs import SinceLevel


class GauntletStatus(TextEnum):
    """The state or verdict of a gating test."""

    RUNNING = "running"
    ACCEPTED = "accepted"
    REJECTED = "rejected"
    INCONCLUSIVE = "inconclusive"
    #: The evaluation jobs failed, so the candidate's strength is unknown.
    ABANDONED = "abandoned"
    #: The champion changed during the match. A model that is still a candidate is tested again.
    SUPERSEDED = "superseded"


class Gauntlet(Struct, frozen=True, gc=False):
    """A gating test, which decides whether a candidate model replaces the champion."""

    #: The players and the test parameters.
    spec: StartGauntlet
    status: GauntletStatus
    seq: int
    started_at_ms: int
    #: The results against the opponent, from the candidate's point of view.
    tally: tuple[Tally, ...] = ()
    #: Element h is the number of groups of games in which the candidate scored h half points.
    histogram: tuple[int, ...] = ()
    #: Number of games played against each baseline.
    baseline_games: dict[str, int] = {}
    finished_at_ms: int = 0
    #: The statistics on which the decision was based.
    evidence: Evidence | None = None
    #: Set if the SPRT uses the exact log-likelihood ratio instead of the normal approximation.
    exact_llr: Annotated[bool | UnsetType, SinceLevel(EXACT_LLR)] = UNSET
    #: The nodes that the test avoids, and whether its verdict is postponed or withdrawn. Omitted if there is no doubt.
    review: Annotated[Review | UnsetType, SinceLevel(NODE_REVIEWS)] = UNSET
    #: The settings with which all games are played. Unset if the config had no settings when the test started.
    conditions: Annotated[Conditions | UnsetType, SinceLevel(TEST_CONDITIONS)] = UNSET
    #: Who created the match, and why. Omitted before feature level 6.
    origin: Annotated[RowOrigin | UnsetType, SinceLevel(ORIGINS)] = UNSET
    #: The code for the note of `evidence`.
    reason_code: Annotated[ReasonCode | UnsetType, SinceLevel(REASON_CODES)] = UNSET
    #: Set once the test's single matches have been deleted. Its totals and its evidence remain.
    matches_expired: Annotated[bool | UnsetType, SinceLevel(EXPIRING_DETAILS)] = UNSET

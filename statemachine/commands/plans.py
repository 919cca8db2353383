"""Commands for match plans, which are tournaments and two-player A/B tests."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import MATCH_PLANS, PLAN_OPTIONS, REASON_CODES, TEST_CONDITIONS, UNPLAYABLE_TESTS
from statemachine.types import (
    Count,
    Format,
    GauntletId,
    Id,
    MatchResult,
    Params,
    Priority,
    ReasonCode,
    Scope,
    Short,
    Text,
    Value,
)

#: The largest magnitude of an SPRT bound in normalized Elo.
MAX_NORMALIZED_ELO = 200


class OneSidedSprt(Value, frozen=True):
    """The first player's Elo advantage under H0 and under H1, and the error rates. All numbers are in thousandths."""

    elo0_milli: Annotated[int, Meta(ge=-4_000_000, le=4_000_000)]
    elo1_milli: Annotated[int, Meta(ge=-4_000_000, le=4_000_000)]
    #: Whether the hypotheses are in normalized Elo instead of logistic Elo.
    normalized: bool = False
    alpha_milli: Annotated[int, Meta(ge=1, le=499)] = 50
    beta_milli: Annotated[int, Meta(ge=1, le=499)] = 50


class StartPlan(BaseCommand, frozen=True, tag="plan.start"):
    """Start a tournament or an A/B test among players of a config. List the strongest players first."""

    required_level = MATCH_PLANS
    required_scope = Scope.SUBMIT

    plan: GauntletId
    config: Id
    format: Format
    players: Annotated[tuple[Id, ...], Meta(min_length=2, max_length=256)]
    #: Number of games per match. For a sequential test, this is the maximum.
    games: Annotated[int, Meta(ge=1, le=10**6)]
    #: Number of rounds in a Swiss tournament. If 0, enough rounds are played to determine one winner.
    rounds: Annotated[int, Meta(ge=0, le=256)] = 0
    #: The Elo difference that a sequential test should detect, and the test's error rate in thousandths.
    elo: Annotated[int, Meta(ge=1, le=4_000)] = 35
    error_milli: Annotated[int, Meta(ge=1, le=499)] = 50
    #: Priority of the plan's evaluation items. Default: slightly below that of the config's gating tests.
    priority: Priority | None = None
    note: Text = ""


class StartPlan2(StartPlan, frozen=True, tag="plan.start.2"):
    """Version 2 of StartPlan: a sequential test can be one-sided, and players can have options."""

    required_level = PLAN_OPTIONS
    required_scope = Scope.SUBMIT

    #: The hypotheses of a one-sided test, which replace `elo`.
    sprt: OneSidedSprt | None = None
    #: The options of each player that has any. They are passed to the evaluation program.
    options: Annotated[dict[Id, Params], Meta(max_length=256)] = {}


class ConditionOverrides(Value, frozen=True):
    """The conditions of one match plan that differ from the settings of its config."""

    #: Parameters that replace those of the stage.
    params: Params = {}
    #: The digest of the code version whose evaluation program plays the games. Default: the selected version.
    version: Short = ""


class StartPlan3(StartPlan2, frozen=True, tag="plan.start.3"):
    """Version 3 of StartPlan: the plan can have its own parameters and code version."""

    required_level = TEST_CONDITIONS
    required_scope = Scope.SUBMIT

    overrides: ConditionOverrides = ConditionOverrides()


class PinTemplate(BaseCommand, frozen=True, tag="template.pin"):
    """Store an immutable copy of a job template and its code version, which work items can then refer to."""

    required_level = TEST_CONDITIONS
    required_scope = Scope.ADMIN

    template: Id
    config: Id
    #: The digest of the code version. Default: the version that a new job of the config would run.
    version: Short = ""


class RecordPlanGames(BaseCommand, frozen=True, tag="plan.match"):
    """Record externally played games for a plan's match and for the ratings. Each match ID is counted only once."""

    required_level = MATCH_PLANS
    required_scope = Scope.SUBMIT

    match: Id
    plan: Id
    meeting: Id
    result: MatchResult
    peer: Annotated[str, Meta(max_length=128)] = ""


class ForfeitMatch(BaseCommand, frozen=True, tag="plan.forfeit"):
    """Record that a match of a plan cannot be played.

    The player at fault forfeits this match and all of its remaining matches. If no player is at fault, neither player
    scores.
    """

    required_level = MATCH_PLANS
    required_scope = Scope.SUBMIT

    plan: Id
    meeting: Id
    reason: Short
    player: Annotated[str, Meta(max_length=128)] = ""


class AbandonPlan(BaseCommand, frozen=True, tag="plan.abandon"):
    """End a plan without a winner, with an error that may have several lines, such as the end of a build log."""

    required_level = UNPLAYABLE_TESTS
    required_scope = Scope.ADMIN

    plan: Id
    reason: Text


class EndPlan(BaseCommand, frozen=True, tag="plan.end"):
    """Finish a plan: either completed with its result, or cancelled or abandoned with a reason."""

    required_level = MATCH_PLANS
    required_scope = Scope.SUBMIT

    plan: Id
    status: Short
    reason: Short = ""
    winner: Annotated[str, Meta(max_length=128)] = ""
    #: Number of games on which the result of a completed plan is based.
    games: Count = 0


class EndPlan2(EndPlan, frozen=True, tag="plan.end.2"):
    """Version 2 of EndPlan, with which a controller stores a code for its reason."""

    required_level = REASON_CODES
    required_scope = Scope.ADMIN

    code: ReasonCode = ReasonCode.OTHER

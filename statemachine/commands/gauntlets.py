"""Commands for gauntlets, the gating tests that decide whether a candidate model is promoted."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import BASE_LEVEL, REASON_CODES, REPEATABLE_GATING, SOUND_MODELS
from statemachine.types import Digest, Elo, Evidence, GauntletId, Id, ReasonCode, Scope, Short


class StartGauntlet(BaseCommand, frozen=True, tag="gauntlet.start"):
    """Start a gating test of a candidate model against the champion, with games against baselines for its rating."""

    required_level = BASE_LEVEL
    required_scope = Scope.SUBMIT

    #: The ID of the gauntlet.
    gauntlet: GauntletId
    config: Id
    #: The digest of the model to test.
    candidate: Digest
    #: The player that the candidate must beat.
    opponent: Id
    #: The players against which the candidate is rated, such as `random`.
    baselines: Annotated[tuple[Id, ...], Meta(max_length=8)] = ()
    #: The candidate's Elo advantage under the SPRT's hypothesis H0.
    elo0: Elo = 0
    #: The candidate's Elo advantage under H1.
    elo1: Elo = 70
    #: The probability of accepting H1 if H0 is true, in thousandths.
    alpha_milli: Annotated[int, Meta(ge=1, le=499)] = 50
    #: The probability of accepting H0 if H1 is true, in thousandths.
    beta_milli: Annotated[int, Meta(ge=1, le=499)] = 50
    #: The minimum number of games before a decision.
    floor_games: Annotated[int, Meta(ge=2, le=10**6)] = 100
    #: The maximum number of games.
    cap_games: Annotated[int, Meta(ge=2, le=10**6)] = 1000
    #: Number of games against each baseline.
    baseline_games: Annotated[int, Meta(ge=0, le=10**6)] = 40


class ConcludeGauntlet(BaseCommand, frozen=True, tag="gauntlet.conclude"):
    """Finish a gating test with its decision: accepted, rejected, inconclusive or abandoned."""

    required_level = BASE_LEVEL
    required_scope = Scope.ADMIN

    gauntlet: Id
    verdict: Short
    evidence: Evidence


class ConcludeGauntlet2(ConcludeGauntlet, frozen=True, tag="gauntlet.conclude.2"):
    """Version 2 of ConcludeGauntlet, with a code for the note of the evidence."""

    required_level = REASON_CODES
    required_scope = Scope.ADMIN

    code: ReasonCode = ReasonCode.OTHER


class ConcludeGauntlet3(ConcludeGauntlet2, frozen=True, tag="gauntlet.conclude.3"):
    """Version 3 of ConcludeGauntlet, which can state that a collapse of the candidate has not been ruled out."""

    required_level = SOUND_MODELS
    required_scope = Scope.ADMIN

    is_sound: bool = True


class ResumeGauntlet(BaseCommand, frozen=True, tag="gauntlet.resume"):
    """Resume a gating test that finished without a decision. The games already played still count."""

    required_level = REPEATABLE_GATING
    required_scope = Scope.ADMIN

    gauntlet: Id
    cap_games: Annotated[int, Meta(ge=2, le=10**6)]

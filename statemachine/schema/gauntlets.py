"""The row type for gauntlets, the gating matches of candidate models."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.commands.gauntlets import StartGauntlet
from statemachine.feature_levels import EXACT_LLR
from statemachine.types import Evidence, Tally, TextEnum
from statemachine.versioned_structs import SinceLevel


class GauntletStatus(TextEnum):
    RUNNING = "running"
    ACCEPTED = "accepted"
    REJECTED = "rejected"
    INCONCLUSIVE = "inconclusive"
    #: The evaluation jobs failed, so the candidate's strength is unknown.
    ABANDONED = "abandoned"
    #: The champion changed during the match, so the candidate is tested again.
    SUPERSEDED = "superseded"


class Gauntlet(Struct, frozen=True, gc=False):
    spec: StartGauntlet
    status: GauntletStatus
    seq: int
    started_at_ms: int
    #: The results against the opponent, from the candidate's point of view.
    tally: tuple[Tally, ...] = ()
    histogram: tuple[int, ...] = ()
    #: Number of games played against each baseline.
    baseline_games: dict[str, int] = {}
    finished_at_ms: int = 0
    evidence: Evidence | None = None
    #: Set if the SPRT uses the exact log-likelihood ratio instead of the normal approximation.
    exact_llr: Annotated[bool | UnsetType, SinceLevel(EXACT_LLR)] = UNSET

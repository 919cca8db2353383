"""The strength trend of a config: how its successive models score against a retained reference model."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import STRENGTH_TRENDS
from statemachine.types import Digest, Id, Natural, Scope, Short, TextEnum, Value

MAX_POINTS = 48

EloDifference = Annotated[int, Meta(ge=-(10**9), le=10**9)]


class TrendVerdict(TextEnum):
    """How the strength of a config's models changes."""

    UNKNOWN = "unknown"
    IMPROVING = "improving"
    PLATEAU = "plateau"
    DECLINING = "declining"


class TrendPoint(Value, frozen=True):
    """The pooled results of one model, or of consecutive models, against one reference."""

    #: The generation at which the reference was chosen. Only points with the same value share a scale.
    reference_generation: Natural
    #: The weighted mean of the models' generations, in thousandths.
    generation_milli: Natural
    elo: EloDifference
    #: The variance of `elo`, from the games and from the scatter between models.
    variance_milli: Annotated[int, Meta(ge=1, le=10**15)]
    games: Natural


class TrendFinding(Value, frozen=True):
    """A verdict, and the measured change on which it rests."""

    verdict: TrendVerdict = TrendVerdict.UNKNOWN
    since_generation: Natural = 0
    change_elo: EloDifference = 0
    standard_error_elo: Natural = 0
    games: Natural = 0
    #: For a decline, the strength before it, relative to the reference.
    peak_elo: EloDifference = 0


class Trend(Value, frozen=True):
    """The measurements since a config last changed its line of training or the conditions of its matches."""

    #: The model against which new models play.
    reference: Digest
    reference_generation: Natural
    #: The newest generation that has been measured.
    generation: Natural
    #: The model that is estimated to be the strongest.
    best: Digest
    #: A fingerprint of the match settings. Empty if games of the trend have been voided.
    conditions: Short
    #: A cautious estimate of the best model's strength, relative to the reference.
    best_elo: EloDifference = 0
    #: Oldest first. Older points pool more models.
    points: Annotated[tuple[TrendPoint, ...], Meta(max_length=MAX_POINTS)] = ()
    finding: TrendFinding = TrendFinding()


class RecordTrend(BaseCommand, frozen=True, tag="trend.record"):
    """Replace the strength trend of a config, unless the trend has changed since the leader read it."""

    required_level = STRENGTH_TRENDS
    required_scope = Scope.ADMIN

    config: Id
    trend: Trend
    #: The `trend_seq` of the row from which the trend was computed.
    previous_seq: Natural = 0

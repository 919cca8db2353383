"""Commands for models and promotions."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import (
    BASE_LEVEL,
    BASELINE_CHECKS,
    INDEPENDENT_STAGES,
    MODEL_REPRODUCTION,
    RECORDED_RATINGS,
)
from statemachine.types import Digest, Evidence, Id, Natural, Scope, Short, Text, WorkId


class RefuseModel(BaseCommand, frozen=True, tag="model.refuse"):
    """Reject a candidate model before its gating test, because it cannot play or loses to a baseline."""

    required_level = BASELINE_CHECKS
    required_scope = Scope.ADMIN

    config: Id
    model: Digest
    reason: Text


class SkipCandidate(BaseCommand, frozen=True, tag="model.skip"):
    """Withdraw a candidate model from gating without a verdict, because a newer model has overtaken it."""

    required_level = INDEPENDENT_STAGES
    required_scope = Scope.ADMIN

    config: Id
    model: Digest


class PromoteModel(BaseCommand, frozen=True, tag="model.promote"):
    """Promote a model to champion of its config, if the champion that it was tested against is still current."""

    required_level = BASE_LEVEL
    required_scope = Scope.ADMIN

    config: Id
    model: Digest
    previous: Annotated[str, Meta(max_length=64)]
    evidence: Evidence


class RollbackModel(BaseCommand, frozen=True, tag="model.rollback"):
    """Restore a former champion."""

    required_level = BASE_LEVEL
    required_scope = Scope.ADMIN

    config: Id
    model: Digest
    previous: Digest
    reason: Short


class RecordRating(BaseCommand, frozen=True, tag="model.rating"):
    """Record the rating of a config's champion; null if no games connect the champion to a baseline."""

    required_level = RECORDED_RATINGS
    required_scope = Scope.ADMIN

    config: Id
    model: Digest
    elo: Annotated[int, Meta(ge=-(10**9), le=10**9)] | None


class KeepModel(BaseCommand, frozen=True, tag="model.keep"):
    """Set whether a model and the files needed to reproduce it are exempt from the retention settings."""

    required_level = MODEL_REPRODUCTION
    required_scope = Scope.ADMIN

    model: Digest
    keep: bool
    reason: Short = ""


class ReproduceModel(BaseCommand, frozen=True, tag="model.reproduce"):
    """Queue a repeat of a model's training run as the work item `work`."""

    required_level = MODEL_REPRODUCTION
    required_scope = Scope.SUBMIT

    model: Digest
    work: WorkId
    #: The seed of the original training run, which may be missing from that run's parameters.
    seed: Natural
    #: Whether the new model becomes a candidate, instead of only being stored as a file.
    candidate: bool = False

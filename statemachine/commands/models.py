"""Commands about models and who is champion."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import Base
from statemachine.types import Digest, Evidence, Id, Natural, Short, Text, WorkId


class RefuseModel(Base, frozen=True, tag="model.refuse"):
    """Reject a candidate before any test: it cannot play, or loses to a baseline."""

    config: Id
    model: Digest
    reason: Text


class PromoteModel(Base, frozen=True, tag="model.promote"):
    """Make a model the champion of its config, if the champion is still the one it was tested against."""

    config: Id
    model: Digest
    previous: Annotated[str, Meta(max_length=64)]
    evidence: Evidence


class RollbackModel(Base, frozen=True, tag="model.rollback"):
    """Put a former champion back."""

    config: Id
    model: Digest
    previous: Digest
    reason: Short


class RecordRating(Base, frozen=True, tag="model.rating"):
    """Record the rating of a config's champion; null if no games connect the champion to a baseline."""

    config: Id
    model: Digest
    elo: Annotated[int, Meta(ge=-(10**9), le=10**9)] | None


class KeepModel(Base, frozen=True, tag="model.keep"):
    """Keep a model and what making it again needs, whatever retention says; or no longer."""

    model: Digest
    keep: bool
    reason: Short = ""


class ReproduceModel(Base, frozen=True, tag="model.reproduce"):
    """Queue the training of a model again, as the item `work`."""

    model: Digest
    work: WorkId
    #: that of the first training, which its parameters may not name
    seed: Natural
    #: the new model is to be a candidate, and not only a file
    candidate: bool = False

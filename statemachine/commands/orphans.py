"""Commands for orphans: stored files that came from another cluster and are not registered in this one."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import Base
from statemachine.schema.models import Derivation, ModelStatus
from statemachine.types import Counts, Digest, Id, Natural, Short, Text


class ReportOrphans(Base, frozen=True, tag="orphans.report"):
    """Record how many orphans a node keeps, by holder: the node itself, and the bucket that it audits."""

    peer: Id
    files: Annotated[dict[Id, Natural], Meta(max_length=2)]


class RegisterOrphan(Base, frozen=True, tag="orphans.register"):
    """Register a file from another cluster, with the metadata that was stored next to it."""

    digest: Digest
    size_bytes: Natural
    artifact_kind: Id
    holders: Annotated[tuple[Id, ...], Meta(min_length=1, max_length=1024)]
    config: Annotated[str, Meta(max_length=64)] = ""
    name: Text = ""
    counts: Counts = {}
    #: The model that played the games, or from which the model was trained.
    parent: Annotated[str, Meta(max_length=64)] = ""
    #: The code version that produced the file.
    version: Short = ""
    #: The remaining fields apply to models, and describe them as they were in the other cluster.
    status: ModelStatus = ModelStatus.CANDIDATE
    generation: Natural | None = None
    kept: bool = False
    derivation: Derivation | None = None

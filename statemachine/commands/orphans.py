"""Commands for orphans: stored files that came from another cluster and are not registered in this one."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from statemachine.commands.base import BaseCommand
from statemachine.commands.origins import RowOrigin
from statemachine.feature_levels import ORIGINS, ORPHAN_ORIGINS, ORPHAN_REGISTRATION
from statemachine.schema.models import Derivation, ModelStatus
from statemachine.types import Counts, Digest, Id, Natural, Scope, Short, Text

MAX_REPORTED_CONFIGS = 1024


class ReportOrphans(BaseCommand, frozen=True, tag="orphans.report"):
    """Record how many orphans a node keeps, by holder: the node itself, and the bucket that it audits."""

    required_level = ORPHAN_REGISTRATION
    required_scope = Scope.NODE

    peer: Id
    files: Annotated[dict[Id, Natural], Meta(max_length=2)]


class RegisterOrphan(BaseCommand, frozen=True, tag="orphans.register"):
    """Register a file from another cluster, with the metadata that was stored next to it."""

    required_level = ORPHAN_REGISTRATION
    required_scope = Scope.ADMIN

    digest: Digest
    size_bytes: Natural
    artifact_kind: Id
    #: The nodes and buckets that have a copy.
    holders: Annotated[tuple[Id, ...], Meta(min_length=1, max_length=1024)]
    config: Annotated[str, Meta(max_length=64)] = ""
    name: Text = ""
    counts: Counts = {}
    #: The model that played the games, or from which the model was trained.
    parent: Annotated[str, Meta(max_length=64)] = ""
    #: The code version that produced the file.
    version: Short = ""
    #: For a model, its status in the other cluster. The remaining fields also apply only to models.
    status: ModelStatus = ModelStatus.CANDIDATE
    generation: Natural | None = None
    #: Whether the model was protected from deletion.
    kept: bool = False
    derivation: Derivation | None = None


class Origin(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The place of a file in the history of the cluster that it came from."""

    #: The sequence number of the model or file, which orders it among the others of that cluster. 0 if unknown.
    seq: Annotated[int, Meta(ge=0, le=2**48)] = 0
    #: The job that produced the file. Empty if the file was imported.
    job: Short = ""
    #: For a model, the training state that its training job left.
    state: Digest | None = None
    #: The size of that state, if its file was not found. The state is then registered without a copy.
    missing_state_bytes: Natural | None = None


class RegisterOrphan2(RegisterOrphan, frozen=True, tag="orphans.register.2"):
    """Register a file like `RegisterOrphan`, and restore its place in the history of training."""

    required_level = ORPHAN_ORIGINS
    required_scope = Scope.ADMIN

    origin: Origin = Origin()


class RegisterOrphan3(RegisterOrphan2, frozen=True, tag="orphans.register.3"):
    """Register a file like `RegisterOrphan2`, and restore the record of who created it."""

    required_level = ORIGINS
    required_scope = Scope.ADMIN

    row_origin: RowOrigin | None = None


class ReportOrphanedStates(BaseCommand, frozen=True, tag="orphans.report.states"):
    """Record the configs that have training states among the orphans of a node and of the bucket that it audits."""

    required_level = ORPHAN_ORIGINS
    required_scope = Scope.NODE

    peer: Id
    configs: Annotated[tuple[Id, ...], Meta(max_length=MAX_REPORTED_CONFIGS)] = ()

"""Commands for artifacts and the nodes that store them."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import (
    ARTIFACT_REMOVAL,
    BASE_LEVEL,
    GAME_IMPORTS,
    IMPORT_QUEUES,
    INITIAL_MODEL_UPLOADS,
    MODEL_FILE_NAMES,
    OLD_FILES,
)
from statemachine.types import MAX_COUNT, Counts, Digest, Id, Natural, Scope, Short


class AddHolder(BaseCommand, frozen=True, tag="artifact.hold"):
    """Record that a node has verified its copy of a file."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    digest: Digest
    peer: Id


class DropHolder(BaseCommand, frozen=True, tag="artifact.drop"):
    """Record that a node no longer has a file."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    digest: Digest
    peer: Id


class ReleaseHolder(BaseCommand, frozen=True, tag="artifact.release"):
    """Request permission for a node to delete its copy of a file. Refused if too few other copies exist."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    digest: Digest
    peer: Id


class ExpireOldFile(BaseCommand, frozen=True, tag="artifact.expire"):
    """Unregister played games or a trained model, because a node that has to store the file lacks space."""

    required_level = OLD_FILES
    required_scope = Scope.NODE

    digest: Digest
    peer: Id


class ReportCorruptCopy(BaseCommand, frozen=True, tag="artifact.doubt"):
    """Report that a holder served corrupt data. The holder then verifies its copy."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    digest: Digest
    holder: Id
    by: Id


class RequestSync(BaseCommand, frozen=True, tag="artifact.sync"):
    """Make every node check immediately whether it needs to copy files."""

    required_level = BASE_LEVEL
    required_scope = Scope.ADMIN

    reason: Short = ""


class RegisterArtifact(BaseCommand, frozen=True, tag="artifact.register"):
    """Register a file that was not produced by a job, such as an imported model or an uploaded data set."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    digest: Digest
    size_bytes: Natural
    artifact_kind: Id
    config: Annotated[str, Meta(max_length=64)]
    peer: Id
    counts: Counts = {}


class AddGames(BaseCommand, frozen=True, tag="games.add"):
    """Add the games in an imported file to their config's total. A file is counted only once."""

    required_level = GAME_IMPORTS
    required_scope = Scope.NODE

    digest: Digest
    size_bytes: Natural
    config: Annotated[str, Meta(min_length=1, max_length=64)]
    peer: Id
    games: Annotated[int, Meta(ge=1, le=MAX_COUNT)]
    #: The file name. Programs infer the file format from its extension.
    name: Short = ""


class QueueGames(AddGames, frozen=True, tag="games.queue"):
    """Add an imported file like `AddGames`, and keep it until training has read it."""

    required_level = IMPORT_QUEUES
    required_scope = Scope.NODE


class AddModel(BaseCommand, frozen=True, tag="model.add"):
    """Register an uploaded model with its file name, from whose extension engines infer the format."""

    required_level = MODEL_FILE_NAMES
    required_scope = Scope.ADMIN

    digest: Digest
    size_bytes: Natural
    config: Annotated[str, Meta(max_length=64)]
    peer: Id
    name: Short


class AddInitialModel(AddModel, frozen=True, tag="model.add_initial"):
    """Register an uploaded untrained model. It is generation 0 unless its config already has a model."""

    required_level = INITIAL_MODEL_UPLOADS
    required_scope = Scope.ADMIN


class ForgetArtifact(BaseCommand, frozen=True, tag="artifact.forget"):
    """Unregister a file that is no longer needed. Its holders then delete their copies."""

    required_level = BASE_LEVEL
    required_scope = Scope.ADMIN

    digest: Digest
    reason: Short = ""


MAX_REMOVED_FILES = 1000


class RemoveArtifacts(BaseCommand, frozen=True, tag="artifact.remove"):
    """Remove files at an operator's request, and cancel the pipeline's training items that read them."""

    required_level = ARTIFACT_REMOVAL
    required_scope = Scope.ADMIN

    reason: Short
    digests: Annotated[tuple[Digest, ...], Meta(min_length=1, max_length=MAX_REMOVED_FILES)]

"""Selects the artifacts that belong in a backup."""

from __future__ import annotations

from msgspec import Struct

from statemachine.artifacts.loss_files import iter_loss_files
from statemachine.artifacts.needs import Need, NeedCode, iter_needs_to_continue, list_resume_points_by_config
from statemachine.state import State
from statemachine.types import Digest
from statemachine.work.availability import lacks_reliable_copy


class BackupArtifact(Struct, frozen=True, omit_defaults=True):
    """An artifact that belongs in a backup."""

    digest: Digest
    size_bytes: int
    #: Why the backup includes the artifact, such as "champion of hex8_2p".
    role: str
    #: Whether the backup is incomplete without the artifact.
    required: bool
    #: Why the artifact could not be included. Empty if it was included.
    error: str = ""
    #: Whether training continues equally well without the artifact, so that a backup waits for it only briefly.
    is_dispensable: bool = False

    def __str__(self) -> str:
        return f"{self.digest[:12]} ({self.role})"


class ResumeFiles(Struct, frozen=True):
    """The artifacts of a `ResumePoint`."""

    files: tuple[BackupArtifact, ...]
    is_on_storage: bool


class BackupSelection(Struct, frozen=True):
    """The artifacts for a backup of one state. Clients of other releases read it, so fields can only be added."""

    #: The artifacts that a restored cluster needs in order to continue, required ones first, and the loss curves.
    files: tuple[BackupArtifact, ...]
    #: The retained training states of each config, newest first. A backup needs only one for each config.
    resume_points: dict[str, tuple[ResumeFiles, ...]]


def select_backup_artifacts(state: State) -> BackupSelection:
    files: dict[str, BackupArtifact] = {}
    for need in iter_needs_to_continue(state):
        if need.digest in state.artifacts or need.code is NeedCode.IRREPLACEABLE:
            files.setdefault(need.digest, _describe_artifact(state, need))
    for row in iter_loss_files(state):
        if not lacks_reliable_copy(state, row.digest):
            role = f"loss curves of {row.config or 'a job'}"
            file = BackupArtifact(row.digest, row.size_bytes, role, required=False, is_dispensable=True)
            files.setdefault(row.digest, file)
    resume_points = {
        config: tuple(
            ResumeFiles(tuple(_describe_artifact(state, need) for need in point.needs), point.is_on_storage)
            for point in points
        )
        for config, points in list_resume_points_by_config(state).items()
    }
    return BackupSelection(tuple(files.values()), resume_points)


def _describe_artifact(state: State, need: Need) -> BackupArtifact:
    row = state.artifacts.get(need.digest)
    # Retention may delete the other files while the backup runs, so their absence must not make it fail.
    is_required = need.code is NeedCode.IRREPLACEABLE
    return BackupArtifact(need.digest, row.size_bytes if row else 0, need.role, required=is_required)

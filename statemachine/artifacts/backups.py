"""The files of a backup, and the roles by which a snapshot names the most important ones."""

from __future__ import annotations

from msgspec import Struct

from statemachine.artifacts.loss_files import iter_loss_files
from statemachine.artifacts.needs import iter_needs_to_continue
from statemachine.state import State
from statemachine.types import Digest
from statemachine.work.availability import lacks_reliable_copy


class BackupArtifact(Struct, frozen=True, omit_defaults=True, gc=False):
    """A file of a backup, as its manifest and a snapshot's header store it."""

    digest: Digest
    size_bytes: int
    #: What the file is, such as "champion of hex8_2p".
    role: str
    #: Always written as true. The stored formats have this field.
    required: bool
    #: Why the file could not be included. Empty if it was included.
    error: str = ""

    def __str__(self) -> str:
        return f"{self.digest[:12]} ({self.role})"


class BackupSelection(Struct, frozen=True):
    """The files with which a run continues. Clients of other releases read it, so fields can only be added."""

    files: tuple[BackupArtifact, ...]
    #: Always written empty.
    resume_points: dict[str, object]


def select_backup_artifacts(state: State) -> BackupSelection:
    """Return the files that a backup copies first and names by their roles."""
    roles: dict[str, str] = {}
    for need in iter_needs_to_continue(state):
        if need.digest in state.artifacts:
            roles.setdefault(need.digest, need.role)
    for row in iter_loss_files(state):
        if not lacks_reliable_copy(state, row.digest):
            roles.setdefault(row.digest, f"loss curves of {row.config or 'a job'}")
    files = (BackupArtifact(digest, state.artifacts[digest].size_bytes, role, True) for digest, role in roles.items())
    return BackupSelection(tuple(files), {})

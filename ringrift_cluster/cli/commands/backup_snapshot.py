"""Downloads a cluster's snapshot, and lists its files without loading the state.

The state can be large, and of any release, so only a few fields of its rows are decoded.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryFile
from typing import BinaryIO

from msgspec import Struct

from ringrift_cluster.client import Client
from statemachine import snapshot_format
from statemachine.artifacts.backups import BackupArtifact
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.peers import PeerStatus
from statemachine.work import checkpoints


class ListedFile(Struct, frozen=True, gc=False):
    """The fields of an `Artifact` that a backup reads."""

    digest: str
    size_bytes: int
    kind: str
    config: str
    holders: tuple[str, ...] = ()


class _ListedNode(Struct, frozen=True):
    peer: str
    status: str


class ClusterSnapshot:
    """A verified snapshot in an open file. Only one iteration may be in progress. Methods raise SnapshotDamaged."""

    def __init__(self, file: BinaryIO) -> None:
        self.file = file
        file.seek(0)
        self.header, _ = snapshot_format.read_sections(file)
        selection = snapshot_format.decode_backup_selection(self.header)
        self._roles = {entry.digest: entry.role for entry in selection.files} if selection else {}

    def iter_files(self) -> Iterator[ListedFile]:
        return self._iter_rows("artifacts", ListedFile)

    def iter_files_in_order_of_copying(self) -> Iterator[ListedFile]:
        """Yield the files that a running cluster replaces soon, and then the others, oldest first."""
        yield from filter(self._is_short_lived, self.iter_files())
        yield from (file for file in self.iter_files() if not self._is_short_lived(file))

    def _is_short_lived(self, file: ListedFile) -> bool:
        return file.digest in self._roles or file.kind in (TRAINING_STATE, checkpoints.KIND)

    def collect_dead_nodes(self) -> set[str]:
        return {node.peer for node in self._iter_rows("peers", _ListedNode) if node.status == PeerStatus.DEAD}

    def describe_file(self, file: ListedFile, error: str = "") -> BackupArtifact:
        kind = "training state" if file.kind == TRAINING_STATE else file.kind
        role = self._roles.get(file.digest) or (f"{kind} of {file.config}" if file.config else kind)
        return BackupArtifact(file.digest, file.size_bytes, role, required=True, error=error)

    def _iter_rows[T](self, table: str, row_type: type[T]) -> Iterator[T]:
        self.file.seek(0)
        return snapshot_format.iter_table_rows(self.file, table, row_type)


@contextmanager
def download_snapshot(client: Client, directory: Path | None) -> Iterator[ClusterSnapshot]:
    """Yield the current snapshot, in a nameless file in `directory` or TMPDIR. Raises SnapshotDamaged and OSError."""
    with TemporaryFile(dir=directory) as file:
        file.writelines(client.backup())
        yield ClusterSnapshot(file)

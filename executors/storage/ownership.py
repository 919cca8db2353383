"""Tracks which cluster owns the files in a node's store, and separates out the files of other clusters (orphans).

    <root>/cluster                  the ID of the cluster that owns the files in <root>/ab/; empty if unknown
    <root>/ab/abcdef....json        a file's metadata, which identifies the cluster that last listed the file
    <root>/orphans/abcdef...        a file of another cluster, with its metadata in abcdef....json

Orphans are kept outside the directories that eviction and garbage collection scan. Earlier releases do not scan the
orphans directory either, so orphans also survive a downgrade.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterable
from pathlib import Path

from executors.storage import metadata
from executors.storage.disk_errors import exists_or_raise
from executors.storage.durable_files import sync_directory, write_atomically
from executors.storage.file_copies import link_or_copy
from executors.storage.metadata import ArtifactMetadata, OrphanedCopy
from executors.storage.store import BlobStore, get_metadata_file_path

_DIGEST = re.compile(r"[0-9a-f]{64}")


class StoreOwnership:
    """Reads and updates the ownership records of a store. All methods block on disk I/O and can raise OSError."""

    def __init__(self, blobs: BlobStore) -> None:
        self._blobs = blobs
        self._owner_file = blobs.root / "cluster"

    def read_owner(self) -> str:
        """Return the ID of the cluster that owns the store, or an empty string if it is unknown."""
        try:
            return self._owner_file.read_text(encoding="utf-8", errors="replace").strip()
        except FileNotFoundError:
            return ""

    def set_owner(self, cluster_id: str) -> None:
        write_atomically(self._owner_file, cluster_id.encode())
        sync_directory(self._blobs.root)

    def record_owner_before_joining_cluster(self, previous_id: str, cluster_id: str) -> None:
        """Record the store's owner before the node joins `cluster_id`. `previous_id` is the node's previous cluster."""
        if not exists_or_raise(self._owner_file):
            self.set_owner(previous_id)
        elif self.read_owner() == cluster_id and previous_id not in ("", cluster_id):
            # An earlier release, which does not update the owner, has stored files for another cluster here.
            self.set_owner("")

    def write_metadata(self, digest: str, record: ArtifactMetadata) -> None:
        """Write a stored file's metadata next to it, unless identical metadata is already there."""
        path, content = (
            get_metadata_file_path(self._blobs.path_for_digest(digest)),
            metadata.encode_artifact_metadata(record),
        )
        if self._blobs.path(digest) is None or _read_bytes_if_present(path) == content:
            return
        if record.model is not None:
            write_atomically(path, content)
        else:
            # Skip the sync, because an upgrade writes tens of thousands of these files and the next start repairs any
            # partial write.
            path.write_bytes(content)

    def find_digests_of_other_clusters(self, digests: Iterable[str], cluster_id: str) -> set[str]:
        """Return the `digests`, all unknown to the cluster, that were not stored or registered under `cluster_id`."""
        owner = self.read_owner()

        def is_foreign(digest: str) -> bool:
            record = _load_artifact_metadata(self._blobs.path_for_digest(digest))
            if record is not None and record.cluster_id != cluster_id:
                return True
            return record is None and owner != cluster_id and digest not in self._blobs.awaiting_metadata

        return set(filter(is_foreign, digests))

    def move_to_orphans(self, digests: Iterable[str]) -> None:
        """Move files and their metadata to the orphans directory."""
        owner, directory = self.read_owner(), self._blobs.orphans
        directory.mkdir(exist_ok=True)
        for digest in digests:
            source, target = (
                get_metadata_file_path(self._blobs.path_for_digest(digest)),
                get_metadata_file_path(directory / digest),
            )
            # The metadata exists in both places until the file has moved, so that a crash cannot separate them.
            if source.exists():
                target.unlink(missing_ok=True)
                link_or_copy(source, target)
            elif not target.exists():
                target.write_bytes(metadata.encode_artifact_metadata(ArtifactMetadata(owner)))
            self._blobs.move_out_of_store(digest, directory / digest)
        sync_directory(directory)
        sync_directory(self._blobs.root)

    def restore_orphans(self, digests: Iterable[str]) -> None:
        """Move orphans that the cluster now lists back into the store."""
        for digest in digests:
            self._blobs.move_into_store(self._blobs.orphans / digest, digest)
            self.delete_orphans([digest])

    def delete_orphans(self, digests: Iterable[str]) -> None:
        """Delete orphans and their metadata."""
        for digest in digests:
            path = self._blobs.orphans / self._blobs.path_for_digest(digest).name
            path.unlink(missing_ok=True)
            get_metadata_file_path(path).unlink(missing_ok=True)

    def list_orphan_digests(self) -> set[str]:
        """Return the digests of all orphans."""
        directory = self._blobs.orphans
        if not directory.is_dir():
            return set()
        return {path.name for path in directory.iterdir() if _DIGEST.fullmatch(path.name)}

    def describe_orphans(self, digests: Iterable[str]) -> list[OrphanedCopy]:
        """Return the size and metadata of each given orphan that still exists."""
        orphans = []
        for digest in digests:
            path = self._blobs.orphans / digest
            record = _load_artifact_metadata(path) or ArtifactMetadata("")
            with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
                status = path.stat()
                file_format = "" if record.artifact else metadata.detect_file_format(file.read(metadata.HEAD_BYTES))
                orphans.append(OrphanedCopy(digest, status.st_size, int(status.st_mtime * 1000), record, file_format))
        return orphans


def _read_bytes_if_present(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None


def _load_artifact_metadata(file: Path) -> ArtifactMetadata | None:
    content = _read_bytes_if_present(get_metadata_file_path(file))
    return None if content is None else metadata.decode_artifact_metadata(content)

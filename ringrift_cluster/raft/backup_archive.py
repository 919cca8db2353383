"""The file formats of a backup: a bare snapshot, or an uncompressed tar archive that also contains artifacts.

    state.snap          the snapshot
    artifacts/DIGEST    one member for each artifact, named by its sha256
    manifest.json       the format version and the list of artifacts; written last, so a truncated archive lacks it

Artifacts are copied in chunks and never held in memory.
"""

from __future__ import annotations

import hashlib
import io
import tarfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, BinaryIO, cast

import msgspec
from msgspec import Struct

from executors.storage.errors import WrongDigest
from executors.storage.store import BlobStore
from executors.text import decoder_errors
from statemachine import snapshot_format
from statemachine.artifacts.backups import BackupArtifact
from statemachine.errors import UNDECODABLE
from statemachine.machine import StateMachine
from statemachine.snapshot_format import SnapshotDamaged, SnapshotHeader

FORMAT = 1
STATE, MANIFEST, ARTIFACTS = "state.snap", "manifest.json", "artifacts"
CHUNK_BYTES = 1024 * 1024


class BackupManifest(Struct, frozen=True):
    """The artifacts that an archive contains, and those that could not be fetched when it was written."""

    format: int = FORMAT
    files: tuple[BackupArtifact, ...] = ()
    missing: tuple[BackupArtifact, ...] = ()


class BackupContents(Struct, frozen=True):
    """A verified backup. A bare snapshot has no manifest."""

    header: SnapshotHeader
    machine: StateMachine
    manifest: BackupManifest | None = None


class ArchiveWriter:
    """Writes an archive to an open file: the snapshot first, then `add_artifact` for each artifact, then `finish`."""

    def __init__(self, out: BinaryIO, snapshot: Path) -> None:
        self._tar = tarfile.TarFile(fileobj=out, mode="w", format=tarfile.PAX_FORMAT, copybufsize=CHUNK_BYTES)
        self._add_file(STATE, snapshot)

    def add_artifact(self, digest: str, path: Path) -> None:
        self._add_file(f"{ARTIFACTS}/{digest}", path)

    def finish(self, manifest: BackupManifest) -> None:
        text = msgspec.json.format(msgspec.json.encode(manifest)) + b"\n"
        self._add_tar_member(MANIFEST, len(text), io.BytesIO(text))
        self._tar.close()

    def _add_file(self, name: str, path: Path) -> None:
        with path.open("rb") as source:
            self._add_tar_member(name, path.stat().st_size, source)

    def _add_tar_member(self, name: str, size_bytes: int, source: BinaryIO) -> None:
        member = tarfile.TarInfo(name)
        member.size, member.mode, member.mtime = size_bytes, 0o600, int(time.time())
        self._tar.addfile(member, source)


def read_backup(path: Path) -> BackupContents:
    """Load and fully verify a backup of either format. Raises SnapshotDamaged or OSError."""
    with path.open("rb") as source:
        is_archive = source.read(len(snapshot_format.MAGIC)) != snapshot_format.MAGIC
        if not is_archive:
            source.seek(0)
            return BackupContents(*snapshot_format.read_snapshot_stream(source))
    with _open_archive(path) as member:
        manifest = _decode_manifest(member(MANIFEST).read())
        header, machine = snapshot_format.read_snapshot_stream(cast(BinaryIO, member(STATE)))
        for file in manifest.files:
            checksum = hashlib.sha256()
            _copy_stream_in_chunks(member(f"{ARTIFACTS}/{file.digest}"), checksum.update)
            if checksum.hexdigest() != file.digest:
                raise _build_digest_mismatch_error(file)
    return BackupContents(header, machine, manifest)


def extract_artifacts(path: Path, manifest: BackupManifest, store: BlobStore) -> None:
    """Copy the artifacts of an archive into a store, verifying each one. Raises SnapshotDamaged and OSError."""
    with _open_archive(path) as member:
        for file in manifest.files:
            writer = store.writer()
            try:
                _copy_stream_in_chunks(member(f"{ARTIFACTS}/{file.digest}"), writer.write)
                writer.commit(file.digest)
            except WrongDigest as error:
                raise _build_digest_mismatch_error(file) from error
            finally:
                writer.abandon()  # Removes the partial file unless it was committed.


@contextmanager
def _open_archive(path: Path) -> Iterator[Callable[[str], IO[bytes]]]:
    """Open an archive and yield a function that opens a member. Member names are never used as paths."""
    try:
        with tarfile.open(path, "r:") as tar:
            regular = {member.name: member for member in tar if member.isreg()}

            def open_member(name: str) -> IO[bytes]:
                source = tar.extractfile(regular[name]) if name in regular else None
                if source is None:
                    raise SnapshotDamaged(f"{name} is missing from the archive, which is truncated or is not a backup")
                return source

            yield open_member
    except tarfile.TarError as error:
        raise SnapshotDamaged(f"the file is neither a snapshot nor a complete tar archive ({error})") from error


def _decode_manifest(text: bytes) -> BackupManifest:
    try:
        fields = msgspec.json.decode(text, type=dict[str, object])
        if (version := fields.get("format")) != FORMAT:
            raise SnapshotDamaged(
                f"the archive has format {version}, but this release reads format {FORMAT}; upgrade ringrift-cluster"
            )
        if fields.keys() != set(BackupManifest.__struct_fields__):
            raise SnapshotDamaged(f"{MANIFEST} has an unexpected set of fields: {', '.join(fields)}")
        return msgspec.convert(fields, BackupManifest)
    except UNDECODABLE as error:
        raise SnapshotDamaged(f"{MANIFEST} cannot be decoded: {decoder_errors.explain(error)}") from error


def _copy_stream_in_chunks(source: IO[bytes], write: Callable[[bytes], object]) -> None:
    while chunk := source.read(CHUNK_BYTES):
        write(chunk)


def _build_digest_mismatch_error(file: BackupArtifact) -> SnapshotDamaged:
    return SnapshotDamaged(f"the content of {file} does not match its digest")

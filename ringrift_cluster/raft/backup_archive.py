"""The file formats of a backup: a bare snapshot, or an uncompressed tar archive that also contains the artifacts.

    artifacts/DIGEST    one member for each artifact, named by its sha256
    state.snap          the snapshot, before or after the artifacts
    manifest.json       the format version and the list of artifacts; written last, so a truncated archive lacks it

A stream cannot take back a member, so an archive can have artifacts that expired or arrived incomplete. Only those in
the manifest count. An archive is written and read in one pass, and artifacts are copied in chunks.
"""

from __future__ import annotations

import hashlib
import io
import os
import shutil
import tarfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import IO, BinaryIO, cast

import msgspec
from msgspec import Struct

from executors.storage.compression import (
    DAMAGED_DATA_ERRORS,
    SIGNATURE_BYTES,
    Compression,
    detect_compression,
    detect_file_compression,
)
from executors.text import decoder_errors
from statemachine import snapshot_format
from statemachine.artifacts.backups import BackupArtifact
from statemachine.errors import UNDECODABLE
from statemachine.machine import StateMachine
from statemachine.snapshot_format import SnapshotDamaged, SnapshotHeader

FORMAT = 1
STATE, MANIFEST, ARTIFACTS = "state.snap", "manifest.json", "artifacts/"
CHUNK_BYTES = 1024 * 1024

#: Consumes the chunks of an artifact, and returns the digest of the content.
ArtifactReceiver = Callable[[Iterable[bytes]], str]


class BackupManifest(Struct, frozen=True, forbid_unknown_fields=True):
    """The artifacts that an archive contains, and those that could not be fetched when it was written."""

    format: int
    files: tuple[BackupArtifact, ...]
    missing: tuple[BackupArtifact, ...]


class _ManifestVersion(Struct):
    format: object = None


class BackupContents(Struct, frozen=True):
    """A verified backup. A bare snapshot has no manifest."""

    header: SnapshotHeader
    machine: StateMachine
    manifest: BackupManifest | None = None


class ArchiveWriter:
    """Writes an archive to a stream: `add_artifact` for each artifact, and then `finish`.

    `tarfile.TarFile` would keep every member in memory, and could not continue after an incomplete one.
    """

    def __init__(self, out: BinaryIO) -> None:
        self._out = out
        self._created_s = int(time.time())
        self.size_bytes = 0

    def add_artifact(self, digest: str, size_bytes: int, chunks: Iterable[bytes | memoryview]) -> None:
        """Add an artifact. If the chunks end early, zeros take the place of the rest."""
        self._add_member(ARTIFACTS + digest, size_bytes, chunks)

    def finish(
        self, snapshot: BinaryIO, iter_files: Callable[[], Iterable[BackupArtifact]], missing: Iterable[BackupArtifact]
    ) -> None:
        """Add the snapshot and the manifest. The files are listed twice, because a member starts with its size."""
        snapshot_bytes = snapshot.seek(0, os.SEEK_END)
        snapshot.seek(0)
        self._add_member(STATE, snapshot_bytes, iter_chunks(snapshot))
        encoded_missing = msgspec.json.encode(list(missing))
        manifest_bytes = sum(map(len, _encode_manifest(iter_files(), encoded_missing)))
        self._add_member(MANIFEST, manifest_bytes, _encode_manifest(iter_files(), encoded_missing))
        end_marker_bytes = 2 * tarfile.BLOCKSIZE
        self._write_zeros(end_marker_bytes + -(self.size_bytes + end_marker_bytes) % tarfile.RECORDSIZE)

    def _add_member(self, name: str, size_bytes: int, chunks: Iterable[bytes | memoryview]) -> None:
        member = tarfile.TarInfo(name)
        member.size, member.mode, member.mtime = size_bytes, 0o600, self._created_s
        self._write(member.tobuf(tarfile.GNU_FORMAT))
        end_offset = self.size_bytes + size_bytes + -size_bytes % tarfile.BLOCKSIZE
        for chunk in chunks:
            self._write(chunk)
        self._write_zeros(end_offset - self.size_bytes)

    def _write(self, data: bytes | memoryview) -> None:
        self._out.write(data)
        self.size_bytes += len(data)

    def _write_zeros(self, count: int) -> None:
        for offset in range(0, count, CHUNK_BYTES):
            self._write(bytes(min(count - offset, CHUNK_BYTES)))


def _encode_manifest(files: Iterable[BackupArtifact], encoded_missing: bytes) -> Iterator[bytes]:
    yield b'{"format": %d, "files": [' % FORMAT
    for position, file in enumerate(files):
        yield (b",\n" if position else b"\n") + msgspec.json.encode(file)
    yield b'\n], "missing": %s}\n' % encoded_missing


def iter_chunks(source: IO[bytes]) -> Iterator[bytes]:
    return iter(partial(source.read, CHUNK_BYTES), b"")


def hash_artifact(chunks: Iterable[bytes]) -> str:
    """The `ArtifactReceiver` that stores nothing."""
    checksum = hashlib.sha256()
    for chunk in chunks:
        checksum.update(chunk)
    return checksum.hexdigest()


def read_backup_stream(source: IO[bytes], receive_artifact: ArtifactReceiver) -> BackupContents:
    """Read a backup of either format to its end, and verify it. Raises SnapshotDamaged or OSError."""
    signature, source = _peek_stream(source, len(snapshot_format.MAGIC))
    if signature == snapshot_format.MAGIC:
        return BackupContents(*_load_snapshot(source))
    intact_digests: set[str] = set()
    state, manifest = None, None
    with _report_tar_errors(), tarfile.open(fileobj=source, mode="r|", bufsize=64 * 1024) as tar:
        for member in _iter_members(tar):
            content = tar.extractfile(member) if member.isreg() else None
            if content is None:
                continue
            if member.name == STATE:
                state = _load_snapshot(content)
            elif member.name == MANIFEST:
                manifest = _decode_manifest(content.read())
            elif member.name.startswith(ARTIFACTS):  # Member names are never used as paths.
                intact_digests.add(receive_artifact(iter_chunks(content)))
    if state is None or manifest is None:
        name = STATE if state is None else MANIFEST
        raise SnapshotDamaged(f"{name} is missing from the archive, which is truncated or is not a backup")
    for _ in iter_chunks(source):
        pass  # A decompressor verifies its checksum at the end, and the writer of a pipe expects it to be read.
    for file in manifest.files:
        if file.digest not in intact_digests:
            raise SnapshotDamaged(f"the content of {file} is missing or does not match its digest")
    return BackupContents(*state, manifest)


def list_archived_files(path: Path) -> tuple[BackupArtifact, ...]:
    """Return the files in an archive's manifest, without verifying them. Any other file has none. Raises OSError."""
    with path.open("rb") as file, suppress(SnapshotDamaged, tarfile.TarError, *DAMAGED_DATA_ERRORS):
        is_compressed = detect_file_compression(path) is not None
        source = decompress_stream(file)[0] if is_compressed else file
        with tarfile.open(fileobj=source, mode="r|" if is_compressed else "r:") as tar:
            for member in _iter_members(tar):
                if member.name == MANIFEST and (content := tar.extractfile(member)):
                    return _decode_manifest(content.read()).files
    return ()


def decompress_stream(source: IO[bytes]) -> tuple[IO[bytes], Compression | None]:
    """Return the decompressed content of a stream, and the format in which that content is still compressed, if any."""
    signature, source = _peek_stream(source, SIGNATURE_BYTES)
    compression = detect_compression(signature)
    if compression is not None and compression.opener is not None:
        signature, source = _peek_stream(cast(BinaryIO, compression.opener(source)), SIGNATURE_BYTES)
    return source, detect_compression(signature)


def measure_uncompressed_bytes(path: Path) -> int:
    if detect_file_compression(path) is None:
        return path.stat().st_size
    with path.open("rb") as file:
        return sum(map(len, iter_chunks(decompress_stream(file)[0])))


def _peek_stream(source: IO[bytes], size_bytes: int) -> tuple[bytes, IO[bytes]]:
    """Return the first bytes of a stream, and a stream that still begins with them.

    `BufferedReader.peek` can return fewer bytes from a pipe or a decompressor.
    """
    head = source.read(size_bytes)
    return head, io.BufferedReader(_RewoundStream(head, source))


class _RewoundStream(io.RawIOBase):
    def __init__(self, head: bytes, rest: IO[bytes]) -> None:
        self._head, self._rest = io.BytesIO(head), rest

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: memoryview) -> int:  # type: ignore[override]
        return self._head.readinto(buffer) or self._rest.readinto(buffer)  # type: ignore[attr-defined]


def _iter_members(tar: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
    while member := tar.next():
        tar.members.clear()  # type: ignore[attr-defined]  # Otherwise the memory would grow with the number of files.
        yield member


@contextmanager
def _report_tar_errors() -> Iterator[None]:
    try:
        yield
    except tarfile.TarError as error:
        raise SnapshotDamaged(f"the file is neither a snapshot nor a complete tar archive ({error})") from error


def _load_snapshot(source: IO[bytes]) -> tuple[SnapshotHeader, StateMachine]:
    with io.BytesIO() as copy:  # A snapshot is read twice, and is much smaller than the state that it holds.
        shutil.copyfileobj(source, copy)
        copy.seek(0)
        return snapshot_format.read_snapshot_stream(copy)


def _decode_manifest(text: bytes) -> BackupManifest:
    try:
        if (version := msgspec.json.decode(text, type=_ManifestVersion).format) != FORMAT:
            raise SnapshotDamaged(
                f"the archive has format {version}, but this release reads format {FORMAT}; upgrade ringrift-cluster"
            )
        return msgspec.json.decode(text, type=BackupManifest)
    except UNDECODABLE as error:
        raise SnapshotDamaged(f"{MANIFEST} cannot be decoded: {decoder_errors.explain(error)}") from error

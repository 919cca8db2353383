"""Writes stored files to the user's disk: as one named file, as separate files, or joined into one file."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import BinaryIO, NamedTuple

from msgspec.structs import replace

from executors.storage import directory_archive
from executors.storage.publishing import publish_directory
from executors.storage.tar_extraction import TreeArchiveError
from ringrift_cluster.client import existing_files
from ringrift_cluster.client.artifact_reader import ArtifactReader, WantedFile, fetch_size_bytes, stream_artifact
from ringrift_cluster.client.destinations import (
    create_small_file,
    is_stream,
    reserve_draft_path,
    resolve_symlinks,
    write_via_draft_file,
)
from ringrift_cluster.client.download_report import DownloadReport, format_name_list
from ringrift_cluster.client.errors import ClientError, Invalid, NotFound
from ringrift_cluster.client.paths import build_resource_path
from ringrift_cluster.client.session import Flow, Session
from ringrift_cluster.protocol.outputs import OutputFile
from ringrift_cluster.protocol.problems import ProblemDocument


class Destination(NamedTuple):
    """Where one file or directory is written."""

    path: Path
    #: Whether the user named this very path, which allows it to be replaced.
    is_named: bool
    #: Whether the user named the parent of `path`. If that directory has an entry of a downloaded directory, it is an
    #: earlier download, and takes the place of `path`.
    is_parent_named: bool = False


class Delivery(NamedTuple):
    """A file or directory that holds the contents of an artifact."""

    path: Path
    size_bytes: int
    #: Whether it already had these contents.
    is_unchanged: bool = False


def deliver_artifact(session: Session, digest: str, destination: Destination) -> Flow[Delivery]:
    """Download an artifact unless the destination is identical. A directory is unpacked. Raises OSError."""
    if not is_stream(destination.path) and (yield from _compare_existing_path(session, digest, destination)):
        return _describe_unchanged_path(destination.path)
    return (yield from _write_artifact(session, digest, destination, partial(stream_artifact, session, digest)))


def _write_artifact(
    session: Session, digest: str, destination: Destination, copy_contents: Callable[[BinaryIO], Flow[int]]
) -> Flow[Delivery]:
    path, is_directory = destination.path, destination.path.is_dir()
    with ExitStack() as scratch_directories:
        with reserve_draft_path(path.resolve()) if is_directory else write_via_draft_file(path) as draft:
            with draft.open("wb") as file:
                size_bytes = yield from copy_contents(file)
            if not directory_archive.is_directory_archive(draft):
                if is_directory or not destination.is_named:
                    # The path can also have appeared during the transfer.
                    existing_files.refuse_existing_paths([path])
                return Delivery(path, size_bytes)
            unpacked, destination = _unpack_directory(draft, destination, scratch_directories)
        # The draft and its lock must be gone by now, because they can be inside the directory that is replaced.
        return (yield from _deliver_directory(session, unpacked, digest, destination))


def _compare_existing_path(session: Session, digest: str, destination: Destination) -> Flow[bool]:
    """Return whether a destination is identical to an artifact. Raise FileExistsError if it must not be replaced.

    A directory may be replaced only if it is an unchanged earlier download, which the cluster knows by its digest.
    """
    path = destination.path
    for local_digest in existing_files.compute_digests(path):
        if local_digest == digest:
            return True
        if destination.is_named and (not path.is_dir() or (yield from _is_known_digest(session, local_digest))):
            return False
    if not destination.is_named:
        existing_files.refuse_existing_paths([path])
    elif path.is_dir():
        reason = "the directory is not an unchanged download of a model or output of this cluster"
        raise FileExistsError(errno.EEXIST, reason, str(path))
    return False


def _is_known_digest(session: Session, digest: str) -> Flow[bool]:
    if (yield from _is_stored(session, digest)):
        return True
    try:
        # The row of a model outlasts its file.
        yield from session.send_request("GET", build_resource_path("models", digest))
    except NotFound:
        return False
    return True


def _is_stored(session: Session, digest: str) -> Flow[bool]:
    try:
        yield from fetch_size_bytes(session, digest)
    except NotFound:
        return False
    return True


def _describe_unchanged_path(path: Path) -> Delivery:
    return Delivery(path, directory_archive.measure_total_bytes(path), is_unchanged=True)


def _unpack_directory(
    archive: Path, destination: Destination, scratch_directories: ExitStack
) -> tuple[Path, Destination]:
    """Unpack a downloaded archive beside its final destination, and delete the archive. Return both places."""
    if is_stream(destination.path):
        detail = f"the output is a directory, and {destination.path} is a pipe or a device; specify a new directory"
        raise Invalid(ProblemDocument("invalid", detail))
    try:
        names = directory_archive.list_top_level_names(archive) if destination.is_parent_named else ()
        if any((destination.path.parent / name).exists() for name in names):
            destination = Destination(destination.path.parent, is_named=True)
        target = resolve_symlinks(destination.path)
        scratch = scratch_directories.enter_context(TemporaryDirectory(suffix=".part", dir=target.parent))
        directory_archive.unpack(archive, unpacked := Path(scratch, target.name))
    except TreeArchiveError as error:
        raise Invalid(ProblemDocument("invalid", str(error))) from error
    archive.unlink()
    return unpacked, destination


def _deliver_directory(session: Session, unpacked: Path, digest: str, destination: Destination) -> Flow[Delivery]:
    path = destination.path
    if not (destination.is_named and path.is_dir()):
        existing_files.refuse_existing_paths([path])
        publish_directory(unpacked, rename_to=resolve_symlinks(path))
    elif (yield from _compare_existing_path(session, digest, destination)):
        return _describe_unchanged_path(path)
    else:
        existing_files.replace_directory(unpacked, path)
    return Delivery(path, directory_archive.measure_total_bytes(path))


def deliver_separate_files(
    session: Session, files: Sequence[tuple[OutputFile, Path]], report: DownloadReport, *, may_expire: bool
) -> Flow[None]:
    """Download each file to its path, and replace nothing. A refusal precedes all transfers. Raises OSError.

    With `may_expire`, the download is complete without the files that the cluster no longer lists.
    """
    existing = [(file, path) for file, path in files if os.path.lexists(path)]
    identical = {(file.digest, path) for file, path in existing if file.digest in existing_files.compute_digests(path)}
    needed = {(file.digest, path): file for file, path in files if file.stored and (file.digest, path) not in identical}
    existing_files.refuse_existing_paths([path for _, path in needed])
    reader = ArtifactReader(session, (WantedFile(file.digest, file.size_bytes) for file in needed.values()))
    handled: set[tuple[str, Path]] = set()
    for file, path in files:
        key = (file.digest, path)
        if not (file.stored or key in identical):
            report.omit_file(file, "expired", is_failure=not may_expire)
            continue
        if key in handled:
            report.omit_file(file, "duplicate")
            continue
        handled.add(key)
        try:
            if key in identical:
                delivery = _describe_unchanged_path(path)
            else:
                delivery = yield from _deliver_next_file(session, reader, file.digest, path)
        except NotFound:
            yield from report_absent_file(session, file, report, may_expire=may_expire)
            continue
        except ClientError as error:
            progress = f"{report.delivered_files} of {len(files)} files were delivered, and a retry keeps them"
            raise type(error)(replace(error.problem, detail=f"{error}; {progress}")) from error
        report.add_path(path, delivery.size_bytes, is_unchanged=delivery.is_unchanged)
        report.count_delivered_file(file.games)


def _deliver_next_file(session: Session, reader: ArtifactReader, digest: str, path: Path) -> Flow[Delivery]:
    piece, is_whole_file = yield from reader.read_piece()
    data = bytes(piece)
    if is_whole_file and not directory_archive.starts_directory_archive(data) and not os.path.lexists(path):
        create_small_file(path, data)
        return Delivery(path, len(data))

    def copy_contents(output: BinaryIO) -> Flow[int]:
        output.write(data)
        return len(data) + (0 if is_whole_file else (yield from reader.copy_rest_of_file(output)))

    path.parent.mkdir(parents=True, exist_ok=True)
    return (yield from _write_artifact(session, digest, Destination(path, is_named=False), copy_contents))


def deliver_joined_games(
    session: Session, files: Sequence[OutputFile], path: Path, separator: bytes, report: DownloadReport
) -> Flow[None]:
    """Download game files into the named file `path`, each followed by `separator`. Raises OSError."""
    reader = ArtifactReader(session, (WantedFile(file.digest, file.size_bytes) for file in files if file.stored))
    with write_via_draft_file(path) as draft:
        with draft.open("w+b") as output:
            for file in files:
                if not file.stored:
                    report.omit_file(file, "expired")
                    continue
                start = output.tell()
                try:
                    yield from reader.copy_rest_of_file(output)
                except NotFound:
                    output.truncate(output.seek(start))
                    yield from report_absent_file(session, file, report, may_expire=True)
                else:
                    _append_missing_newlines(output, separator)
                    report.count_delivered_file(file.games)
        if report.delivered_files:
            accept_joined_draft(draft, path, report)
        else:
            draft.unlink()


def accept_joined_draft(draft: Path, path: Path, report: DownloadReport) -> None:
    """Record the draft of a joined file. Raise NotFound if it is incomplete and would replace another file."""
    size_bytes, missing_names = draft.stat().st_size, report.build_result().missing
    try:
        is_unchanged = existing_files.discard_draft_if_identical(draft, path, replace=not missing_names)
    except FileExistsError as error:
        detail = (
            f"{path} was not replaced, because the download lacks {format_name_list(missing_names)}; "
            "try again later, or download the other games to a new file"
        )
        raise NotFound(ProblemDocument("not_found", detail)) from error
    report.add_path(path, size_bytes, is_unchanged=is_unchanged)


def _append_missing_newlines(output: BinaryIO, separator: bytes) -> None:
    """Append the newlines of `separator` that the file does not end with yet."""
    output.seek(max(output.tell() - 4, 0))
    tail = output.read().replace(b"\r", b"")
    output.write(separator[len(tail) - len(tail.rstrip(b"\n")) :])


def report_absent_file(session: Session, file: OutputFile, report: DownloadReport, *, may_expire: bool) -> Flow[None]:
    """Record why the download of a file raised NotFound."""
    if (yield from _is_stored(session, file.digest)):
        report.omit_file(file, "unreachable", is_failure=True)
    else:
        report.omit_file(file, "expired", is_failure=not may_expire)

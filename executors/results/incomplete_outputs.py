"""Detects outputs that are cut off: damaged compressed files, and files whose writer the shim had to kill."""

from __future__ import annotations

import shutil
import tarfile
import zipfile
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing
from pathlib import Path, PurePosixPath
from tempfile import NamedTemporaryFile

from executors.game_records.counting import RecordCountError, read_content
from executors.process.output_paths import LOG_KINDS
from executors.process.shim_client import ExitRecord
from executors.results.result_format import ResultOutput
from executors.storage.compression import detect_file_compression
from executors.storage.directory_archive import is_directory_archive

#: Binary data can start with a signature by chance, so a file is verified only if its name agrees.
_COMPRESSED_SUFFIXES = (
    *(".gz", ".gzip", ".tgz", ".xz", ".txz", ".bz2", ".tbz2", ".zst", ".zstd", ".tzst"),
    *(".zip", ".npz"),
)


def describe_damaged_output(path: Path, kind: str) -> str:
    """Return an error message if an output is or contains a truncated compressed file, or "". Blocks.

    Raises OSError.
    """
    if kind in LOG_KINDS:
        return ""
    with closing(_iter_compressed_files(path)) as files:
        for name, file in files:
            try:
                _verify_compressed_file(file)
            except RecordCountError as error:
                return f"cannot publish output file {name!a}: {error}; make the program close the file before it exits"
    return ""


def _iter_compressed_files(output: Path) -> Generator[tuple[str, Path]]:
    """Yield the name and a readable path of each file of an output whose name says that it is compressed."""
    if output.is_dir():
        for path in output.rglob("*"):
            if _has_compressed_suffix(path.name) and path.is_file() and not path.is_symlink():
                yield str(path.relative_to(output.parent)), path
    elif is_directory_archive(output):
        yield from _iter_compressed_members(output)
    elif _has_compressed_suffix(output.name):
        yield output.name, output


def _iter_compressed_members(archive: Path) -> Iterator[tuple[str, Path]]:
    """Extract the compressed files of a directory that an SSH host has packed, one at a time."""
    try:
        with tarfile.open(archive, "r:") as tar:
            for member in tar:
                if member.isfile() and _has_compressed_suffix(member.name) and (content := tar.extractfile(member)):
                    with NamedTemporaryFile(dir=archive.parent) as copy:
                        shutil.copyfileobj(content, copy)
                        copy.flush()
                        yield f"{archive.name}/{member.name}", Path(copy.name)
    except tarfile.TarError as error:
        raise OSError(f"the packed directory {archive.name!a} is damaged: {error}") from error


def _has_compressed_suffix(name: str) -> bool:
    return name.lower().endswith(_COMPRESSED_SUFFIXES)


def _verify_compressed_file(path: Path) -> None:
    """Raises RecordCountError and OSError."""
    compression = detect_file_compression(path)
    if compression is None:
        return
    if compression.opener is not None:
        for _ in read_content(path):
            pass
    elif compression.name == "ZIP" and not zipfile.is_zipfile(path):
        raise RecordCountError("the ZIP archive is truncated")


def describe_killed_writer(ended: ExitRecord, outputs: Sequence[ResultOutput] = ()) -> str:
    """Return an error message if the shim killed a writer of a declared output or of one of `outputs`, or ""."""
    data_paths = [PurePosixPath("out", output.path) for output in outputs if output.kind not in LOG_KINDS]
    for writer in ended.killed_writers:
        if writer.is_declared or any(map(PurePosixPath(writer.path).is_relative_to, data_paths)):
            return (
                f"the output {writer.path!r} may be incomplete, because the process {writer.process!r} had not "
                "finished after the program exited, and was killed; make the program wait for that process (`wait` in "
                "a shell) or stop it, or increase `grace_ms`; if the file is a log, declare it with the kind `log`"
            )
    return ""

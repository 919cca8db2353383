"""Detects outputs that are cut off: damaged compressed files, and files whose writer the shim had to kill."""

from __future__ import annotations

import zipfile
from collections.abc import Sequence
from pathlib import Path

import msgspec

from executors.game_records.counting import RecordCountError, read_content
from executors.process.output_paths import LOG_KINDS, OutputPaths
from executors.process.shim_client import ExitRecord
from executors.results.result_format import ResultOutput
from executors.storage.compression import detect_file_compression

#: Binary data can start with a signature by chance, so a file is verified only if its name agrees.
_STREAM_SUFFIXES = (".gz", ".gzip", ".tgz", ".xz", ".txz", ".bz2", ".tbz2", ".zst", ".zstd", ".tzst")
_ZIP_SUFFIXES = (".zip", ".npz")


def describe_damaged_file(path: Path, kind: str) -> str:
    """Return an error message if a file is compressed and incomplete, or "". Blocks. Raises OSError."""
    if kind in LOG_KINDS:
        return ""
    suffix = path.suffix.lower()
    if suffix not in (*_STREAM_SUFFIXES, *_ZIP_SUFFIXES) or not path.is_file():
        return ""
    compression = detect_file_compression(path)
    if compression is None:
        return ""
    try:
        if compression.opener is not None:
            for _ in read_content(path):
                pass
        elif compression.name == "ZIP" and not zipfile.is_zipfile(path):
            raise RecordCountError("the ZIP archive is truncated")
    except RecordCountError as error:
        return f"cannot publish output file {path.name!a}: {error}; make the program close the file before it exits"
    return ""


def build_output_paths(
    job_dir: Path, outputs: Sequence[ResultOutput], taken_outputs: Sequence[str], *, is_training: bool
) -> OutputPaths:
    """Apply the shim's rules to a job's final outputs, which the shim does not know if a result command lists them."""
    order = {"taken_outputs": taken_outputs, "is_training": is_training}
    return OutputPaths(str(job_dir), order, {"outputs": msgspec.to_builtins(outputs)})


def describe_killed_writer(ended: ExitRecord, published: OutputPaths | None = None) -> str:
    """Return an error message if the shim killed a writer of a declared output or of a published one, or ""."""
    for writer in ended.killed_writers:
        if writer.is_declared or (published is not None and published.must_be_complete(writer.path)):
            return (
                f"the output {writer.path!r} may be incomplete, because the process {writer.process!r} had not "
                "finished after the program exited, and was killed; make the program wait for that process (`wait` in "
                "a shell), or increase `grace_ms`; if the process is a daemon, stop it or redirect its output"
            )
    return ""

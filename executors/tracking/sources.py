"""Finds the files in a job directory to which a trainer may write its metrics."""

from __future__ import annotations

import contextlib
import os
import re
import zlib
from collections import deque
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

from executors.tracking.curve_names import (
    add_data_split_prefix,
    detect_data_split_from_path,
    normalize_curve_name,
    rank_curve,
)
from executors.tracking.recording_state import STATE

PROGRESS = "progress.jsonl"
OUTPUT_LOGS = ("stdout.log", "stderr.log")
#: The maximum number of metrics files read per job. PyTorch's `add_scalars` writes one file for each curve.
MAX_FILES = 80
#: The maximum number of directory entries examined in each of the searched directories, including subdirectories.
MAX_ENTRIES = 2_000
#: The number of bytes that identify the earlier contents of a file.
CHECKSUM_BYTES = 4096
#: The directories of a job that are searched completely.
OUTPUT_DIRECTORIES = ("out", "checkpoint", "inputs/state")
#: A working directory can hold a whole source tree, so only the subdirectories that trainers commonly use are searched.
_LOG_DIRECTORY = re.compile(r"runs|.*logs?|tb|tensorboard|outputs?|results|.*trainer.*", re.IGNORECASE)
_METRICS_NAME = re.compile(r"tfevents|metric|loss|history|(?<![a-z])logs?(?![a-z])", re.IGNORECASE)


def is_event_file(path: str) -> bool:
    return "tfevents" in Path(path).name


def is_csv_or_tsv_file(path: str) -> bool:
    return path.lower().endswith((".csv", ".tsv"))


def find_metrics_files(job_dir: Path) -> list[str]:
    """Return the relative paths of the metrics files that the job's program has written, likeliest names first.

    Before the program starts, return the metrics files that it will find.
    """
    try:
        started_ns = (job_dir / "order.json").stat().st_mtime_ns
    except OSError:
        started_ns = 0
    entries = [
        entry for name in OUTPUT_DIRECTORIES for entry in islice(_walk_breadth_first(job_dir / name), MAX_ENTRIES)
    ]
    for working_directory in (job_dir, job_dir / "tree"):
        for entry in islice(_list_directory(working_directory), MAX_ENTRIES):
            is_log_directory = _LOG_DIRECTORY.fullmatch(entry.name) and entry.is_dir(follow_symlinks=False)
            entries += islice(_walk_breadth_first(Path(entry.path)), MAX_ENTRIES) if is_log_directory else [entry]
    paths = []
    for entry in filter(_looks_like_metrics_file, entries):
        path = os.path.relpath(entry.path, job_dir)
        with contextlib.suppress(OSError):
            # Older files came with the code, the checkpoint or the training state, and describe other runs.
            is_new = path.startswith("out/") or entry.stat().st_mtime_ns > started_ns
            if is_new and path not in (PROGRESS, STATE) and entry.is_file(follow_symlinks=False):
                paths.append(path)
    return sorted(paths, key=_rank_metrics_file)


def _rank_metrics_file(path: str) -> tuple[bool, int, tuple[bool, bool, int, str], str]:
    directory, name = os.path.split(path)
    return not _METRICS_NAME.search(name), path.count("/"), rank_curve(directory), name


def name_event_curve(job_dir: Path, source: str, tag: str) -> str:
    """Return the curve name for a tag of an event file.

    PyTorch's `add_scalars("loss", {"policy": 0.3})` writes the tag `loss` to the subdirectory `loss_policy` of the
    writer's directory. That curve is named `loss/policy`.
    """
    writer_directory, _, key = str(Path(source).parent).rpartition(f"/{tag.replace('/', '_')}_")
    if writer_directory and any((job_dir / writer_directory).glob("*tfevents*")):
        tag = f"{tag}/{key}"
    return add_data_split_prefix(normalize_curve_name(tag), detect_data_split_from_path(source))


def checksum_bytes_before_offset(path: Path, offset: int) -> int:
    """Return a checksum of the bytes that precede an offset, by which a rewritten file is detected. Raises OSError."""
    with path.open("rb") as file:
        start = file.seek(max(offset - CHECKSUM_BYTES, 0))
        return zlib.crc32(file.read(offset - start))


def _looks_like_metrics_file(entry: os.DirEntry[str]) -> bool:
    name = entry.name.lower()
    if name.endswith(".json"):  # Most JSON files are configurations or models.
        return _METRICS_NAME.search(name) is not None
    return name.endswith(".jsonl") or is_csv_or_tsv_file(name) or is_event_file(entry.name)


def _walk_breadth_first(root: Path) -> Iterator[os.DirEntry[str]]:
    """Yield the entries below a directory, breadth first, without following links to subdirectories."""
    directories = deque([root])
    while directories:
        for entry in _list_directory(directories.popleft()):
            if entry.is_dir(follow_symlinks=False):
                directories.append(Path(entry.path))
            yield entry


def _list_directory(directory: Path) -> Iterator[os.DirEntry[str]]:
    with contextlib.suppress(OSError), os.scandir(directory) as entries:
        yield from entries

"""Separates the logs and records of a finished job, which stay in its directory, from all other files."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from executors.process.kill_evidence import EVIDENCE_FILE
from executors.process.line_runner import JOURNAL_FILE, LOG_NAMES, RESULTS_DIR
from executors.process.memory_samples import SAMPLE_FILE
from executors.process.shim_files import SHIM_KILLED_FILE
from executors.storage.file_copies import remove_tree

#: `executors.process.log_files` describes the files of a stream.
_LOG_NAME = re.compile(r"std(out|err)\.(log|log\.1|\d+\.log|excerpt|hole)|(shim|result-command)\.log")
_RECORD_NAMES = frozenset(
    {"spec.json", "order.json", "commit", "pids.json", "lease", "progress.jsonl", "losses.json", "result.json"}
    | {"exit.json", SAMPLE_FILE, SHIM_KILLED_FILE, EVIDENCE_FILE, JOURNAL_FILE}
)
#: The unit of `st_blocks`, regardless of the file system's block size.
_STAT_BLOCK_BYTES = 512


class DiskUsage(NamedTuple):
    """The bytes in disk blocks, because most files of a job are much smaller than a block."""

    #: The logs, the records and the job's directory itself.
    log_bytes: int
    scratch_bytes: int


def delete_scratch_files(job_dir: Path) -> None:
    """Delete everything but the logs and records. Links are not followed, and errors are ignored."""
    for path in _list_entries(job_dir):
        if path.name == RESULTS_DIR and _has_run_lines(job_dir):
            for line_directory in _list_entries(path):
                _delete_all_but_logs(line_directory)
        elif path.is_dir(follow_symlinks=False):
            remove_tree(path)
        elif not _has_kept_name(path):
            with suppress(OSError):
                path.unlink()


def _has_run_lines(job_dir: Path) -> bool:
    """Return whether the job was shared by the lines of a sweep, each of which has a directory with its logs."""
    return (job_dir / JOURNAL_FILE).exists()


def _delete_all_but_logs(directory: Path) -> None:
    for path in _list_entries(directory):
        if path.is_dir(follow_symlinks=False):
            remove_tree(path)
        elif path.name not in LOG_NAMES:
            with suppress(OSError):
                path.unlink()


def measure_disk_usage(job_dir: Path) -> DiskUsage:
    log_bytes = scratch_bytes = 0
    lines_dir = job_dir / RESULTS_DIR if _has_run_lines(job_dir) else None
    for root, _, names in os.walk(job_dir):
        directory = Path(root)
        for path in (directory, *(directory / name for name in names)):
            with suppress(OSError):
                size_bytes = path.lstat().st_blocks * _STAT_BLOCK_BYTES
                is_of_line = lines_dir in (directory, directory.parent)
                is_kept_name = _has_kept_name(path) if directory == job_dir else path.name in LOG_NAMES
                if (directory == job_dir or is_of_line) and (path == directory or is_kept_name):
                    log_bytes += size_bytes
                else:
                    scratch_bytes += size_bytes
    return DiskUsage(log_bytes, scratch_bytes)


def _list_entries(job_dir: Path) -> list[Path]:
    try:
        return [] if job_dir.is_symlink() else list(job_dir.iterdir())
    except OSError:
        return []  # The job has failed before its directory was created.


def _has_kept_name(path: Path) -> bool:
    return path.name in _RECORD_NAMES or _LOG_NAME.fullmatch(path.name) is not None

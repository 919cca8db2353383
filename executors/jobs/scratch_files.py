"""Separates the logs and records of a finished job, which stay in its directory, from all other files."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from executors.process.kill_evidence import EVIDENCE_FILE
from executors.process.memory_samples import SAMPLE_FILE
from executors.process.shim_files import SHIM_KILLED_FILE
from executors.storage.file_copies import remove_tree

#: `executors.process.log_files` describes the files of a stream.
_LOG_NAME = re.compile(r"std(out|err)\.(log|log\.1|\d+\.log|excerpt|hole)|(shim|result-command)\.log")
_RECORD_NAMES = frozenset(
    {"spec.json", "order.json", "commit", "pids.json", "lease", "progress.jsonl", "losses.json", "result.json"}
    | {"exit.json", SAMPLE_FILE, SHIM_KILLED_FILE, EVIDENCE_FILE}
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
        if path.is_dir(follow_symlinks=False):
            remove_tree(path)
        elif not _has_kept_name(path):
            with suppress(OSError):
                path.unlink()


def measure_disk_usage(job_dir: Path) -> DiskUsage:
    log_bytes = scratch_bytes = 0
    for root, _, names in os.walk(job_dir):
        directory = Path(root)
        for path in (directory, *(directory / name for name in names)):
            with suppress(OSError):
                size_bytes = path.lstat().st_blocks * _STAT_BLOCK_BYTES
                if directory == job_dir and (path == job_dir or _has_kept_name(path)):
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

"""Makes the directory of an ended job durable, and verifies it after a reboot.

Programs rarely sync their files, and the shim does not sync its exit record. After a power cut, an exit code of 0 can
therefore stand beside an empty model. A result counts only if its marker, which is written after a sync, matches.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import msgspec

from executors.jobs.input_files import STATE_DIR
from executors.process.directory_scans import list_versions
from executors.process.line_runner import JOURNAL_FILE, RESULTS_DIR, TREES_DIR
from executors.storage.durable_files import sha256_of, write_atomically
from executors.storage.publishing import sync_file_system

MARKER_FILE = "synced.json"
_RECORDS = ("exit.json", "result.json", JOURNAL_FILE)
_RESULT_DIRECTORIES = ("out", STATE_DIR, RESULTS_DIR, TREES_DIR)


def sync_result(job_dir: Path, data_dir: Path) -> None:
    """Flush a job's files and the node's record of the job to the disk, and write the marker. Raises OSError."""
    checksums = _list_checksums(job_dir)
    # A sync of each file would take minutes for the results of a sweep.
    if not (sync_file_system(job_dir) and sync_file_system(data_dir)):
        os.sync()
    write_atomically(job_dir / MARKER_FILE, msgspec.json.encode(checksums), mode=0o600)


def is_result_intact(job_dir: Path) -> bool:
    """Return whether a job's result was synced, and still has all of its files. Blocks."""
    try:
        checksums = msgspec.json.decode((job_dir / MARKER_FILE).read_bytes(), type=list[str])
        return set(checksums) <= set(_list_checksums(job_dir))
    except OSError, msgspec.DecodeError:
        return False


def _list_checksums(job_dir: Path) -> list[str]:
    """The copy of a project is mostly no result and can be large, so only the sizes of its files are compared."""
    paths = [*(job_dir / name for name in _RECORDS), *job_dir.glob("std*.log")]
    for name in _RESULT_DIRECTORIES:
        paths += [directory / file for directory, _, files in (job_dir / name).walk() for file in files]
    checksums = [f"{size_bytes} {path!a}" for path, (size_bytes, _) in list_versions(f"{job_dir}/tree").items()]
    for path in paths:
        with contextlib.suppress(PermissionError):  # An unreadable file is no result.
            if path.is_file(follow_symlinks=False):
                checksums.append(f"{sha256_of(path)} {str(path.relative_to(job_dir))!a}")
    return checksums

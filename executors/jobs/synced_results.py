"""Makes the directory of an ended job durable, and verifies it after a reboot.

Programs rarely sync their files, and the shim does not sync its exit record. After a power cut, an exit code of 0 can
therefore stand beside an empty model. A result counts only if its marker, which is written after a sync, matches.
"""

from __future__ import annotations

import contextlib
import os
from collections import Counter
from pathlib import Path

import msgspec

from executors.jobs.input_files import STATE_DIR
from executors.process.line_runner import JOURNAL_FILE, RESULTS_DIR
from executors.storage.durable_files import sha256_of, write_atomically
from executors.storage.publishing import sync_file_system

MARKER_FILE = "synced.json"
_RECORDS = ("exit.json", "result.json", JOURNAL_FILE)
_RESULT_DIRECTORIES = ("out", STATE_DIR, RESULTS_DIR)


def sync_result(job_dir: Path, data_dir: Path) -> None:
    """Flush a job's files and the node's record of the job to the disk, and write the marker. Raises OSError."""
    digests = _hash_result_files(job_dir)
    # One call covers any number of files, including those that the agent is moving meanwhile.
    if not (sync_file_system(job_dir) and sync_file_system(data_dir)):
        os.sync()
    write_atomically(job_dir / MARKER_FILE, msgspec.json.encode(digests), mode=0o600)


def is_result_intact(job_dir: Path) -> bool:
    """Return whether a job's result was synced, and still has all of its files. Blocks."""
    try:
        digests = msgspec.json.decode((job_dir / MARKER_FILE).read_bytes(), type=list[str])
        return Counter(digests) <= Counter(_hash_result_files(job_dir))
    except OSError, msgspec.DecodeError:
        return False


def _hash_result_files(job_dir: Path) -> list[str]:
    """The digests have no paths, because the agent moves the files of a sweep's line before it stores them."""
    paths = [job_dir / name for name in _RECORDS]
    for name in _RESULT_DIRECTORIES:
        paths += [directory / file for directory, _, files in (job_dir / name).walk() for file in files]
    digests = []
    for path in paths:
        # The agent may move a file meanwhile, and a program can leave one that is unreadable.
        with contextlib.suppress(FileNotFoundError, PermissionError):
            if path.is_file(follow_symlinks=False):
                digests.append(sha256_of(path))
    return digests

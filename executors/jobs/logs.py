"""Reads the output of jobs, and deletes old job directories.

A program writes straight into files, so nothing breaks when the node process restarts. Its shim halves a file that
grows too long; the older part is in `<stream>.log.1`.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator, Collection
from pathlib import Path
from typing import Literal

from executors.jobs import error_summary
from executors.jobs.job_dir import file_name
from executors.storage.file_copies import remove_tree
from executors.text import terminal

Stream = Literal["stdout", "stderr", "shim"]
MAX_TAIL_BYTES = 1024 * 1024
#: how much of a stream is read for the last lines of a failed program
MAX_LAST_BYTES = 16 * 1024
CHUNK_BYTES = 64 * 1024
#: how much is repeated of a log that was halved between two reads
REPEAT_BYTES = 64 * 1024


class NoLogs(Exception):  # noqa: N818
    """This node has no logs of the job: it ran on another node, or the logs were deleted by age."""


class Logs:
    """The logs below `<data>/jobs`, and those of SSH hosts. Each call reads at most MAX_TAIL_BYTES."""

    def __init__(self, data_dir: Path) -> None:
        self.data_dir = data_dir
        self._jobs = data_dir / "jobs"
        #: one directory for each SSH host of this node
        self._hosts = data_dir / "hosts"

    def folder(self, job: str) -> Path:
        """The job directory with the highest fence and the last restart. Raises NoLogs."""
        prefix = file_name(job) + "-"
        found: list[tuple[int, int, Path]] = []
        for jobs in (self._jobs, *self._hosts.glob("*/jobs")):
            for entry in jobs.iterdir() if jobs.is_dir() else ():
                fence, _, restarts = entry.name.removeprefix(prefix).partition(".")
                if entry.name.startswith(prefix) and fence.isdecimal() and (restarts or "0").isdecimal():
                    found.append((int(fence), int(restarts or 0), entry))
        if not found:
            raise NoLogs(f"no logs of job {job!r} are on this node; ask the node that ran it")
        return max(found)[2]

    def tail(self, job: str, stream: Stream = "stdout", lines: int = 100) -> str:
        """The last lines that a job's program wrote. Raises NoLogs."""
        return tail_file(self.folder(job), stream, lines)

    async def follow(
        self, job: str, stream: Stream = "stdout", poll_s: float = 0.25, offset: int = 0
    ) -> AsyncIterator[bytes]:
        """What the log has after `offset`, then what is added until the job has ended. Raises NoLogs.

        A log that is shorter than `offset` was halved since it was read, so its last REPEAT_BYTES are repeated. A log
        that is halved while it is followed is repeated from its new beginning.
        """
        folder = await asyncio.to_thread(self.folder, job)
        path = folder / f"{stream}.log"
        size = path.stat().st_size if path.exists() else 0
        at = offset if offset <= size else max(0, size - REPEAT_BYTES)
        while True:
            ended = (folder / "exit.json").exists()  # checked before the read: nothing is written after the end
            if path.exists() and path.stat().st_size < at:
                at = 0  # the shim halved it
            while chunk := _read(path, at):
                at += len(chunk)
                yield chunk
            if ended or not folder.exists():
                return
            await asyncio.sleep(poll_s)

    def sweep(self, keep: Collection[Path], max_age_s: float, max_bytes: int) -> list[Path]:
        """Delete job directories that are too old, then the oldest until all fit into `max_bytes`; blocks.

        Returns the deleted ones. `keep` has the directories of jobs that are not over.
        """
        if not self._jobs.is_dir():
            return []
        kept = {path.name for path in keep}
        found = []
        for entry in self._jobs.iterdir():
            if entry.name not in kept and entry.is_dir() and not entry.is_symlink():
                ended = entry / "exit.json"
                stamp = (ended if ended.exists() else entry).stat().st_mtime
                found.append((stamp, entry, _size(entry)))
        found.sort(key=lambda item: item[0])
        total, now, gone = sum(size for _, _, size in found), time.time(), []
        for stamp, entry, size in found:
            if now - stamp > max_age_s or total > max_bytes:
                remove_tree(entry)
                gone.append(entry)
                total -= size
        return gone


def tail_file(folder: Path, stream: Stream, lines: int, max_bytes: int = MAX_TAIL_BYTES) -> str:
    """The last lines of one stream, also from the older file when the newer one has too few."""
    data = b""
    for path in (folder / f"{stream}.log", folder / f"{stream}.log.1"):
        if data.count(b"\n") > lines or len(data) >= max_bytes:
            break
        data = _read(path, -(max_bytes - len(data)), max_bytes - len(data)) + data
    text = data.decode("utf-8", "replace")
    # Lines end with \n only: a progress bar that is redrawn with \r is one line.
    return "\n".join(text.split("\n")[-(lines + text.endswith("\n")) :]) if lines > 0 else ""


def last_output(folder: Path, lines: int) -> str:
    """The last lines of stderr, with those of stdout when stderr does not say what is wrong."""
    return error_summary.combine(last_lines(folder, "stderr", lines), last_lines(folder, "stdout", lines))


def last_lines(folder: Path, stream: Stream, lines: int) -> str:
    """The last lines of one stream as a terminal shows them: without colours, redrawn lines in their last state."""
    text = terminal.visible(tail_file(folder, stream, lines, MAX_LAST_BYTES))
    return "\n".join(line.rstrip("\r").rpartition("\r")[2] for line in text.split("\n"))


def _read(path: Path, at: int, most: int = CHUNK_BYTES) -> bytes:
    """Up to `most` bytes from a position, negative ones counted from the end; empty when there is no file."""
    try:
        with path.open("rb") as file:
            if at < 0:
                at = max(file.seek(0, os.SEEK_END) + at, 0)
            file.seek(at)
            return file.read(most)
    except OSError:
        return b""


def _size(folder: Path) -> int:
    total = 0
    for root, _, files in os.walk(folder):
        for name in files:
            try:
                total += (Path(root) / name).lstat().st_size
            except OSError:
                continue
    return total

"""Reads job logs and deletes old job directories.

The shim writes the logs, so logging is unaffected if the node process restarts. `executors.process.log_files` describes
their files. A line marks each part of the output that was discarded. `JobLog` masks secrets, because users see its
text. The functions return the output as the program wrote it.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Collection, Generator, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from executors.jobs import error_summary
from executors.jobs.job_dir import JobDir, id_to_file_name
from executors.jobs.job_secrets import list_job_secrets
from executors.jobs.log_search import search_log
from executors.jobs.masked_log import MaskedLog
from executors.jobs.scratch_files import DiskUsage, delete_scratch_files, measure_disk_usage
from executors.pacing import PollTimer
from executors.process import line_runner
from executors.process.kill_evidence import EVIDENCE_FILE
from executors.process.log_files import StoredLog
from executors.storage.file_copies import remove_tree
from executors.text import terminal
from executors.text.log_gaps import ROTATED_PART_MARKER, format_gap_marker
from executors.text.secret_masks import NO_MASKS, OutputMasks, Secrets
from statemachine.generated_ids import build_result_directory_name
from statemachine.schema.jobs import Job

Stream = Literal["stdout", "stderr", "shim"]
MAX_TAIL_BYTES = 1024 * 1024
#: A request for many lines may return this much per line, up to a total.
TAIL_BYTES_PER_LINE, MAX_LONG_TAIL_BYTES = 1024, 32 * 1024 * 1024
TAIL_LIMIT_NOTE = "[ringrift: earlier output is omitted because of its long lines; `logs --follow` prints it]\n"
#: Maximum number of bytes to read from a log when extracting the last lines of a failed job.
MAX_LAST_BYTES = 16 * 1024
CHUNK_BYTES = 64 * 1024
#: `run` returns only after its log has ended, so this pause delays every command.
MAX_FOLLOW_PAUSE_S = 0.04
#: Number of bytes to resend if a log has been truncated between two requests.
REPEAT_BYTES = 64 * 1024
#: A job directory that changed within this time is measured again, because its cleanup may still be in progress.
RECENT_CHANGE_S = 300.0
#: The logs of one job are oversized above this share of the limit, as those of `run` can be.
OVERSIZED_SHARE = 1 / 16


class JobLogsNotFound(Exception):  # noqa: N818
    """This node has no logs for the job, because the job ran on another node or its logs have expired."""


@dataclass(frozen=True, slots=True)
class JobLog:
    """The logs in one job directory, with their secrets masked."""

    folder: Path
    #: Whether the program is known to have ended, although the directory has no exit record.
    has_ended: bool = False
    #: The secrets of the node that wrote the log, if that is another node.
    other_secrets: Secrets = field(default_factory=dict, repr=False)
    #: False if the reader uses the output as data.
    is_masked: bool = True

    def _build_masks(self) -> OutputMasks:
        return OutputMasks({**list_job_secrets(self.folder), **self.other_secrets}) if self.is_masked else NO_MASKS

    def _open(self, stream: Stream) -> MaskedLog:
        return MaskedLog(self.folder, stream, self._build_masks())

    def _read_line_blocks(self, stream: Stream) -> Iterator[bytes]:
        """Yield a log up to its current end, because a job can write faster than the log is read."""
        with self._open(stream) as log:
            yield from read_chunks(log, log.start)

    def tail(self, stream: Stream = "stdout", lines: int = 100) -> str:
        """Return the last lines of a log."""
        max_bytes = min(max(lines * TAIL_BYTES_PER_LINE, MAX_TAIL_BYTES), MAX_LONG_TAIL_BYTES)
        with self._open(stream) as log:
            return _read_tail(log, lines, max_bytes, TAIL_LIMIT_NOTE)

    def search(self, stream: Stream, text: str, lines: int) -> str:
        """Return the last lines that contain `text`, ignoring case. Lines are searched and returned as displayed."""
        with self._open(stream) as log:
            return search_log(log, text, lines)

    def locate_tail(self, stream: Stream, lines: int) -> int:
        """Return the offset from which `follow` yields the last lines of a log."""
        with self._open(stream) as log:
            return max(_find_start_of_last_lines(log, lines, log.end)[0], 0) if lines else log.end

    async def read_all(self, stream: Stream) -> AsyncIterator[bytes]:
        """Yield the stored log."""
        blocks = self._read_line_blocks(stream)
        while block := await asyncio.to_thread(next, blocks, b""):
            yield block

    async def follow(self, stream: Stream = "stdout", offset: int = 0) -> AsyncIterator[bytes]:
        """Yield the log from `offset`, and follow new output until the job exits."""
        folder = self.folder
        follower = LogFollower(folder, stream, offset, self._build_masks)
        timer = PollTimer(MAX_FOLLOW_PAUSE_S)
        while True:
            # Check before reading, so that no final output is missed. A shim that was killed writes no exit record.
            ended = self.has_ended or (folder / "exit.json").exists() or (folder / EVIDENCE_FILE).exists()
            with closing(follower.read_new_chunks(is_growing=not ended)) as chunks:
                for chunk in chunks:
                    yield chunk
            if ended or not folder.exists():
                return
            await asyncio.sleep(timer.compute_pause_s())


class JobLogReader:
    """Job logs under `<data>/jobs` and those mirrored from SSH hosts."""

    def __init__(self, data_dir: Path) -> None:
        self.data_dir = data_dir
        self._jobs = data_dir / "jobs"
        #: Contains one directory for each SSH host that this node manages.
        self._hosts = data_dir / "hosts"
        #: The disk usage of finished jobs, by the name and modification time of the job directory.
        self._disk_usage_cache: dict[tuple[str, float], DiskUsage] = {}

    def find_log(self, job: str, row: Job | None = None) -> JobLog:
        """Return the log of a job's latest start. Raises JobLogsNotFound.

        The job's row names the directory. A log can outlive that row, and is then searched among all directories.
        """
        data_dirs = [self.data_dir, *self._hosts.glob("*")]
        folders = _derive_job_directories(data_dirs, row) if row else _search_job_directories(data_dirs, job)
        if folder := next(folders, None):
            if row and row.shared and row.shared.has_own_logs:
                return JobLog(folder / line_runner.RESULTS_DIR / build_result_directory_name(row.work), has_ended=True)
            return JobLog(folder)
        raise JobLogsNotFound(f"this node has no logs for job {job!r}; query the node that ran the job")

    def delete_old_job_directories(self, keep: Collection[Path], max_age_s: float, max_bytes: int) -> list[Path]:
        """Delete expired job directories, and then more until the disk usage of the others fits in `max_bytes`.

        Scratch files that a crash or an earlier release has left go first, then oversized logs, then the oldest logs.
        Return the deleted directories. `keep` lists the directories of active jobs. This call blocks.
        """
        if not self._jobs.is_dir():
            return []
        active_names = {path.name for path in keep}
        finished_directories = [
            entry
            for entry in self._jobs.iterdir()
            if entry.name not in active_names and entry.is_dir() and not entry.is_symlink()
        ]
        usages = self._measure_finished_directories(finished_directories)
        now_s = time.time()
        ages_s = {directory: now_s - _read_end_time_s(directory) for directory in usages}
        oldest_first = sorted(usages, key=lambda directory: -ages_s[directory])
        deleted = [directory for directory in oldest_first if ages_s[directory] > max_age_s]
        remaining = oldest_first[len(deleted) :]
        log_bytes = sum(usages[directory].log_bytes for directory in remaining)
        if log_bytes + sum(usages[directory].scratch_bytes for directory in remaining) > max_bytes:
            for directory in remaining:
                # A recent directory can belong to a job that has started since `keep` was listed.
                if usages[directory].scratch_bytes and ages_s[directory] > RECENT_CHANGE_S:
                    delete_scratch_files(directory)
        remaining.sort(key=lambda directory: usages[directory].log_bytes <= OVERSIZED_SHARE * max_bytes)
        for directory in remaining:
            if log_bytes <= max_bytes:
                break
            deleted.append(directory)
            log_bytes -= usages[directory].log_bytes
        for directory in deleted:
            remove_tree(directory)
        return deleted

    def _measure_finished_directories(self, directories: Collection[Path]) -> dict[Path, DiskUsage]:
        """Return the disk usage of each directory, and keep only these directories in the cache."""
        usage_by_directory = {}
        new_cache = {}
        for directory in directories:
            modified_at_s = directory.stat().st_mtime
            cache_key = (directory.name, modified_at_s)
            usage = self._disk_usage_cache.get(cache_key)
            if usage is None:
                usage = measure_disk_usage(directory)
            if time.time() - modified_at_s > RECENT_CHANGE_S:
                new_cache[cache_key] = usage
            usage_by_directory[directory] = usage
        self._disk_usage_cache = new_cache
        return usage_by_directory


def _derive_job_directories(data_dirs: Sequence[Path], job: Job) -> Iterator[Path]:
    """Yield the existing directories of a job, latest first. The cluster records a restart before it happens."""
    restart_numbers = range(job.restarts.count if job.restarts else 0, -1, -1)
    owner = job.shared or job
    paths = (
        JobDir(data_dir, owner.job, owner.fence, restarts=number).path
        for number in restart_numbers
        for data_dir in data_dirs
    )
    return filter(Path.is_dir, paths)


def _search_job_directories(data_dirs: Sequence[Path], job: str) -> Iterator[Path]:
    """Yield the directories of a job, latest first by fencing token and then by restart number."""
    prefix = id_to_file_name(job) + "-"
    candidates: list[tuple[int, int, Path]] = []
    for data_dir in data_dirs:
        for entry in (data_dir / "jobs").glob(f"{prefix}*"):
            fence, _, restarts = entry.name.removeprefix(prefix).partition(".")
            if fence.isdecimal() and (restarts or "0").isdecimal():
                candidates.append((int(fence), int(restarts or 0), entry))
    return (entry for _, _, entry in sorted(candidates, reverse=True))


class LogFollower:
    """Reads each byte of a growing log once."""

    def __init__(
        self, folder: Path, stream: Stream, offset: int = 0, build_masks: Callable[[], OutputMasks] = lambda: NO_MASKS
    ) -> None:
        self._folder = folder
        self._build_masks = build_masks
        self._masks: OutputMasks | None = None
        self._stream = stream
        with StoredLog(str(folder), stream) as log:
            self._offset = offset if offset <= log.end else max(0, log.end - REPEAT_BYTES)

    def read_new_chunks(self, *, is_growing: bool = False) -> Generator[bytes]:
        """If the log `is_growing`, output that may be the beginning of a secret is left for a later call."""
        if self._masks is None:
            with StoredLog(str(self._folder), self._stream) as stored_log:
                if not stored_log.end:
                    return
            self._masks = self._build_masks()  # A job's environment is known only once the job has started.
        with MaskedLog(self._folder, self._stream, self._masks, is_growing=is_growing) as log:
            if log.stored_end < self._offset:
                self._offset = 0  # A log that the program writes directly can be truncated.
            if log.start < 0 < log.end and self._offset == 0:
                yield ROTATED_PART_MARKER
            yield from read_chunks(log, self._offset)
            self._offset = max(log.end, self._offset)


def read_chunks(log: StoredLog, offset: int) -> Iterator[bytes]:
    """Yield a log from an offset, with a marker for each gap. A chunk ends with a line, unless that line is long."""
    while offset < log.end:
        start, data = log.read(offset, CHUNK_BYTES)
        if start > offset >= 0:
            yield format_gap_marker(offset, start)
        if len(data) == CHUNK_BYTES:
            data = data[: data.rfind(b"\n") + 1] or data
        if data:
            yield data
        offset = start + len(data)


def tail_file(folder: Path, stream: Stream, lines: int, max_bytes: int = MAX_TAIL_BYTES) -> str:
    """Return the last lines of a log, but at most about `max_bytes`."""
    with StoredLog(str(folder), stream) as log:
        return _read_tail(log, lines, max_bytes)


def _read_tail(log: StoredLog, lines: int, max_bytes: int, limit_note: str = "") -> str:
    """`limit_note` precedes a result that was cut."""
    if lines <= 0:
        return ""
    offset, is_cut = _find_start_of_last_lines(log, lines, max_bytes)
    text = b"".join(read_chunks(log, offset)).decode("utf-8", "replace")
    if is_cut and limit_note:
        return limit_note + (text.partition("\n")[2] or text)
    return text


def _find_start_of_last_lines(log: StoredLog, lines: int, max_bytes: int) -> tuple[int, bool]:
    """Return the offset of the last lines, and whether it was moved in order to stay within `max_bytes`.

    Only a line feed ends a line, so a progress bar that is redrawn with carriage returns counts as one line.
    """
    for segment_start, segment_end, _ in reversed(log.segments):
        end = segment_end
        while end > segment_start:
            if max_bytes <= 0:
                return end, True
            start = max(end - min(CHUNK_BYTES, max_bytes), segment_start)
            _, data = log.read(start, end - start)
            max_bytes -= end - start
            if end == log.end:
                data = data.removesuffix(b"\n")
            earlier_data, *last_lines = data.rsplit(b"\n", lines)
            if len(last_lines) == lines:
                return start + len(earlier_data) + 1, False
            lines -= len(last_lines)
            end = start
    return log.start, False


def read_last_output_lines(folder: Path, lines: int) -> str:
    """Return the last lines of stderr, combined with those of stdout if stderr contains no error line."""
    return error_summary.combine_stderr_and_stdout(
        read_last_visible_lines(folder, "stderr", lines), read_last_visible_lines(folder, "stdout", lines)
    )


def read_last_visible_lines(folder: Path, stream: Stream, lines: int, max_bytes: int = MAX_LAST_BYTES) -> str:
    """Return the last lines of a log without color codes, keeping only the final state of redrawn lines."""
    return terminal.render_final_text(tail_file(folder, stream, lines, max_bytes))


def _read_end_time_s(job_dir: Path) -> float:
    exit_file = job_dir / "exit.json"
    return (exit_file if exit_file.exists() else job_dir).stat().st_mtime

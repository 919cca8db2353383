"""Records the losses of a running training job in TensorBoard event files.

    <data>/losses/<config>/<run>/events.out.tfevents.<seconds>.<job directory>

Each work item has one run directory, and each start of its program adds an event file. Losses are read from
`progress.jsonl`, from other JSON Lines, CSV and TSV files in the job directory or its out/, and from the program's
output. Read offsets are saved in the job directory's `losses.json`, so that recording resumes after a node restart.

Long runs are downsampled progressively: all of the first 512 reports are kept, then every second report of the next
512, and so on.
"""

from __future__ import annotations

import contextlib
import csv
import json
import os
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from pathlib import Path
from threading import Lock
from typing import TypeVar

import msgspec
import regex
from msgspec import Struct

from executors.jobs import output_patterns
from executors.jobs.job_dir import JobDir, id_to_file_name
from executors.process import shim
from executors.storage.file_copies import remove_tree
from executors.text import terminal
from executors.tracking import loss_parser as losses
from executors.tracking import tensorboard
from executors.tracking.loss_parser import LossReport, StepCounter
from executors.tracking.tensorboard import ScalarPoint
from statemachine.errors import UNDECODABLE
from statemachine.queries import Assignment
from statemachine.settings.templates import Template

T = TypeVar("T")

#: The number of reports with the same loss names that are kept before downsampling starts.
DOWNSAMPLE_AFTER_REPORTS = 512
#: The maximum bytes read from a source per poll, and the largest unread backlog before older data is skipped.
READ_BYTES, MAX_BACKLOG_BYTES = 1024 * 1024, 8 * 1024 * 1024
#: The maximum number of lines parsed from a source per poll.
MAX_LINES_PER_POLL = 500
#: The maximum number of metrics files read per job, and the maximum length of a table's header line.
MAX_SOURCE_FILES, HEADER_BYTES = 16, 4096
SOURCE_SUFFIXES = (".jsonl", ".csv", ".tsv")
PROGRESS, OUTPUT_LOGS = "progress.jsonl", ("stdout.log", "stderr.log")
#: The number of training runs whose losses a node retains.
MAX_RUNS = 200
#: An event file that has not changed for this long is assumed to have no writer.
IDLE_S = 3600.0
#: The subdirectory of the node's data directory that holds the event files.
FOLDER = "losses"
#: The file in the job directory that stores the read offsets.
STATE = "losses.json"


def run_name(config: str, work: str) -> str:
    """Return a work item's run name, such as g12 for the pipeline's item training-hex8_2p-g12-0."""
    return _escape_directory_name(work.removeprefix(f"training-{config}-").removesuffix("-0") or work)


def run_folder(losses: Path, config: str, work: str) -> Path:
    """Return a work item's run directory under the `losses` directory."""
    return losses / _escape_directory_name(config or "other") / run_name(config, work)


def _escape_directory_name(name: str) -> str:
    """Escape a name for use as a single path component. A leading dot is escaped so that `..` is safe."""
    return id_to_file_name(name).replace(".", "%2E", 1) if name.startswith(".") else id_to_file_name(name)


class _RecorderState(Struct):
    """The saved state needed to resume recording after a restart."""

    file: str = ""
    looked_at_s: float = 0.0
    read_to: dict[str, int] = {}
    steps: dict[str, StepCounter] = {}
    #: The source chosen for each loss, so that a loss that is both printed and written to a file is recorded once.
    sources: dict[str, str] = {}
    #: The number of reports seen for each set of loss names.
    reports: dict[str, int] = {}


class LossRecorder:
    """Records the losses from one start of a training program."""

    def __init__(self, job_dir: Path, run: Path, template: Template | None) -> None:
        """Create a recorder that writes to `run`, the work item's run directory."""
        self._job_dir = job_dir
        self._run = run
        patterns = [regex.compile(text) for text in (template.progress, template.summary) if text] if template else []
        self._patterns = [pattern for pattern in patterns if any("loss" in name.lower() for name in pattern.groupindex)]
        self._skipped: dict[str, ScalarPoint] = {}
        self._state = _RecorderState()
        self._started = False
        self._lock = Lock()

    @classmethod
    def of(cls, data_dir: Path, folder: JobDir, assignment: Assignment) -> LossRecorder | None:
        """Return a recorder for a job, or None if it is not a training job."""
        if assignment.job.work_type != "training":
            return None
        run = run_folder(data_dir / FOLDER, assignment.job.config, assignment.job.work)
        return cls(folder.path, run, assignment.template)

    def look(self, now_s: float, *, ended: bool = False) -> None:
        """Record the losses reported since the last poll. `now_s` is wall-clock time. Blocks. Raises OSError."""
        with self._lock:
            if not self._started:
                self._restore_saved_state()
            points = [
                point for source in self._loss_source_files() for point in self._read_new_points(source, now_s, ended)
            ]
            if ended:
                points += self._skipped.values()
                self._skipped.clear()
            self._state.looked_at_s = now_s
            if points:
                self._append_points(sorted(points, key=lambda point: point.at_s), now_s)
                shim.write_atomically(str(self._job_dir / STATE), msgspec.json.encode(self._state).decode())

    def _restore_saved_state(self) -> None:
        """Restore the state saved by a previous node process, and repair its event file."""
        self._started = True
        with contextlib.suppress(OSError, *UNDECODABLE):
            self._state = msgspec.json.decode((self._job_dir / STATE).read_bytes(), type=_RecorderState)
            tensorboard.repair_file(self._run / self._state.file)

    def _loss_source_files(self) -> Iterator[str]:
        """Yield the files that may contain losses, most precise source first."""
        yield PROGRESS
        paths = (path for glob in ("*", "out/*", "out/*/*") for path in self._job_dir.glob(glob))
        files = (
            path for path in paths if path.suffix in SOURCE_SUFFIXES and path.name != PROGRESS and not path.is_symlink()
        )
        yield from sorted(str(path.relative_to(self._job_dir)) for path in islice(files, MAX_SOURCE_FILES))
        yield from OUTPUT_LOGS

    def _read_new_points(self, source: str, now_s: float, ended: bool) -> list[ScalarPoint]:
        """Read the new reports from a source and return the points that remain after downsampling."""
        reports = list(
            filter(None, (self._deduplicate(source, report) for report in self._read_loss_reports(source, ended)))
        )
        state, points = self._state, []
        since_s = state.looked_at_s or now_s
        for number, report in enumerate(reports, 1):
            step = state.steps.setdefault(source, StepCounter()).next(report.counters)
            point = ScalarPoint(step, since_s + (now_s - since_s) * number / len(reports), report.losses)
            names = ",".join(sorted(report.losses))
            report_count = state.reports.get(names, 0)
            state.reports[names] = report_count + 1
            if report_count % (1 << (report_count // DOWNSAMPLE_AFTER_REPORTS).bit_length()):
                self._skipped[names] = point
            else:
                self._skipped.pop(names, None)
                points.append(point)
        return points

    def _deduplicate(self, source: str, report: LossReport) -> LossReport | None:
        """Remove the losses that are recorded from another source. Return None if no losses remain in the report."""
        sources = self._state.sources
        for name in report.losses:
            if name not in sources or (sources[name] in OUTPUT_LOGS and source not in OUTPUT_LOGS):
                sources[name] = source
        owned_losses = {name: value for name, value in report.losses.items() if sources[name] == source}
        return LossReport(owned_losses, report.counters) if owned_losses else None

    # Reading

    def _read_loss_reports(self, source: str, ended: bool) -> Iterator[LossReport]:
        data = self._read_new_output(source, ended)
        if not data:
            return
        if source in OUTPUT_LOGS:
            lines = [line for line in terminal.lines(data.decode("utf-8", "replace")) if self._may_contain_loss(line)]
            reports = map(self._parse_printed_line, _sample_lines(lines))
        elif source.endswith(".jsonl"):
            reports = map(
                _parse_json_line, _sample_lines([line for line in data.splitlines() if b"loss" in line.lower()])
            )
        else:
            reports = map(losses.parse_row, self._parse_row_reports(source, data))
        yield from filter(None, reports)

    def _may_contain_loss(self, line: str) -> bool:
        return bool(self._patterns or losses.mentions_loss(line)) and not line.startswith(
            output_patterns.PROGRESS_WARNING_PREFIX
        )

    def _parse_printed_line(self, line: str) -> LossReport | None:
        """Parse a printed line, trying the template's patterns before the generic loss parser."""
        for pattern in self._patterns:
            if (match := output_patterns.search_line_with_timeout(pattern, line)) and (
                report := losses.parse_pattern_groups(match.groupdict())
            ):
                return report
        return losses.parse_line(line)

    def _parse_row_reports(self, source: str, data: bytes) -> Iterator[dict[str, str]]:
        with (self._job_dir / source).open("rb") as file:
            header = file.readline(HEADER_BYTES).decode("utf-8-sig", "replace").strip()
        if not losses.mentions_loss(header):
            return
        delimiter = next((delimiter for delimiter in "\t;" if delimiter in header), ",")
        names = next(csv.reader([header], delimiter=delimiter))
        lines = data.decode("utf-8", "replace").splitlines()
        for line in _sample_lines([line for line in lines if line.strip() != header]):
            with contextlib.suppress(csv.Error):
                yield from (dict(zip(names, row, strict=False)) for row in csv.reader([line], delimiter=delimiter))

    def _read_new_output(self, source: str, ended: bool) -> bytes:
        """Return the complete lines added since the last poll. After the program exits, a partial line is included."""
        offset = self._state.read_to.get(source, 0)
        try:
            with (self._job_dir / source).open("rb") as file:
                size = os.fstat(file.fileno()).st_size
                if size < offset:
                    offset = 0 if source not in OUTPUT_LOGS else size  # An oversized log was cut in half.
                if size - offset > MAX_BACKLOG_BYTES or (ended and size - offset > READ_BYTES):
                    offset = size - READ_BYTES
                file.seek(offset)
                data = file.read(READ_BYTES)
        except OSError:
            return b""
        if not ended:
            data = data[: terminal.complete_lines_length(data) if source in OUTPUT_LOGS else data.rfind(b"\n") + 1]
        self._state.read_to[source] = offset + len(data)
        return data

    # Writing

    def _append_points(self, points: Sequence[ScalarPoint], now_s: float) -> None:
        """Append points to the event file, rolling back the write if it fails. Raises OSError."""
        if not self._state.file:
            self._run.mkdir(parents=True, exist_ok=True)
            self._state.file = f"events.out.tfevents.{int(now_s)}.{self._job_dir.name}"
            delete_oldest_runs(self._run.parent.parent)
        with (self._run / self._state.file).open("ab") as file:
            size = file.tell()
            try:
                file.write(
                    (b"" if size else tensorboard.file_header(points[0].at_s)) + tensorboard.encode_points(points)
                )
                file.flush()
            except OSError:
                file.truncate(size)
                raise


def _parse_json_line(line: bytes) -> LossReport | None:
    try:
        row = json.loads(line)
    except (ValueError, RecursionError):
        return None
    return losses.parse_row(row) if isinstance(row, dict) else None


def _sample_lines(lines: Sequence[T], max_lines: int = MAX_LINES_PER_POLL) -> Sequence[T]:
    """Return an evenly spaced sample of limited size from `lines`, always including the last line."""
    if len(lines) <= max_lines:
        return lines
    return [lines[(number + 1) * len(lines) // max_lines - 1] for number in range(max_lines)]


def delete_oldest_runs(folder: Path, most: int = MAX_RUNS) -> None:
    """Delete the least recently modified runs until at most `most` remain."""
    runs = sorted((path.stat().st_mtime, path) for path in folder.glob("*/*") if path.is_dir())
    for _, path in runs[:-most]:
        remove_tree(path)


def repair_idle_files(folder: Path, wall_ms: Callable[[], int]) -> Iterator[None]:
    """Repair idle event files in an endless loop, checking one file per iteration of this generator. Blocks."""
    while True:
        yield
        for path in folder.glob("*/*/*tfevents*"):
            with contextlib.suppress(OSError):
                if wall_ms() / 1000 - path.stat().st_mtime > IDLE_S:
                    tensorboard.repair_file(path)
            yield

"""Records the losses of a running training job in TensorBoard event files.

    <data>/losses/<config>/<run>/events.out.tfevents.<seconds>.<job directory>

Each work item has one run directory, and each start of its program adds an event file. Losses are read from
`progress.jsonl`, from the trainer's metrics files (see `sources`), and from the program's output. Each curve is
recorded from one source, and a file takes precedence over the output. If any file has a loss, the output adds only the
losses whose names it spells out. Read offsets are saved in the job directory's `losses.json`, so that recording resumes
after a node restart.

Long runs are downsampled progressively: all of the first 512 reports are kept, then every second report of the next
512, and so on.
"""

from __future__ import annotations

import contextlib
import csv
import json
import os
import re
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Lock

import msgspec
import regex
from msgspec import Struct

from executors.jobs import output_patterns
from executors.jobs.job_dir import JobDir, id_to_file_name
from executors.jobs.output_lines import read_output_since
from executors.process import shim_files
from executors.storage.durable_files import write_atomically
from executors.storage.file_copies import remove_tree
from executors.text import terminal
from executors.tracking import curve_names, sources, tensorboard
from executors.tracking import loss_parser as losses
from executors.tracking.loss_parser import LossReport
from executors.tracking.sources import PROGRESS
from executors.tracking.steps import StepCounter
from executors.tracking.tensorboard import ScalarPoint
from statemachine.errors import UNDECODABLE
from statemachine.generated_ids import shorten_training_id
from statemachine.queries import Assignment
from statemachine.settings.templates import Template
from statemachine.types import MAX_COUNT

#: The number of reports with the same loss names that are kept before downsampling starts.
DOWNSAMPLE_AFTER_REPORTS = 512
#: The maximum bytes read from a source per poll, and the largest unread backlog before older data is skipped.
READ_BYTES, MAX_BACKLOG_BYTES = 1024 * 1024, 8 * 1024 * 1024
#: The maximum number of lines parsed from a source per poll.
MAX_LINES_PER_POLL = 500
#: The maximum number of records read from a trainer's event file per poll, and after the program has exited.
MAX_EVENTS_PER_POLL, MAX_EVENTS_AT_EXIT = 20_000, 500_000
#: The maximum length of a table's header line.
HEADER_BYTES = 4096
OUTPUT_LOGS = ("stdout.log", "stderr.log")
#: Lines with these words are read even from a flood of output. `val` keeps the rare validation losses in the sample.
LOSS_KEYWORDS = (*losses.LOSS_WORDS, "val")
#: Matches the text that differs between lines of one kind: numbers, padding and progress bars.
_VARYING_TEXT = re.compile(r"(?:\de|[^A-Za-z,;\t])+")
#: The number of training runs whose losses a node retains.
MAX_RUNS = 200
#: An event file that has not changed for this long is assumed to have no writer.
IDLE_S = 3600.0
#: The subdirectory of the node's data directory that holds the event files.
FOLDER = "losses"
#: The file in the job directory that stores the read offsets.
STATE = "losses.json"


def derive_training_run_name(config: str, work: str) -> str:
    """Return a work item's run name, such as g12 for the pipeline's item training-hex8_2p-g12-0."""
    return _escape_directory_name(shorten_training_id(config, work))


def get_run_directory(losses: Path, config: str, work: str) -> Path:
    """Return a work item's run directory under the `losses` directory."""
    return losses / _escape_directory_name(config or "other") / derive_training_run_name(config, work)


def _escape_directory_name(name: str) -> str:
    """Escape a name for use as a single path component. A leading dot is escaped so that `..` is safe."""
    return id_to_file_name(name).replace(".", "%2E", 1) if name.startswith(".") else id_to_file_name(name)


class _RecorderState(Struct):
    """The saved state needed to resume recording after a restart."""

    file: str = ""
    polled_at_s: float = msgspec.field(default=0.0, name="looked_at_s")
    read_to: dict[str, int] = {}
    steps: dict[str, StepCounter] = {}
    #: The source chosen for each canonical curve key, so that a loss is not recorded from two sources.
    sources: dict[str, str] = {}
    #: The keys of the curves that are recorded from the output, and whose names have only been guessed.
    guessed: set[str] = set()
    #: The number of reports seen for each set of loss names.
    reports: dict[str, int] = {}
    #: The header line of each table when it was last read.
    headers: dict[str, str] = {}
    #: The number of times that the event file was replaced.
    revision: int = 0
    #: The size and checksum of each metrics file that existed before the program started, until it is first read.
    inherited: dict[str, tuple[int, int]] = {}


class LossRecorder:
    """Records the losses from one start of a training program."""

    def __init__(self, job_dir: Path, run: Path, template: Template | None) -> None:
        """Create a recorder that writes to `run`, the work item's run directory."""
        self._job_dir = job_dir
        self._run = run
        patterns = []
        if template:
            patterns = [regex.compile(text) for text in (template.progress, template.summary) if text]
        self._patterns = [pattern for pattern in patterns if any("loss" in name.lower() for name in pattern.groupindex)]
        self._keywords = list(LOSS_KEYWORDS)
        for pattern in self._patterns:
            self._keywords += output_patterns.list_keywords(pattern.pattern)
        self._skipped: dict[str, ScalarPoint] = {}
        #: The keys of the curves whose recorded points are to be deleted, because they are being read again.
        self._superseded: set[str] = set()
        self._state = _RecorderState()
        self._started = False
        self._lock = Lock()

    @classmethod
    def create_for_training_job(cls, data_dir: Path, folder: JobDir, assignment: Assignment) -> LossRecorder | None:
        """Return a recorder for a job, or None if it is not a training job."""
        if assignment.job.work_type != "training":
            return None
        run = get_run_directory(data_dir / FOLDER, assignment.job.config, assignment.job.work)
        return cls(folder.path, run, assignment.template)

    def exclude_losses_of_earlier_runs(self) -> None:
        """Exclude the losses of earlier runs in files that the program may extend. Call it before the program starts.

        A checkpoint's files are not excluded, because they belong to the same run. Blocks. Raises OSError.
        """
        with self._lock:
            for source in sources.find_metrics_files(self._job_dir, limit=None):
                if not source.startswith("checkpoint/"):
                    size = (path := self._job_dir / source).stat().st_size
                    self._state.inherited[source] = size, sources.checksum_bytes_before_offset(path, size)
            if self._state.inherited:
                self._save_state()

    def record_new_losses(self, now_s: float, *, ended: bool = False) -> None:
        """Record the losses reported since the last poll. `now_s` is wall-clock time. Blocks. Raises OSError."""
        with self._lock:
            if not self._started:
                self._restore_saved_state()
            points = [
                point
                for source in self._list_loss_source_files()
                for point in self._read_new_loss_points(source, now_s, ended)
            ]
            if ended:
                points += self._skipped.values()
                self._skipped.clear()
            self._state.polled_at_s = now_s
            if self._superseded:
                self._delete_superseded_points(now_s)
            if points:
                self._append_points(sorted(points, key=lambda point: point.at_s), now_s)
                self._save_state()

    def _save_state(self) -> None:
        shim_files.write_atomically(str(self._job_dir / STATE), msgspec.json.encode(self._state).decode())

    def _restore_saved_state(self) -> None:
        """Restore the state saved by a previous node process, and repair its event file."""
        self._started = True
        with contextlib.suppress(OSError, *UNDECODABLE):
            self._state = msgspec.json.decode((self._job_dir / STATE).read_bytes(), type=_RecorderState)
            tensorboard.repair_event_file(self._run / self._state.file)

    def _list_loss_source_files(self) -> Iterator[str]:
        """Yield the files that may contain losses, most precise source first."""
        yield PROGRESS
        yield from sources.find_metrics_files(self._job_dir)
        yield from OUTPUT_LOGS

    def _read_new_loss_points(self, source: str, now_s: float, ended: bool) -> list[ScalarPoint]:
        """Read the new reports from a source and return the points that remain after downsampling."""
        reports = list(
            filter(
                None,
                (
                    self._drop_losses_recorded_elsewhere(source, report)
                    for report in self._read_loss_reports(source, ended)
                ),
            )
        )
        state, points = self._state, []
        since_s = state.polled_at_s or now_s
        for number, report in enumerate(reports, 1):
            step = self._assign_step_number(source, report)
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

    def _assign_step_number(self, source: str, report: LossReport) -> int:
        if sources.is_event_file(source):
            return report.counters["step"]
        # In a file, the rows of each split may have their own step numbers. Printed reports are in time order.
        is_independent = report.counters and source not in (PROGRESS, *OUTPUT_LOGS)
        split = curve_names.detect_train_val_split(" ".join(report.losses)) if is_independent else ""
        key = source if split in ("", curve_names.TRAIN) else f"{source}\n{split}"
        return self._state.steps.setdefault(key, StepCounter()).assign_next_step(report.counters, report.losses)

    def _drop_losses_recorded_elsewhere(self, source: str, report: LossReport) -> LossReport | None:
        """Remove the losses that are recorded from another source. Return None if no losses remain in the report."""
        # A trainer may continue a curve in a new event file of the same directory.
        source = f"{Path(source).parent}/" if sources.is_event_file(source) else source
        state, owned_losses = self._state, {}
        owners = state.sources
        if source not in OUTPUT_LOGS:
            self._discard_guessed_curves()
        has_structured_losses = any(owner not in OUTPUT_LOGS for owner in owners.values())
        for name, value in report.losses.items():
            curve = curve_names.build_canonical_curve_key(name)
            if name not in report.guessed_names:
                state.guessed.discard(curve)
            elif has_structured_losses:
                continue
            elif curve not in owners:
                state.guessed.add(curve)
            if owners.setdefault(curve, source) in OUTPUT_LOGS and source not in OUTPUT_LOGS:
                self._mark_curve_for_replacement(curve)
                owners[curve] = source
            if owners[curve] == source:
                owned_losses[name] = value
        return LossReport(owned_losses, report.counters) if owned_losses else None

    def _discard_guessed_curves(self) -> None:
        """Delete the curves that were guessed before the trainer wrote its first loss to a file."""
        for curve in self._state.guessed:
            self._mark_curve_for_replacement(curve)
            del self._state.sources[curve]
        self._state.guessed.clear()

    def _mark_curve_for_replacement(self, curve: str) -> None:
        """Mark a curve's recorded points for deletion, and restart its downsampling."""
        self._superseded.add(curve)
        for names in list(self._state.reports):
            if curve in map(curve_names.build_canonical_curve_key, names.split(",")):
                del self._state.reports[names]
                self._skipped.pop(names, None)

    # Reading

    def _read_loss_reports(self, source: str, ended: bool) -> Iterator[LossReport]:
        if source in self._state.inherited:
            size, checksum = self._state.inherited.pop(source)
            with contextlib.suppress(OSError):
                if sources.checksum_bytes_before_offset(self._job_dir / source, size) == checksum:
                    self._state.read_to[source] = size
        split = curve_names.detect_data_split_from_path(source)
        if sources.is_event_file(source):
            yield from self._read_event_file(source, split, ended)
            return
        header = self._read_table_header(source) if sources.is_csv_or_tsv_file(source) else ""
        data = self._read_new_output(source, ended)
        if not data:
            return
        reports: Iterator[LossReport | None]
        if source in OUTPUT_LOGS:
            lines = losses.flatten_multiline_reports(terminal.split_visible_lines(data.decode("utf-8", "replace")))
            reports = map(
                self._parse_printed_line, _downsample_output_lines(list(filter(self._line_may_contain_loss, lines)))
            )
        else:
            rows = data.decode("utf-8-sig", "replace").splitlines()
            parsed_rows = (
                _parse_table_rows(header, rows) if sources.is_csv_or_tsv_file(source) else _parse_json_rows(rows)
            )
            reports = (losses.parse_losses_from_row(row, split) for row in parsed_rows)
        yield from filter(None, reports)

    def _line_may_contain_loss(self, line: str) -> bool:
        if line.startswith(output_patterns.PROGRESS_WARNING_PREFIX):
            return False
        return bool(self._patterns) or losses.mentions_loss(line)

    def _parse_printed_line(self, line: str) -> LossReport | None:
        """Parse a printed line, trying the template's patterns before the generic loss parser."""
        for pattern in self._patterns:
            match = output_patterns.search_line_with_timeout(pattern, line)
            groups = {name: text for name, text in match.groupdict().items() if text} if match else {}
            if report := losses.parse_losses_from_row(groups):
                return report
        return losses.parse_losses_from_line(line)

    def _read_event_file(self, source: str, split: str, ended: bool) -> Iterator[LossReport]:
        try:
            with (self._job_dir / source).open("rb") as file:
                file.seek(self._state.read_to.get(source, 0))
                records = tensorboard.read_loss_records(file, MAX_EVENTS_AT_EXIT if ended else MAX_EVENTS_PER_POLL)
                self._state.read_to[source] = file.tell()
        except OSError:
            return
        sample = _downsample_each_record_kind(records, tensorboard.extract_first_summary_tag)
        for point in tensorboard.decode_points(b"".join(sample))[0]:
            values = {
                curve_names.add_data_split_prefix(curve_names.normalize_curve_name(tag), split): value
                for tag, value in point.values.items()
                if curve_names.is_loss_name(tag)
            }
            if values and point.step <= MAX_COUNT:
                yield LossReport(values, {"step": point.step})

    def _read_table_header(self, source: str) -> str:
        """Return a table's header line. If the table was rewritten, start reading it again from the beginning.

        Lightning rewrites its table whenever a new column appears, such as the first validation loss.
        """
        state = self._state
        try:
            with (self._job_dir / source).open("rb") as file:
                header = file.readline(HEADER_BYTES).decode("utf-8-sig", "replace").strip()
                size = os.fstat(file.fileno()).st_size
        except OSError:
            return ""
        if state.headers.get(source, header) != header or size < state.read_to.get(source, 0):
            state.read_to[source] = 0
            state.steps = {key: steps for key, steps in state.steps.items() if key.partition("\n")[0] != source}
            for curve in [curve for curve, owner in state.sources.items() if owner == source]:
                self._mark_curve_for_replacement(curve)
        state.headers[source] = header
        return header

    def _read_new_output(self, source: str, ended: bool) -> bytes:
        """Return the complete lines added since the last poll. After the program exits, a partial line is included."""
        offset = self._state.read_to.get(source, 0)
        if source in OUTPUT_LOGS:
            stream = source.removesuffix(".log")
            data, offset = read_output_since(self._job_dir, stream, offset, self._keywords, READ_BYTES, has_ended=ended)
            self._state.read_to[source] = offset
            return data
        try:
            with (self._job_dir / source).open("rb") as file:
                size = os.fstat(file.fileno()).st_size
                if size < offset:
                    offset = 0
                if size - offset > MAX_BACKLOG_BYTES or (ended and size - offset > READ_BYTES):
                    file.seek(size - READ_BYTES)
                    offset = size - READ_BYTES + file.read(HEADER_BYTES).find(b"\n") + 1  # Skip the partial line.
                file.seek(offset)
                data = file.read(READ_BYTES)
        except OSError:
            return b""
        if not ended:
            data = data[: data.rfind(b"\n") + 1]
        self._state.read_to[source] = offset + len(data)
        return data

    # Writing

    def _delete_superseded_points(self, now_s: float) -> None:
        """Replace the event file by a copy without the superseded curves. The name changes so that readers notice."""
        state, old_file = self._state, self._run / self._state.file
        if old_file.is_file():
            points = []
            for point in tensorboard.decode_points(old_file.read_bytes())[0]:
                names = [
                    name for name in point.values if curve_names.build_canonical_curve_key(name) not in self._superseded
                ]
                if names:
                    points.append(point._replace(values={name: point.values[name] for name in names}))
            name = f"events.out.tfevents.{int(now_s)}.{self._job_dir.name}.r{state.revision + 1}"
            write_atomically(
                self._run / name, tensorboard.encode_file_header(now_s) + tensorboard.encode_points(points)
            )
            state.file, state.revision = name, state.revision + 1
            self._save_state()
            old_file.unlink()
        self._superseded.clear()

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
                    (b"" if size else tensorboard.encode_file_header(points[0].at_s))
                    + tensorboard.encode_points(points)
                )
                file.flush()
            except OSError:
                file.truncate(size)
                raise


def find_loss_curve_names(job_dir: Path, template: Template | None) -> list[str]:
    """Return the names of the loss curves of a finished program that no node has recorded, such as a trial run."""
    with TemporaryDirectory(prefix="ringrift-losses-") as folder:
        run = get_run_directory(Path(folder), "", "trial")
        LossRecorder(job_dir, run, template).record_new_losses(0.0, ended=True)
        points = [point for file in run.glob("*") for point in tensorboard.decode_points(file.read_bytes())[0]]
    (job_dir / STATE).unlink(missing_ok=True)
    return sorted({name for point in points for name in point.values})


def _parse_json_rows(lines: Sequence[str]) -> Iterator[dict[str, object]]:
    for line in _downsample_output_lines([line for line in lines if losses.mentions_loss(line)]):
        with contextlib.suppress(ValueError, RecursionError):
            if isinstance(row := json.loads(line), dict):
                yield row


def _parse_table_rows(header: str, lines: Sequence[str]) -> Iterator[dict[str, str]]:
    if not losses.mentions_loss(header) and "value" not in header.lower():
        return
    delimiter = next((delimiter for delimiter in "\t;" if delimiter in header), ",")
    with contextlib.suppress(csv.Error):
        names = next(csv.reader([header], delimiter=delimiter, skipinitialspace=True))
        for line in _downsample_output_lines([line for line in lines if line.strip() != header]):
            with contextlib.suppress(csv.Error):
                row = next(csv.reader([line], delimiter=delimiter, skipinitialspace=True), [])
                yield dict(zip(names, row, strict=False))


def _downsample_output_lines(lines: Sequence[str]) -> Sequence[str]:
    return _downsample_each_record_kind(lines, lambda line: _VARYING_TEXT.sub("#", line))


def _downsample_each_record_kind[T](lines: Sequence[T], kind_of: Callable[[T], object]) -> Sequence[T]:
    """Sample each kind of line or record separately, so that rare ones such as validation results are kept."""
    if len(lines) <= MAX_LINES_PER_POLL:
        return lines
    kinds: dict[object, list[int]] = {}
    for number, line in enumerate(lines):
        kinds.setdefault(kind_of(line), []).append(number)
    share = max(MAX_LINES_PER_POLL // len(kinds), 1)
    sample = sorted(number for numbers in kinds.values() for number in _sample_evenly(numbers, share))
    return [lines[number] for number in _sample_evenly(sample, MAX_LINES_PER_POLL)]


def _sample_evenly[T](lines: Sequence[T], max_lines: int) -> Sequence[T]:
    """Return an evenly spaced sample of limited size from `lines`, always including the last line."""
    if len(lines) <= max_lines:
        return lines
    return [lines[(number + 1) * len(lines) // max_lines - 1] for number in range(max_lines)]


def delete_oldest_runs(folder: Path, most: int = MAX_RUNS) -> None:
    """Delete the least recently modified runs until at most `most` remain."""
    runs = sorted((path.stat().st_mtime, path) for path in folder.glob("*/*") if path.is_dir())
    for _, path in runs[:-most]:
        remove_tree(path)


def repair_idle_event_files(folder: Path, wall_ms: Callable[[], int]) -> Iterator[None]:
    """Repair idle event files in an endless loop, checking one file per iteration of this generator. Blocks."""
    while True:
        yield
        for path in folder.glob("*/*/*tfevents*"):
            with contextlib.suppress(OSError):
                if wall_ms() / 1000 - path.stat().st_mtime > IDLE_S:
                    tensorboard.repair_event_file(path)
            yield

"""Records the losses and other scalars of a running training job in TensorBoard event files.

    <data>/losses/<config>/<run>/events.out.tfevents.<seconds>.<job directory>

Each work item has one run directory, and each start of its program adds an event file. All scalars are read from
`progress.jsonl` and from the trainer's metrics files (see `sources`), and losses also from the program's output. Each
curve is recorded from one source, and a file takes precedence over the output. If any file has a loss, the output adds
only the losses whose names it spells out. Read offsets are saved in the job directory's `losses.json`, so that
recording resumes after a node restart.

Long runs are downsampled progressively: all of the first 512 values of a loss are kept, then every second value of the
next 512, and so on.
"""

from __future__ import annotations

import contextlib
import csv
import heapq
import json
import os
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import cache, partial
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
from executors.text.plurals import format_count
from executors.tracking import curve_names, sources, tensorboard
from executors.tracking import loss_parser as losses
from executors.tracking.curve_names import MAX_CURVES, is_loss_name, rank_curve
from executors.tracking.loss_parser import LossReport
from executors.tracking.sources import PROGRESS
from executors.tracking.steps import StepCounter
from executors.tracking.tensorboard import ScalarPoint
from statemachine.errors import UNDECODABLE
from statemachine.generated_ids import shorten_training_id
from statemachine.queries import Assignment
from statemachine.settings.templates import Template
from statemachine.types import MAX_COUNT

#: The number of values of a loss that are kept before downsampling starts.
DOWNSAMPLE_AFTER_REPORTS = 512
#: Other scalars get this fraction of a loss's values, because there can be many of them.
SCALAR_SHARE = 1 / 4
#: The maximum number of omitted curves that are counted.
MAX_OMITTED_NAMES = 10_000
#: The maximum bytes read from a source per poll, and the largest unread backlog before older data is skipped.
READ_BYTES, MAX_BACKLOG_BYTES = 1024 * 1024, 8 * 1024 * 1024
#: The maximum number of lines parsed from a source per poll.
MAX_LINES_PER_POLL = 500
#: The maximum number of records read from a trainer's event file per poll.
MAX_EVENTS_PER_POLL = 100_000
#: The maximum number of polls that read the rest of the files after the program has exited.
MAX_POLLS_AT_EXIT = 32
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
    #: The number of values seen for each curve that is recorded.
    value_counts: dict[str, int] = {}
    #: The description of the omitted curves and files that was last recorded.
    omitted: str = ""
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
        #: The curves whose recorded points are to be deleted, because they are omitted or being read again.
        self._superseded: set[str] = set()
        self._omitted_curves: set[str] = set()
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
            for source in sources.find_metrics_files(self._job_dir):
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
            files = sources.find_metrics_files(self._job_dir)
            points = [
                point
                for source in (PROGRESS, *files[: sources.MAX_FILES], *OUTPUT_LOGS)  # Most precise source first.
                for point in self._read_new_points(source, now_s, ended)
            ]
            if ended:
                points += self._skipped.values()
                self._skipped.clear()
            points = _remove_curves(points, self._superseded - self._state.value_counts.keys())
            omitted = _describe_omissions(self._omitted_curves, files[sources.MAX_FILES :])
            if omitted not in ("", self._state.omitted):
                self._state.omitted = omitted
                points.append(ScalarPoint(0, now_s, {}, omitted))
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

    def _read_new_points(self, source: str, now_s: float, ended: bool) -> list[ScalarPoint]:
        """Read the new reports from a source and return the points that remain after downsampling."""
        reports = [
            report._replace(values=values)
            for report in self._read_reports(source, ended)
            if (values := self._select_recorded_values(source, report))
        ]
        counts, points = self._state.value_counts, []
        since_s = self._state.polled_at_s or now_s
        for number, report in enumerate(reports, 1):
            step, at_s = self._assign_step_number(source, report), since_s + (now_s - since_s) * number / len(reports)
            values = {}
            for name in filter(counts.__contains__, report.values):
                interval = 1 << (counts[name] // _scale_limit(DOWNSAMPLE_AFTER_REPORTS, name)).bit_length()
                if counts[name] % interval:
                    self._skipped[name] = ScalarPoint(step, at_s, {name: report.values[name]})
                else:
                    self._skipped.pop(name, None)
                    values[name] = report.values[name]
                counts[name] += 1
            if values:
                points.append(ScalarPoint(step, at_s, values))
        return points

    def _assign_step_number(self, source: str, report: LossReport) -> int:
        if sources.is_event_file(source):
            return report.counters["step"]
        # In a file, the rows of each split may have their own step numbers. Printed reports are in time order.
        is_independent = report.counters and source not in (PROGRESS, *OUTPUT_LOGS)
        split = curve_names.detect_train_val_split(" ".join(report.values)) if is_independent else ""
        key = source if split in ("", curve_names.TRAIN) else f"{source}\n{split}"
        return self._state.steps.setdefault(key, StepCounter()).assign_next_step(report.counters, report.values)

    def _select_recorded_values(self, source: str, report: LossReport) -> dict[str, float]:
        """Return the values of a report by curve name, without those that are omitted or come from another source."""
        # A trainer may continue a curve in a new event file of the same directory.
        source = f"{Path(source).parent}/" if sources.is_event_file(source) else source
        state, values = self._state, {}
        owners = state.sources
        if source not in OUTPUT_LOGS and any(map(is_loss_name, report.values)):
            self._discard_guessed_curves()
        for reported_name, value in report.values.items():
            owner = owners.get(curve_names.build_canonical_curve_key(reported_name), source)
            name = reported_name if owner == source else _qualify_shared_name(reported_name, source, owner)
            curve = curve_names.build_canonical_curve_key(name)
            if name not in report.guessed_names:
                state.guessed.discard(curve)
            elif any(file not in OUTPUT_LOGS and is_loss_name(key) for key, file in owners.items()):
                continue
            if owners.get(curve) in OUTPUT_LOGS and source not in OUTPUT_LOGS:
                self._mark_curve_for_replacement(curve)
                del owners[curve]
            if owners.get(curve, source) == source and self._admit_curve(name):
                if name in report.guessed_names and curve not in owners:
                    state.guessed.add(curve)
                owners[curve], values[name] = source, value
        return values

    def _admit_curve(self, name: str) -> bool:
        """Return whether a curve is recorded. A curve that exceeds the limit displaces the one of lowest priority."""
        counts = self._state.value_counts
        if name in counts or name in self._omitted_curves:
            return name in counts
        counts[name] = 0
        if len(counts) > MAX_CURVES:
            omitted_name = max(counts, key=rank_curve)
            del counts[omitted_name]
            if omitted_name != name:
                self._superseded.add(omitted_name)
                self._skipped.pop(omitted_name, None)
            if len(self._omitted_curves) < MAX_OMITTED_NAMES:
                self._omitted_curves.add(omitted_name)
        return name in counts

    def _discard_guessed_curves(self) -> None:
        """Delete the curves that were guessed before the trainer wrote its first loss to a file."""
        for curve in self._state.guessed:
            self._mark_curve_for_replacement(curve)
            del self._state.sources[curve]
        self._state.guessed.clear()

    def _mark_curve_for_replacement(self, curve: str) -> None:
        """Mark a curve's recorded points for deletion, and restart its downsampling."""
        for name in list(self._state.value_counts):
            if curve_names.build_canonical_curve_key(name) == curve:
                self._superseded.add(name)
                del self._state.value_counts[name]
                self._skipped.pop(name, None)

    # Reading

    def _read_reports(self, source: str, ended: bool) -> Iterator[LossReport]:
        if source in self._state.inherited:
            size, checksum = self._state.inherited.pop(source)
            with contextlib.suppress(OSError):
                if sources.checksum_bytes_before_offset(self._job_dir / source, size) == checksum:
                    self._state.read_to[source] = size
        for _ in range(MAX_POLLS_AT_EXIT if ended else 1):
            offset = self._state.read_to.get(source, 0)
            if sources.is_event_file(source):
                yield from self._read_event_file(source)
            else:
                yield from filter(None, self._read_text_file(source, ended))
            if self._state.read_to.get(source, 0) == offset:
                return

    def _read_text_file(self, source: str, ended: bool) -> Iterator[LossReport | None]:
        header = self._read_table_header(source) if sources.is_csv_or_tsv_file(source) else ""
        text = self._read_new_output(source, ended).decode("utf-8-sig", "replace")
        if source in OUTPUT_LOGS:
            lines = losses.flatten_multiline_reports(terminal.split_visible_lines(text))
            return map(self._parse_printed_line, _sample_each_kind(list(filter(self._line_may_contain_loss, lines))))
        rows = _parse_table_rows(header, text.splitlines()) if header else _parse_json_rows(text.splitlines())
        split = curve_names.detect_data_split_from_path(source)
        return (losses.parse_scalars_from_row(self._remove_omitted_columns(row), split) for row in rows)

    def _remove_omitted_columns(self, row: Mapping[str, object]) -> dict[str, object]:
        """Spare the parser the thousands of columns of per-layer statistics."""
        omitted = self._omitted_curves
        return {name: value for name, value in row.items() if curve_names.normalize_curve_name(name) not in omitted}

    def _line_may_contain_loss(self, line: str) -> bool:
        if line.startswith(output_patterns.PROGRESS_WARNING_PREFIX):
            return False
        return bool(self._patterns) or losses.mentions_loss(line)

    def _parse_printed_line(self, line: str) -> LossReport | None:
        """Parse a printed line, trying the template's patterns before the generic loss parser."""
        for pattern in self._patterns:
            match = output_patterns.search_line_with_timeout(pattern, line)
            groups = {name: text for name, text in match.groupdict().items() if text} if match else {}
            if (report := losses.parse_scalars_from_row(groups)) and any(map(is_loss_name, report.values)):
                return report
        return losses.parse_losses_from_line(line)

    def _read_event_file(self, source: str) -> Iterator[LossReport]:
        try:
            with (self._job_dir / source).open("rb") as file:
                file.seek(self._state.read_to.get(source, 0))
                records_by_tag = tensorboard.read_records_by_tag(file, MAX_EVENTS_PER_POLL)
                self._state.read_to[source] = file.tell()
        except OSError:
            return
        name_curve = cache(partial(sources.name_event_curve, self._job_dir, source))
        points = []
        # In the order of priority, the curves that will be omitted are known before their records are decoded.
        for tag in sorted(records_by_tag, key=lambda tag: rank_curve(tag.decode(errors="replace"))):
            records = records_by_tag[tag]
            if name_curve(tag.decode(errors="replace")) in self._omitted_curves and b"loss" not in records[-1].lower():
                continue
            names = [name_curve(tag) for point in tensorboard.decode_points(records[-1])[0] for tag in point.values]
            limit = max(
                (_scale_limit(MAX_LINES_PER_POLL, name) for name in names if self._admit_curve(name)), default=0
            )
            points += tensorboard.decode_points(b"".join(_sample_evenly(records, limit)))[0]
        for point in sorted(points, key=lambda point: point.step):
            if point.step <= MAX_COUNT:
                yield LossReport({name_curve(tag): value for tag, value in point.values.items()}, {"step": point.step})

    def _read_table_header(self, source: str) -> str:
        """Return a table's header line. If the table was rewritten, start reading it again from the beginning.

        Lightning rewrites its table whenever a new column appears, such as the first validation loss.
        """
        state = self._state
        try:
            with (self._job_dir / source).open("rb") as file:
                header = file.readline(READ_BYTES).decode("utf-8-sig", "replace").strip()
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
                if size - offset > MAX_BACKLOG_BYTES:
                    file.seek(size - READ_BYTES)
                    offset = size - READ_BYTES + len(file.readline(READ_BYTES))  # Skip the partial line.
                file.seek(offset)
                data = file.read(READ_BYTES)
        except OSError:
            return b""
        if not ended or len(data) == READ_BYTES:
            data = data[: data.rfind(b"\n") + 1]
        self._state.read_to[source] = offset + len(data)
        return data

    # Writing

    def _delete_superseded_points(self, now_s: float) -> None:
        """Replace the event file by a copy without the superseded curves. The name changes so that readers notice."""
        state, old_file = self._state, self._run / self._state.file
        if old_file.is_file():
            points = _remove_curves(tensorboard.decode_points(old_file.read_bytes())[0], self._superseded)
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
    """Return the names of the curves of a finished program that no node has recorded, such as a trial run."""
    with TemporaryDirectory(prefix="ringrift-losses-") as folder:
        run = get_run_directory(Path(folder), "", "trial")
        LossRecorder(job_dir, run, template).record_new_losses(0.0, ended=True)
        points = [point for file in run.glob("*") for point in tensorboard.decode_points(file.read_bytes())[0]]
    (job_dir / STATE).unlink(missing_ok=True)
    return sorted({name for point in points for name in point.values})


def _scale_limit(limit: int, name: str) -> int:
    return limit if is_loss_name(name) else int(limit * SCALAR_SHARE)


def _qualify_shared_name(name: str, source: str, owner: str) -> str:
    """Prefix a name with its source, as in `critic/loss`, if the source `owner` has used it for a different curve.

    Files of different formats, or of the same name, usually hold the same curve.
    """
    file, other_file = Path(source), Path(owner)
    is_same_format = source.endswith("/") == owner.endswith("/") and (
        source.endswith("/") or file.suffix == other_file.suffix
    )
    if is_same_format and file.name != other_file.name and not {source, owner} & {PROGRESS, *OUTPUT_LOGS}:
        return curve_names.normalize_curve_name(f"{file.name if source.endswith('/') else file.stem}/{name}")
    return name


def _remove_curves(points: Sequence[ScalarPoint], names: Collection[str]) -> list[ScalarPoint]:
    remaining_points = (
        point._replace(values={name: value for name, value in point.values.items() if name not in names})
        for point in points
    )
    return [point for point in remaining_points if point.values or point.omitted]


def _describe_omissions(curves: Collection[str], files: Collection[str]) -> str:
    """Describe the curves and files that exceed the limits, or return "" if there are none."""
    limits = ((curves, "curve", MAX_CURVES), (files, "metrics file", sources.MAX_FILES))
    return " ".join(
        f"Omitted {'at least ' if len(names) == MAX_OMITTED_NAMES else ''}{format_count(len(names), noun)} "
        f"beyond the limit of {limit}, such as {', '.join(map(ascii, heapq.nsmallest(3, names)))}."
        for names, noun, limit in limits
        if names
    )


def _parse_json_rows(lines: Sequence[str]) -> Iterator[dict[str, object]]:
    for line in _sample_each_kind(lines):
        with contextlib.suppress(ValueError, RecursionError):
            if isinstance(row := json.loads(line), dict):
                yield row


def _parse_table_rows(header: str, lines: Sequence[str]) -> Iterator[dict[str, str]]:
    delimiter = next((delimiter for delimiter in "\t;" if delimiter in header), ",")
    with contextlib.suppress(csv.Error):
        names = next(csv.reader([header], delimiter=delimiter, skipinitialspace=True))
        for line in _sample_each_kind([line for line in lines if line.strip() != header]):
            with contextlib.suppress(csv.Error):
                row = next(csv.reader([line], delimiter=delimiter, skipinitialspace=True), [])
                yield dict(zip(names, row, strict=False))


def _sample_each_kind(lines: Sequence[str]) -> Sequence[str]:
    """Sample each kind of line separately, so that rare ones such as validation results are kept."""
    if len(lines) <= MAX_LINES_PER_POLL:
        return lines
    kinds: dict[str, list[int]] = {}
    for number, line in enumerate(lines):
        kinds.setdefault(_VARYING_TEXT.sub("#", line), []).append(number)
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

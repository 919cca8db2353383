"""Reads the output, text files and event files of a training job incrementally, with a bound on the work per poll."""

from __future__ import annotations

import contextlib
import csv
import json
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from pathlib import Path

import regex

from executors.jobs import output_patterns
from executors.jobs.output_lines import read_output_since
from executors.text import terminal
from executors.tracking import curve_names, sources, tensorboard
from executors.tracking import loss_parser as losses
from executors.tracking.curve_names import is_loss_name, rank_curve
from executors.tracking.curve_selector import CurveSelector, scale_limit
from executors.tracking.loss_parser import LossReport
from executors.tracking.recording_state import RecordingState
from executors.tracking.sources import OUTPUT_LOGS
from executors.tracking.steps import StepCounter
from statemachine.settings.templates import Template
from statemachine.types import MAX_COUNT

#: The maximum bytes read from a source per poll, and the largest unread backlog before older data is skipped.
READ_BYTES, MAX_BACKLOG_BYTES = 1024 * 1024, 8 * 1024 * 1024
#: The maximum number of lines parsed from a source per poll.
MAX_LINES_PER_POLL = 500
#: The maximum number of records read from a trainer's event file per poll.
MAX_EVENTS_PER_POLL = 100_000
#: The maximum number of polls that read the rest of the files after the program has exited.
MAX_POLLS_AT_EXIT = 32
#: Lines with these words are read even from a flood of output. `val` keeps the rare validation losses in the sample.
LOSS_KEYWORDS = (*losses.LOSS_WORDS, "val")
#: Matches the text that differs between lines of one kind: numbers, padding and progress bars.
_VARYING_TEXT = re.compile(r"(?:\de|[^A-Za-z,;\t])+")
#: Beside a number with a decimal comma, such as 0,52, the point in 12.000 separates thousands.
_DECIMAL_COMMA = re.compile(r"[-+]?[\d.]+,\d+(?:[eE][-+]?\d+)?")
_THOUSANDS_POINTS = re.compile(r"[-+]?[1-9]\d{0,2}(?:\.\d{3})+(?:,\d+)?")


class SourceReader:
    """Reads the reports from one start of a training program."""

    def __init__(
        self, job_dir: Path, template: Template | None, state: RecordingState, selector: CurveSelector
    ) -> None:
        """Create a reader. The reader consults `selector` so that omitted curves are not decoded."""
        self._job_dir = job_dir
        self._state = state
        self._selector = selector
        patterns = []
        if template:
            patterns = [regex.compile(text) for text in (template.progress, template.summary) if text]
        self._patterns = [pattern for pattern in patterns if any("loss" in name.lower() for name in pattern.groupindex)]
        self._keywords = list(LOSS_KEYWORDS)
        for pattern in self._patterns:
            self._keywords += output_patterns.list_keywords(pattern.pattern)

    def exclude_existing_contents(self) -> None:
        """Remember the end of each existing metrics file, except in the checkpoint. Raises OSError."""
        for source in sources.find_metrics_files(self._job_dir):
            if not source.startswith("checkpoint/"):
                size = (path := self._job_dir / source).stat().st_size
                self._state.inherited[source] = size, sources.checksum_bytes_before_offset(path, size)

    def read_reports(self, source: str, ended: bool) -> Iterator[LossReport]:
        """Yield the reports that a source has gained since the last poll."""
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
            return self._parse_printed_lines(source, lines)
        rows = _parse_table_rows(header, text.splitlines()) if header else _parse_json_rows(text.splitlines())
        split = curve_names.detect_data_split_from_path(source)
        return (losses.parse_scalars_from_row(self._remove_omitted_columns(row), split) for row in rows)

    def _remove_omitted_columns(self, row: Mapping[str, object]) -> dict[str, object]:
        """Spare the parser the thousands of columns of per-layer statistics."""
        omitted = self._selector.omitted_curves
        return {name: value for name, value in row.items() if curve_names.normalize_curve_name(name) not in omitted}

    def _parse_printed_lines(self, stream: str, lines: Iterable[str]) -> Iterator[LossReport]:
        """Yield the reports in a sample of the lines. Reports without counters take those of the preceding heading."""
        state, loss_lines, headings = self._state, [], []
        heading = state.headings.get(stream, {})
        for line in lines:
            if self._line_may_contain_loss(line):
                loss_lines.append(line)
                headings.append(heading)
            if stream not in state.counted_streams and not losses.mentions_loss(line):
                heading = losses.parse_counters_of_heading(line) or heading
        state.headings[stream] = heading
        for number in _choose_lines_of_each_kind(loss_lines):
            if (report := self._parse_printed_line(loss_lines[number])) is None:
                continue
            if report.counters:
                state.counted_streams.add(stream)
            elif headings[number] and stream not in state.counted_streams:
                report = report._replace(counters=headings[number], has_counters_of_heading=True)
            yield report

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
            if (
                name_curve(tag.decode(errors="replace")) in self._selector.omitted_curves
                and b"loss" not in records[-1].lower()
            ):
                continue
            names = [name_curve(tag) for point in tensorboard.decode_points(records[-1])[0] for tag in point.values]
            limit = max(
                (scale_limit(MAX_LINES_PER_POLL, name) for name in names if self._selector.admit_curve(name)), default=0
            )
            points += [
                point._replace(step=self._continue_steps(source, point))
                for point in tensorboard.decode_points(b"".join(_sample_evenly(records, limit)))[0]
                if point.values and point.step <= MAX_COUNT
            ]
        for point in sorted(points, key=lambda point: point.step):
            yield LossReport({name_curve(tag): value for tag, value in point.values.items()}, {"step": point.step})

    def _continue_steps(self, event_file: str, point: tensorboard.ScalarPoint) -> int:
        """Return a step that keeps the order of a curve whose steps restart, for example in each epoch.

        Each file counts on its own, because a trainer that resumes from a checkpoint repeats steps in a new file.
        """
        key = f"{event_file}\n{next(iter(point.values))}"
        return self._state.steps.setdefault(key, StepCounter()).assign_next_step({"step": point.step})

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
            self._selector.restart_source(source)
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
                if delimiter == ";" and any(map(_DECIMAL_COMMA.fullmatch, row)):
                    row = [cell.replace(".", "") if _THOUSANDS_POINTS.fullmatch(cell) else cell for cell in row]
                yield dict(zip(names, row, strict=False))


def _sample_each_kind(lines: Sequence[str]) -> list[str]:
    return [lines[number] for number in _choose_lines_of_each_kind(lines)]


def _choose_lines_of_each_kind(lines: Sequence[str]) -> Sequence[int]:
    """Return the indexes of a sample of each kind of line, so that rare ones such as validation results are kept."""
    if len(lines) <= MAX_LINES_PER_POLL:
        return range(len(lines))
    kinds: dict[str, list[int]] = {}
    for number, line in enumerate(lines):
        kinds.setdefault(_VARYING_TEXT.sub("#", line), []).append(number)
    share = max(MAX_LINES_PER_POLL // len(kinds), 1)
    sample = sorted(number for numbers in kinds.values() for number in _sample_evenly(numbers, share))
    return _sample_evenly(sample, MAX_LINES_PER_POLL)


def _sample_evenly[T](lines: Sequence[T], max_lines: int) -> Sequence[T]:
    """Return an evenly spaced sample of limited size from `lines`, always including the last line."""
    if len(lines) <= max_lines:
        return lines
    return [lines[(number + 1) * len(lines) // max_lines - 1] for number in range(max_lines)]

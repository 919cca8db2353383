"""Keeps the losses of a training that runs, as TensorBoard reads them.

    <data>/losses/<config>/<run>/events.out.tfevents.<seconds>.<job directory>

One directory is one item; each start of its program adds a file. Losses are read from `progress.jsonl`, from other
files of JSON lines and tables in the job directory or its out/, and from what the program prints. How far they were
read is in `losses.json` there, so that the next process of the node goes on.

A long training keeps ever fewer of its reports: of the first 512 each one, of the next 512 each second, and so on.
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
from executors.jobs.job_dir import JobDir, file_name
from executors.process import shim
from executors.storage.file_copies import remove_tree
from executors.text import terminal
from executors.tracking import loss_parser as losses
from executors.tracking import tensorboard
from executors.tracking.loss_parser import LossReport, Steps
from executors.tracking.tensorboard import Point
from statemachine.errors import UNDECODABLE
from statemachine.queries import Assignment
from statemachine.settings.templates import Template

T = TypeVar("T")

#: reports of one kind before the first one is left out
KEPT = 512
#: how much is read of a source at once, and how far behind it may be
READ_BYTES, BEHIND_BYTES = 1024 * 1024, 8 * 1024 * 1024
#: lines of one look that are parsed
LINES = 500
#: files that a program may write losses to, and the length of a table's first line
FILES, HEADER_BYTES = 16, 4096
ENDINGS = (".jsonl", ".csv", ".tsv")
PROGRESS, PRINTED = "progress.jsonl", ("stdout.log", "stderr.log")
#: trainings that a node remembers
RUNS = 200
#: nobody writes to a file that has not grown for so long
IDLE_S = 3600.0
#: in the directory of a node
FOLDER = "losses"
#: in the job directory: how far its losses were read
STATE = "losses.json"


def run_name(config: str, work: str) -> str:
    """What the run of an item is called: g12 for the loop's training-hex8_2p-g12-0."""
    return _directory(work.removeprefix(f"training-{config}-").removesuffix("-0") or work)


def run_folder(losses: Path, config: str, work: str) -> Path:
    """The directory of an item below the one for losses."""
    return losses / _directory(config or "other") / run_name(config, work)


def _directory(name: str) -> str:
    """A name as one directory; `..` is none."""
    return file_name(name).replace(".", "%2E", 1) if name.startswith(".") else file_name(name)


class _State(Struct):
    """What has to be known to read on."""

    file: str = ""
    looked_at_s: float = 0.0
    read_to: dict[str, int] = {}
    steps: dict[str, Steps] = {}
    #: which source tells a loss, so that one that is printed and written to a file counts once
    sources: dict[str, str] = {}
    #: how many reports had the same names
    reports: dict[str, int] = {}


class LossRecorder:
    """The losses of one start of a program."""

    def __init__(self, job_dir: Path, run: Path, template: Template | None) -> None:
        """`run` is the directory of the item."""
        self._job_dir = job_dir
        self._run = run
        patterns = [regex.compile(text) for text in (template.progress, template.summary) if text] if template else []
        self._patterns = [one for one in patterns if any("loss" in name.lower() for name in one.groupindex)]
        self._skipped: dict[str, Point] = {}
        self._state = _State()
        self._begun = False
        self._lock = Lock()

    @classmethod
    def of(cls, data_dir: Path, folder: JobDir, assignment: Assignment) -> LossRecorder | None:
        """The recorder of a job; None for one that trains nothing."""
        if assignment.job.work_type != "training":
            return None
        run = run_folder(data_dir / FOLDER, assignment.job.config, assignment.job.work)
        return cls(folder.path, run, assignment.template)

    def look(self, now_s: float, *, ended: bool = False) -> None:
        """Keep what was reported since the last look; `now_s` is wall time. Blocks. Raises OSError."""
        with self._lock:
            if not self._begun:
                self._go_on()
            found = [point for source in self._sources() for point in self._points(source, now_s, ended)]
            if ended:
                found += self._skipped.values()
                self._skipped.clear()
            self._state.looked_at_s = now_s
            if found:
                self._append(sorted(found, key=lambda point: point.at_s), now_s)
                shim.write_atomically(str(self._job_dir / STATE), msgspec.json.encode(self._state).decode())

    def _go_on(self) -> None:
        """Go on where an earlier process of this node was."""
        self._begun = True
        with contextlib.suppress(OSError, *UNDECODABLE):
            self._state = msgspec.json.decode((self._job_dir / STATE).read_bytes(), type=_State)
            tensorboard.mend(self._run / self._state.file)

    def _sources(self) -> Iterator[str]:
        """The files that may have losses, the most exact first."""
        yield PROGRESS
        found = (path for glob in ("*", "out/*", "out/*/*") for path in self._job_dir.glob(glob))
        files = (path for path in found if path.suffix in ENDINGS and path.name != PROGRESS and not path.is_symlink())
        yield from sorted(str(path.relative_to(self._job_dir)) for path in islice(files, FILES))
        yield from PRINTED

    def _points(self, source: str, now_s: float, ended: bool) -> list[Point]:
        """The points to keep of what a source has added."""
        reports = list(filter(None, (self._own(source, report) for report in self._reports(source, ended))))
        state, points = self._state, []
        since_s = state.looked_at_s or now_s
        for number, report in enumerate(reports, 1):
            step = state.steps.setdefault(source, Steps()).next(report.counters)
            point = Point(step, since_s + (now_s - since_s) * number / len(reports), report.losses)
            names = ",".join(sorted(report.losses))
            before = state.reports.get(names, 0)
            state.reports[names] = before + 1
            if before % (1 << (before // KEPT).bit_length()):
                self._skipped[names] = point
            else:
                self._skipped.pop(names, None)
                points.append(point)
        return points

    def _own(self, source: str, report: LossReport) -> LossReport | None:
        """A report without the losses that another source tells."""
        sources = self._state.sources
        for name in report.losses:
            if name not in sources or (sources[name] in PRINTED and source not in PRINTED):
                sources[name] = source
        own = {name: value for name, value in report.losses.items() if sources[name] == source}
        return LossReport(own, report.counters) if own else None

    # --- reading ---------------------------------------------------------------------------------

    def _reports(self, source: str, ended: bool) -> Iterator[LossReport]:
        data = self._added(source, ended)
        if not data:
            return
        if source in PRINTED:
            lines = [line for line in terminal.lines(data.decode("utf-8", "replace")) if self._is_candidate(line)]
            found = map(self._printed, _thinned(lines))
        elif source.endswith(".jsonl"):
            found = map(_object, _thinned([line for line in data.splitlines() if b"loss" in line.lower()]))
        else:
            found = map(losses.in_row, self._rows(source, data))
        yield from filter(None, found)

    def _is_candidate(self, line: str) -> bool:
        return bool(self._patterns or losses.speaks_of_losses(line)) and not line.startswith(output_patterns.COMPLAINT)

    def _printed(self, line: str) -> LossReport | None:
        """A template's own pattern knows best what a line says."""
        for pattern in self._patterns:
            if (match := output_patterns.search(pattern, line)) and (report := losses.in_groups(match.groupdict())):
                return report
        return losses.in_line(line)

    def _rows(self, source: str, data: bytes) -> Iterator[dict[str, str]]:
        with (self._job_dir / source).open("rb") as file:
            header = file.readline(HEADER_BYTES).decode("utf-8-sig", "replace").strip()
        if not losses.speaks_of_losses(header):
            return
        mark = next((mark for mark in "\t;" if mark in header), ",")
        names = next(csv.reader([header], delimiter=mark))
        lines = data.decode("utf-8", "replace").splitlines()
        for line in _thinned([line for line in lines if line.strip() != header]):
            with contextlib.suppress(csv.Error):
                yield from (dict(zip(names, row, strict=False)) for row in csv.reader([line], delimiter=mark))

    def _added(self, source: str, ended: bool) -> bytes:
        """Complete lines since the last look; those of a program that has ended are all complete."""
        at = self._state.read_to.get(source, 0)
        try:
            with (self._job_dir / source).open("rb") as file:
                size = os.fstat(file.fileno()).st_size
                if size < at:
                    at = 0 if source not in PRINTED else size  # a log that grew too long was halved
                if size - at > BEHIND_BYTES or (ended and size - at > READ_BYTES):
                    at = size - READ_BYTES
                file.seek(at)
                data = file.read(READ_BYTES)
        except OSError:
            return b""
        if not ended:
            data = data[: terminal.complete(data) if source in PRINTED else data.rfind(b"\n") + 1]
        self._state.read_to[source] = at + len(data)
        return data

    # --- writing ---------------------------------------------------------------------------------

    def _append(self, points: Sequence[Point], now_s: float) -> None:
        """Add points to the event file, all or none. Raises OSError."""
        if not self._state.file:
            self._run.mkdir(parents=True, exist_ok=True)
            self._state.file = f"events.out.tfevents.{int(now_s)}.{self._job_dir.name}"
            forget_oldest(self._run.parent.parent)
        with (self._run / self._state.file).open("ab") as file:
            size = file.tell()
            try:
                file.write((b"" if size else tensorboard.beginning(points[0].at_s)) + tensorboard.encode(points))
                file.flush()
            except OSError:
                file.truncate(size)
                raise


def _object(line: bytes) -> LossReport | None:
    try:
        row = json.loads(line)
    except (ValueError, RecursionError):
        return None
    return losses.in_row(row) if isinstance(row, dict) else None


def _thinned(lines: Sequence[T], most: int = LINES) -> Sequence[T]:
    """So many of some lines, evenly, with the last one."""
    if len(lines) <= most:
        return lines
    return [lines[(number + 1) * len(lines) // most - 1] for number in range(most)]


def forget_oldest(folder: Path, most: int = RUNS) -> None:
    """Delete the runs that were written to longest ago, until so many are left."""
    runs = sorted((path.stat().st_mtime, path) for path in folder.glob("*/*") if path.is_dir())
    for _, path in runs[:-most]:
        remove_tree(path)


def mending(folder: Path, wall_ms: Callable[[], int]) -> Iterator[None]:
    """At each step remove the damage from another event file, if nobody writes to it; never ends. Blocks."""
    while True:
        yield
        for path in folder.glob("*/*/*tfevents*"):
            with contextlib.suppress(OSError):
                if wall_ms() / 1000 - path.stat().st_mtime > IDLE_S:
                    tensorboard.mend(path)
            yield

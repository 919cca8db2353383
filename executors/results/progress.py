"""Progress of programs that write no progress.jsonl, read from their output and the files they make."""

from __future__ import annotations

import contextlib
import os
from collections import Counter
from pathlib import Path

import regex

from executors.jobs import output_patterns
from executors.results.collect import MAX_QUOTED, match_files
from executors.text import numbers, terminal
from executors.types import Progress
from statemachine.settings.templates import Template

#: of new output, only the newest part is read
WINDOW_BYTES = 256 * 1024
#: the most that is read of a counted file at once; the rest follows at the next look
STRIDE_BYTES = 32 * 1024 * 1024
#: how long one look searches for a matching line
LOOK_S = 0.25
#: ending of a named group that holds the target of a count
TARGET = "_total"


def _no_count(name: str, text: str, line: str) -> str:
    """What to say of a text that is no whole number; empty for one that is only too large, such as a time stamp."""
    number = numbers.read(text)
    if number is not None and number.digits.isdecimal() and number.unit != "%":
        return ""
    change = "change the pattern `progress` of its template, or what the program prints"
    return (
        f"its {name} are {text[:MAX_QUOTED]!r}, which is no whole number, in the line {line[:MAX_QUOTED]!r}; {change}"
    )


class ProgressReader:
    """Reads the progress of a running program from its output, and from lines in the files it makes.

    A total may go down when the program counts each phase anew; the cluster keeps the larger one. Numbers too large
    for a count (a time stamp, a hash) are skipped, since one heartbeat carries the progress of all jobs.
    """

    def __init__(self, folder: Path, template: Template) -> None:
        self._folder = folder
        self._pattern = regex.compile(template.progress) if template.progress else None
        # A file belongs to the first rule that it matches, so all rules up to the last that counts lines are needed.
        last = max((n for n, rule in enumerate(template.outputs) if rule.count == "lines"), default=-1)
        self._rules = template.outputs[: last + 1]
        self._read_to: dict[Path, int] = {}
        self._lines: dict[Path, int] = {}
        self._last: Progress | None = None
        #: why a line that fits the pattern tells no progress; empty while each one does
        self.unread = ""

    @classmethod
    def of(cls, folder: Path, template: Template | None) -> ProgressReader | None:
        """The reader for a job directory; None when the template names nothing to read progress from."""
        if template and (template.progress or any(rule.count == "lines" for rule in template.outputs)):
            return cls(folder, template)
        return None

    def poll(self) -> Progress | None:
        """New totals; None when nothing changed. Blocks on the disk."""
        counts: dict[str, int] = dict(self._last.counts) if self._last else {}
        total: dict[str, int] = dict(self._last.total) if self._last else {}
        made: Counter[str] = Counter()
        for rule, files in match_files(self._folder, self._rules):
            if rule.count == "lines":
                made[rule.unit] += sum(self._count_new_lines(path) for path in files)
        counts |= +made
        if self._pattern is not None:
            for name, value in self._newest(self._pattern).items():
                is_target = name.endswith(TARGET)
                (total if is_target else counts)[name.removesuffix(TARGET) if is_target else name] = value
        now = Progress(counts, total)
        if not (counts or total) or now == self._last:
            return None
        self._last = now
        return now

    def _newest(self, pattern: regex.Pattern[str]) -> dict[str, int]:
        for name in ("stdout.log", "stderr.log"):
            lines = output_patterns.lines(pattern, self._added(self._folder / name).decode("utf-8", "replace"))
            if match := output_patterns.newest(pattern, lines, LOOK_S):
                groups = {name: text for name, text in match.groupdict().items() if text}
                found = {name: whole for name, text in groups.items() if (whole := numbers.count(text)) is not None}
                unread = [_no_count(k, v, match.string) for k, v in groups.items() if k not in found]
                if all(name.endswith(TARGET) for name in found):
                    self.unread = next(filter(None, unread), "")
                return found
        return {}

    def _added(self, path: Path) -> bytes:
        """The newest complete lines of new output, and complete states of a progress bar."""
        data, start = self._tail(path, newest=True)
        end = terminal.complete(data)
        self._read_to[path] = start + end
        return data[:end]

    def _count_new_lines(self, path: Path) -> int:
        """Complete lines of a file so far. Reads what was added since the last look."""
        before = self._read_to.get(path, 0)
        data, start = self._tail(path, newest=False)
        if start < before:
            self._lines[path] = 0  # it was truncated
        self._lines[path] = self._lines.get(path, 0) + data.count(b"\n")
        self._read_to[path] = start + len(data)
        return self._lines[path]

    def _tail(self, path: Path, newest: bool) -> tuple[bytes, int]:
        """What was added since the last look, or a part of it, and the offset of that."""
        at = self._read_to.get(path, 0)
        with contextlib.suppress(OSError), path.open("rb") as file:
            size = os.fstat(file.fileno()).st_size
            at = 0 if size < at else at
            if newest:
                at = max(at, size - WINDOW_BYTES)
            file.seek(at)
            return file.read(min(size - at, STRIDE_BYTES)), at
        return b"", at

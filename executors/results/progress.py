"""Derives progress from a program's output and output files, for programs that do not write progress.jsonl."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import regex

from executors.jobs import output_patterns
from executors.jobs.output_lines import read_output_since
from executors.results.collect import MAX_QUOTED_CHARS
from executors.results.growing_files import GrowingLineCount
from executors.results.output_files import match_files_to_output_rules
from executors.text import numbers
from executors.types import Progress
from statemachine.settings.templates import Template

#: Of the new output before this many most recent bytes, only the lines with a keyword of the pattern are searched.
WINDOW_BYTES = 256 * 1024
#: Maximum number of bytes read from a line-counted file per poll. The next poll reads the rest.
MAX_READ_BYTES = 32 * 1024 * 1024
#: Time limit per poll for searching for a matching line.
SEARCH_TIMEOUT_S = 0.25
#: The suffix of a named regex group that captures the target value of a count.
TARGET = "_total"


def _describe_invalid_count(name: str, text: str, line: str) -> str:
    """Return the error message for a progress value that is not a whole number.

    Return an empty string if the value is merely too large, such as a timestamp.
    """
    number = numbers.parse_number(text)
    if number is not None and number.digits.isdecimal() and number.unit != "%":
        return ""
    remedy = "change the template's `progress` pattern or the program's output"
    return (
        f"the {name} count {text[:MAX_QUOTED_CHARS]!r} is not a whole number, "
        f"in the line {line[:MAX_QUOTED_CHARS]!r}; {remedy}"
    )


class ProgressReader:
    """Reads a running program's progress from its output and from the line counts of its output files.

    A count may decrease if the program restarts it for each phase, in which case the cluster keeps the larger value.
    Numbers that are too large for a count (a timestamp, a hash) are skipped, because a single heartbeat carries the
    progress of all jobs.
    """

    def __init__(self, folder: Path, template: Template) -> None:
        self._folder = folder
        self._pattern = regex.compile(template.progress) if template.progress else None
        # A file belongs to the first rule that it matches, so keep every rule up to the last line-counting rule.
        last = max((n for n, rule in enumerate(template.outputs) if rule.count == "lines"), default=-1)
        self._rules = template.outputs[: last + 1]
        self._keywords = output_patterns.list_keywords(template.progress)
        self._output_offsets = {"stdout": 0, "stderr": 0}
        self._line_counts: dict[Path, GrowingLineCount] = {}
        self._last: Progress | None = None
        #: The reason why a line that matches the pattern yielded no progress. Empty if there is no such problem.
        self.parse_problem = ""

    @classmethod
    def create_for_template(cls, folder: Path, template: Template | None) -> ProgressReader | None:
        """Return a reader for a job directory, or None if the template defines no source of progress."""
        if template and (template.progress or any(rule.count == "lines" for rule in template.outputs)):
            return cls(folder, template)
        return None

    def poll(self) -> Progress | None:
        """Return the updated progress, or None if nothing has changed. Blocks on disk I/O."""
        counts: dict[str, int] = dict(self._last.counts) if self._last else {}
        total: dict[str, int] = dict(self._last.total) if self._last else {}
        line_counts: Counter[str] = Counter()
        for rule, files in match_files_to_output_rules(self._folder, self._rules):
            if rule.count == "lines":
                line_counts[rule.unit] += sum(self._count_new_lines(path) for path in files)
        counts |= +line_counts
        if self._pattern is not None:
            for name, value in self._read_latest_printed_counts(self._pattern).items():
                if name.endswith(TARGET):
                    total[name.removesuffix(TARGET)] = value
                else:
                    counts[name] = value
        progress = Progress(counts, total)
        if not (counts or total) or progress == self._last:
            return None
        self._last = progress
        return progress

    def _read_latest_printed_counts(self, pattern: regex.Pattern[str]) -> dict[str, int]:
        for stream in ("stdout", "stderr"):
            lines = output_patterns.split_output_lines(pattern, self._read_new_output(stream))
            if match := output_patterns.find_last_match(pattern, lines, SEARCH_TIMEOUT_S):
                groups = {name: text for name, text in match.groupdict().items() if text}
                counts = {
                    name: count for name, text in groups.items() if (count := numbers.parse_count(text)) is not None
                }
                errors = [_describe_invalid_count(k, v, match.string) for k, v in groups.items() if k not in counts]
                if all(name.endswith(TARGET) for name in counts):
                    self.parse_problem = next(filter(None, errors), "")
                return counts
        return {}

    def _read_new_output(self, stream: str) -> str:
        """Return the new output, up to the last complete line or progress bar update."""
        offset = self._output_offsets[stream]
        output, offset = read_output_since(self._folder, stream, offset, self._keywords, WINDOW_BYTES)
        self._output_offsets[stream] = offset
        return output.decode("utf-8", "replace")

    def _count_new_lines(self, path: Path) -> int:
        """Return the number of complete lines in a file, reading only the bytes added since the last poll."""
        line_count = self._line_counts.setdefault(path, GrowingLineCount(path))
        return line_count.update_count(MAX_READ_BYTES)

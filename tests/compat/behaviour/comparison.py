"""Finds where a run of a script differs from the recording of a release."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from tests.compat.behaviour.effects import Rows
from tests.compat.behaviour.transcripts import ABSENT, Step

#: A new key in one of these maps, or a new field that overrides a default of an item, changes what a job does.
CLOSED_FIELDS = {"params", "env", "defaults", "needs", "priority"}


@dataclass(frozen=True)
class Difference:
    command: str
    #: `exit code`, `output NAME`, or a row and a field, as in `work/hello-1 counts.games`.
    subject: str
    recorded: Any
    actual: Any
    stderr: str = ""

    def __str__(self) -> str:
        return f"{self.command}\n    {self.subject}: recorded {self.recorded!r}, now {self.actual!r}\n{self.stderr}"


def find_differences(recording: list[Step], run: list[Step]) -> Iterator[Difference]:
    """Compare each field after the steps that change it in either run. New fields of known rows are allowed."""
    recorded_rows: Rows = defaultdict(dict)
    actual_rows: Rows = defaultdict(dict)
    for recorded, actual in zip(recording, run, strict=True):
        for rows, step in ((recorded_rows, recorded), (actual_rows, actual)):
            for key, fields in step.changes.items():
                rows[key].update(fields)
        if recorded.exit_code != actual.exit_code:
            yield Difference(recorded.command, "exit code", recorded.exit_code, actual.exit_code, actual.stderr)
            continue
        for name, value in recorded.output.items():
            if actual.output.get(name) != value:
                yield Difference(recorded.command, f"output {name}", value, actual.output.get(name, ABSENT))
        for key in recorded.changes | actual.changes:
            recorded_row, actual_row = recorded_rows[key], actual_rows[key]
            if bool(recorded_row) != bool(actual_row):
                yield Difference(recorded.command, f"{key} exists", bool(recorded_row), bool(actual_row))
                continue
            for name in recorded.changes.get(key, {}) | actual.changes.get(key, {}):
                is_compared = name in recorded_row or CLOSED_FIELDS.intersection(name.split("."))
                recorded_value, actual_value = recorded_row.get(name, ABSENT), actual_row.get(name, ABSENT)
                if is_compared and recorded_value != actual_value:
                    yield Difference(recorded.command, f"{key} {name}", recorded_value, actual_value)

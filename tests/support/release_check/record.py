"""The results of the checks of one version of the product, which are kept in a file so that later runs reuse them."""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from enum import StrEnum
from pathlib import Path

import msgspec

from executors.storage.durable_files import write_atomically
from tests.support.release_check.catalog import Check


class Status(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"
    INTERRUPTED = "interrupted"


class Result(msgspec.Struct, frozen=True):
    check: str
    command: str
    commit: str
    #: The digest of the files that the check depends on.
    inputs: str
    status: Status
    duration_s: float = 0.0
    #: Why the check did not pass.
    reason: str = ""

    def __str__(self) -> str:
        return f"{self.status:<12} {self.check:<21} {format_duration(self.duration_s):>6}  {self.reason}".rstrip()


class Record(msgspec.Struct):
    #: The wall time of all runs. The durations of the checks add up to more, because the lanes overlap.
    duration_s: float = 0.0
    #: Every attempt, oldest first, so that a later success does not hide a check that fails by chance.
    results: list[Result] = []

    def list_attempts(self, check: str) -> list[Result]:
        return [result for result in self.results if result.check == check]

    def has_passed(self, check: Check, inputs: str) -> bool:
        expected = shlex.join(check.command), inputs, Status.PASSED
        return any((result.command, result.inputs, result.status) == expected for result in self.results)


def load_record(path: Path) -> Record:
    """Return the stored record, or an empty record if there is none. Raises msgspec.DecodeError."""
    return msgspec.json.decode(path.read_bytes(), type=Record) if path.exists() else Record()


def save_record(path: Path, record: Record) -> None:
    write_atomically(path, msgspec.json.format(msgspec.json.encode(record)))


def format_duration(duration_s: float) -> str:
    minutes, seconds = divmod(round(duration_s), 60)
    return f"{minutes}:{seconds:02}"


def format_summary(record: Record, commit: str, inputs_by_check: Mapping[Check, str]) -> str:
    """List the result that applies to each check and its earlier failures, followed by the totals."""
    lines = []
    for check, inputs in inputs_by_check.items():
        attempts = record.list_attempts(check.name)
        result = next((result for result in reversed(attempts) if result.inputs == inputs), None)
        origin = f"  at {result.commit[:12]}" if result and result.commit != commit else ""
        lines.append(f"{result}{origin}" if result else f"{'not run':<12} {check.name}")
        failures = (other for other in attempts if other is not result and other.status is Status.FAILED)
        lines += [f"  failed earlier: {failure.reason}" for failure in failures]
    passed_count = sum(record.has_passed(check, inputs) for check, inputs in inputs_by_check.items())
    totals = f"commit {commit} passed {passed_count} of {len(inputs_by_check)} checks"
    return "\n".join([*lines, f"{totals} in {format_duration(record.duration_s)}"])

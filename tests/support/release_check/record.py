"""The results of the checks of one commit, which are kept in a file so that an interrupted run can resume."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path

import msgspec

from executors.storage.durable_files import write_atomically


class Status(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"
    INTERRUPTED = "interrupted"


class Result(msgspec.Struct, frozen=True):
    check: str
    command: str
    status: Status
    duration_s: float = 0.0
    #: Why the check did not pass.
    reason: str = ""

    def __str__(self) -> str:
        return f"{self.status:<12} {self.check:<21} {format_duration(self.duration_s):>6}  {self.reason}".rstrip()


class Record(msgspec.Struct):
    commit: str
    #: The wall time of all runs. The durations of the checks add up to more, because the lanes overlap.
    duration_s: float = 0.0
    #: Every attempt, oldest first, so that a later success does not hide a check that fails by chance.
    results: list[Result] = []

    def list_attempts(self, check: str) -> list[Result]:
        return [result for result in self.results if result.check == check]

    def has_passed(self, check: str) -> bool:
        return any(result.status is Status.PASSED for result in self.list_attempts(check))


def load_record(path: Path, commit: str) -> Record:
    """Return the stored record, or an empty record if there is none. Raises msgspec.DecodeError."""
    return msgspec.json.decode(path.read_bytes(), type=Record) if path.exists() else Record(commit)


def save_record(path: Path, record: Record) -> None:
    write_atomically(path, msgspec.json.format(msgspec.json.encode(record)))


def format_duration(duration_s: float) -> str:
    minutes, seconds = divmod(round(duration_s), 60)
    return f"{minutes}:{seconds:02}"


def format_summary(record: Record, checks: Sequence[str]) -> str:
    """List the latest result and the earlier failures of each check, followed by the totals."""
    lines = []
    for check in checks:
        attempts = record.list_attempts(check)
        lines.append(str(attempts[-1]) if attempts else f"{'not run':<12} {check}")
        lines += [f"  failed earlier: {result.reason}" for result in attempts[:-1] if result.status is Status.FAILED]
    passed_count = sum(map(record.has_passed, checks))
    duration = format_duration(record.duration_s)
    return "\n".join([*lines, f"commit {record.commit} passed {passed_count} of {len(checks)} checks in {duration}"])

"""Runs checks one after another, each with its own log, and summarizes the results."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

from tests.support.long_checks.catalog import Check

#: How long a check that is being stopped gets to end its nodes, before it is killed.
GRACE_S = 30.0
#: With these variables, options of the outer make such as --ignore-errors would apply to every check.
_MAKE_VARIABLES = ("MAKEFLAGS", "MFLAGS", "MAKELEVEL")


class Status(StrEnum):
    PASSED = "passed"
    SKIPPED = "skipped"
    FAILED = "failed"


@dataclass(frozen=True)
class Result:
    target: str
    status: Status
    duration_s: float = 0.0
    #: Why the check failed or was skipped.
    reason: str = ""

    def __str__(self) -> str:
        minutes, seconds = divmod(round(self.duration_s), 60)
        duration = "" if self.status is Status.SKIPPED else f"{minutes}:{seconds:02}"
        return f"{self.status:<8} {self.target:<16} {duration:>6}  {self.reason}".rstrip()


def run_checks(checks: Sequence[Check], directory: Path, log_directory: Path, limit_s: float) -> Iterator[Result]:
    """Yield the result of each check. After an interruption, the remaining checks are skipped."""
    log_directory.mkdir(parents=True, exist_ok=True)
    is_interrupted = False
    for check in checks:
        if reason := "the run was interrupted" if is_interrupted else check.find_skip_reason():
            yield Result(check.target, Status.SKIPPED, reason=reason)
            continue
        log = log_directory / f"{check.target}.log"
        print(f"running  {check.target} > {log}", flush=True)
        started_s = time.monotonic()
        try:
            failure = _run_command(check.build_command(), directory, log, limit_s)
        except KeyboardInterrupt:
            failure, is_interrupted = "interrupted", True
        duration_s = time.monotonic() - started_s
        if failure:
            yield Result(check.target, Status.FAILED, duration_s, f"{failure}; see {log}")
        else:
            yield Result(check.target, Status.PASSED, duration_s)


def _run_command(command: Sequence[str], directory: Path, log: Path, limit_s: float) -> str:
    """Run a command, and return why it failed, or an empty string."""
    environment = {name: value for name, value in os.environ.items() if name not in _MAKE_VARIABLES}
    with log.open("wb") as output:
        process = subprocess.Popen(
            command,
            cwd=directory,
            env={**environment, "PYTHONUNBUFFERED": "1"},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        exit_code = process.wait(limit_s)
    except subprocess.TimeoutExpired:
        return f"stopped after the time limit of {limit_s / 60:g} minutes"
    finally:
        if process.returncode is None:
            _stop_process_group(process)
    return f"exit code {exit_code}" if exit_code else ""


def _stop_process_group(process: subprocess.Popen[bytes]) -> None:
    # SIGINT makes pytest and the scenarios stop their nodes, which run in sessions of their own.
    os.killpg(process.pid, signal.SIGINT)
    with suppress(subprocess.TimeoutExpired):
        process.wait(GRACE_S)
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def format_summary(results: Sequence[Result]) -> str:
    """List the results with the failures last, followed by the totals."""
    groups = {status: [result for result in results if result.status is status] for status in Status}
    totals = ", ".join(f"{len(group)} {status}" for status, group in groups.items())
    minutes = sum(result.duration_s for result in results) / 60
    lines = [str(result) for group in groups.values() for result in group]
    return "\n".join([*lines, f"{totals} in {minutes:.1f} minutes"])

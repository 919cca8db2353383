"""Steps that queue, place and report the lines of a sweep in a `StateMachineCluster`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from statemachine.commands import Command
from statemachine.commands.sweeps import AddLines, LineOutcome, PlaceLines, ReportLines, SweepLine
from tests.support.state_machine import StateMachineCluster

SWEEP = "grid"
LINE_TIMEOUT_MS = 9 * 3_600_000


def name_lines(*numbers: int) -> tuple[str, ...]:
    return tuple(f"{SWEEP}-{number}" for number in numbers)


def add_lines(*numbers: int, **fields: Any) -> AddLines:
    lines = tuple(SweepLine(number, f"echo {number}") for number in numbers)
    return AddLines(**{"work_type": SWEEP, "lines": lines, "timeout_ms": LINE_TIMEOUT_MS, **fields})


def place_lines(*numbers: int, peer: str = "a") -> PlaceLines:
    return PlaceLines(name_lines(*numbers), peer, 1)


def end_line(number: int, run_ms: int = 10, **fields: Any) -> LineOutcome:
    return LineOutcome(f"{SWEEP}-{number}", run_ms, **fields)


def fail_line(number: int) -> LineOutcome:
    return end_line(number, exit_code=3, error_class="user", error="it broke")


def report_lines(
    work: str, *outcomes: LineOutcome, last: int = 0, **fields: Any
) -> Callable[[StateMachineCluster], Command]:
    """Build a step that reports about the job of `work`, which is a line or the item of a shared job."""
    last_line = f"{SWEEP}-{last}" if last else ""
    return lambda cluster: ReportLines(
        cluster.job(work).job, cluster.job(work).fence, outcomes, last_line=last_line, **fields
    )

"""When a GPU counts as idle, in virtual time."""

from __future__ import annotations

import pytest

from executors.machine.gpu.health import GpuTelemetry
from executors.machine.gpu.idle import GpuIdleTracker
from executors.machine.gpu.nvml import GpuReading
from statemachine.settings import Timing
from statemachine.types import Gpu


class Machine:
    """Two GPUs with the same utilization. Jobs are assigned to the first."""

    def __init__(self, limit_s: float = 900) -> None:
        self.tracker, self.now_s, self.limit_s = GpuIdleTracker(), 1e6, limit_s

    def run(self, minutes: int, job: str = "w.1", percent: int | None = 0) -> tuple[str, ...]:
        """Let time pass with a running program, or without one when `job` is empty."""
        gpus = [GpuTelemetry(Gpu(uuid), GpuReading(0, 1, percent, None), 0, False, {}) for uuid in "ab"]
        for _ in range(minutes * 12):
            self.now_s += 5
            self.tracker.update(gpus, {job: ("a",)} if job else {}, self.now_s, self.limit_s)
        return self.tracker.overdue


def test_only_an_assigned_gpu_is_idle_after_start_up_and_the_limit_until_it_is_used() -> None:
    machine = Machine(Timing().gpu_idle_ms / 1000)
    assert machine.run(15, percent=1) == ()
    assert machine.run(2) == ("a",)
    assert machine.run(1, percent=2) == ()
    assert machine.run(14) == ()


@pytest.mark.parametrize(
    ("job", "percent", "limit_s"), [("", 0, 900), ("w.1", None, 900), ("w.1", 0, 0)], ids=["download", "unknown", "off"]
)
def test_no_idle_time_counts_without_a_program_a_reading_or_a_limit(
    job: str, percent: int | None, limit_s: float
) -> None:
    machine = Machine(limit_s)
    assert machine.run(60, job, percent) == ()
    assert machine.run(2, "w.1", percent) == ()


def test_a_missing_reading_does_not_count_as_use() -> None:
    machine = Machine()
    assert machine.run(20) == ("a",)
    assert machine.run(1, percent=None) == ("a",)
    assert machine.run(1) == ("a",)


def test_short_jobs_add_up_but_start_ups_do_not() -> None:
    short, starting = Machine(), Machine()
    assert [bool(short.run(5, f"w.{n}")) for n in range(6)] == [False] * 3 + [True] * 3
    assert not any(starting.run(1, f"w.{n}") for n in range(60))


def test_idle_time_is_forgotten_after_a_pause_and_not_counted_while_suspended() -> None:
    machine = Machine()
    assert machine.run(20) == ("a",)
    assert machine.run(6, job="") == ()
    assert machine.run(5, "w.2") == ()
    machine.now_s += 3_600
    assert machine.run(1, "w.2") == ()

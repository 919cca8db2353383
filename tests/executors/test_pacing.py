"""The pauses of polls and loops."""

from __future__ import annotations

import pytest

from executors import pacing
from executors.pacing import LoopTimer, PollTimer


class Clock:
    now_s = 0.0

    def __call__(self) -> float:
        return self.now_s


@pytest.mark.parametrize("event_at_s", [0.001, 0.06, 1.0, 30.0, 3_600.0])
def test_a_poll_notices_an_event_soon_and_needs_few_requests(event_at_s: float) -> None:
    clock, poll_count = Clock(), 0
    timer = PollTimer(0.5, clock)
    while clock.now_s < event_at_s:
        clock.now_s += timer.compute_pause_s()
        poll_count += 1
    assert clock.now_s - event_at_s <= min(max(event_at_s / 10, pacing.MIN_POLL_PAUSE_S), 0.5)
    assert poll_count <= 60 + event_at_s / 0.5


@pytest.mark.parametrize("cpu_s", [0.0, 0.001, 1.0])
def test_a_busy_loop_sleeps_only_in_proportion_to_its_cpu_time(cpu_s: float) -> None:
    clock = Clock()
    timer = LoopTimer(max_idle_pause_s=600.0, clock=clock)
    clock.now_s = 1_000.0
    timer.record_action()
    pause_s = timer.compute_pause_s(cpu_s, factor=9)
    assert 9 * cpu_s < pause_s < 9 * cpu_s + 0.002


def test_a_loop_that_finds_nothing_to_do_slows_down_to_its_limit() -> None:
    clock, pauses_s = Clock(), []
    timer = LoopTimer(max_idle_pause_s=0.25, clock=clock)
    for now_s in (0.1, 1.0, 100.0):
        clock.now_s = now_s
        pauses_s.append(timer.compute_pause_s(0.0, factor=9))
    assert pauses_s == pytest.approx([0.01, 0.1, 0.25])

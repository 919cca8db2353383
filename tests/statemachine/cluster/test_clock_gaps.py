"""Tests that ages stay real time across stops, restores and wrong wall clocks."""

from __future__ import annotations

import random
from itertools import pairwise

import pytest

from statemachine.clock import MIN_GAP_MS, ClockGap, ClusterClock
from statemachine.cluster.clock_gaps import MAX_GAPS
from statemachine.commands.cluster import RecordWallTime
from statemachine.types import VoterInfo
from tests.support.state_machine import StateMachineCluster

HOUR_MS = 3_600_000
YEAR_MS = 365 * 24 * HOUR_MS


class Run:
    """A cluster, the true time, and the true time of some cluster times."""

    def __init__(self) -> None:
        self.cluster = StateMachineCluster()
        self.true_ms = 50 * YEAR_MS
        self.marks: dict[int, int] = {}
        self.restart_after(0)

    def restart_after(self, stop_ms: int, clock_error_ms: int = 0) -> None:
        """Stop the cluster, then run it for some seconds under a leader whose wall clock has this error."""
        self.true_ms += stop_ms
        self.cluster.elect_new_leader()
        self.cluster.apply_steps(RecordWallTime(self.true_ms + clock_error_ms, self.cluster.now_ms))
        self.cluster.advance_time(4_000)
        self.true_ms += 4_000
        self.marks[self.cluster.now_ms] = self.true_ms

    def list_age_errors(self) -> list[int]:
        clock = self.cluster.state.clock
        return [clock.compute_age_ms(at_ms) - (self.true_ms - true_ms) for at_ms, true_ms in self.marks.items()]


def test_a_stop_adds_to_earlier_ages_only_and_leaves_the_cluster_clock_alone() -> None:
    run = Run()
    stopped_at_ms = run.cluster.now_ms
    run.restart_after(8 * HOUR_MS)
    assert run.cluster.state.clock == ClusterClock(stopped_at_ms + 4_000, (ClockGap(stopped_at_ms, 8 * HOUR_MS),))
    assert run.list_age_errors() == [0, 0]


def test_ages_include_the_time_between_a_backup_and_its_restore() -> None:
    run = Run()
    run.restart_after(HOUR_MS)
    run.cluster = run.cluster.copy_via_snapshot()
    run.cluster.machine.begin_new_cluster("new", VoterInfo("a", "a:1", "http://a:2"), "restored", "old")
    run.restart_after(30 * HOUR_MS)
    assert run.list_age_errors() == [0, 0, 0]


def test_short_elections_are_ignored_until_they_add_up() -> None:
    run = Run()
    run.restart_after(MIN_GAP_MS - 1)
    assert run.cluster.state.clock.gaps == ()
    run.restart_after(1)
    assert [gap.duration_ms for gap in run.cluster.state.clock.gaps] == [MIN_GAP_MS]


@pytest.mark.parametrize("stop_ms", [0, 9 * HOUR_MS])
@pytest.mark.parametrize("clock_error_ms", [YEAR_MS, 60_000, -50 * YEAR_MS])
def test_earlier_ages_recover_from_a_leader_with_a_wrong_clock(clock_error_ms: int, stop_ms: int) -> None:
    run = Run()
    run.restart_after(8 * HOUR_MS)
    run.restart_after(stop_ms, clock_error_ms)
    assert min(run.list_age_errors()[:2]) >= -stop_ms, "the recorded night remains"
    run.restart_after(0)
    assert run.list_age_errors()[:2] == [0, 0]


def test_stops_are_recorded_after_a_first_wall_time_that_was_ahead() -> None:
    run = Run()
    run.restart_after(0, -YEAR_MS)
    run.restart_after(HOUR_MS, -YEAR_MS)
    assert run.list_age_errors() == [0, 0, 0]


def test_a_gap_is_neither_in_the_future_nor_before_another_gap() -> None:
    run = Run()
    now_ms = run.cluster.now_ms
    run.cluster.apply_steps(RecordWallTime(run.true_ms + HOUR_MS, now_ms + 99))
    run.cluster.apply_steps(RecordWallTime(run.true_ms + 2 * HOUR_MS, 0))
    assert run.cluster.state.clock.gaps == (ClockGap(now_ms, 2 * HOUR_MS),)


@pytest.mark.parametrize("seed", range(10))
def test_ages_stay_close_to_the_truth_however_many_stops_there_are(seed: int) -> None:
    rng = random.Random(seed)
    run = Run()
    for _ in range(150):
        run.restart_after(rng.choice((800, 20_000, HOUR_MS, 14 * HOUR_MS)) + rng.randrange(1_000))
        gap_count = len(run.cluster.state.clock.gaps)
        assert gap_count <= MAX_GAPS
        tolerance = 0.25 if gap_count == MAX_GAPS else 0
        for error_ms, true_ms in zip(run.list_age_errors(), run.marks.values(), strict=True):
            assert -MIN_GAP_MS - tolerance * (run.true_ms - true_ms) <= error_ms <= MIN_GAP_MS
    assert gap_count == MAX_GAPS
    assert abs(run.list_age_errors()[0]) < MIN_GAP_MS, "merging loses no time"


@pytest.mark.parametrize("seed", range(10))
def test_any_wall_times_keep_ages_ordered_and_invertible(seed: int) -> None:
    rng = random.Random(seed)
    run = Run()
    for _ in range(100):
        run.restart_after(rng.randrange(HOUR_MS), rng.choice((0, 0, 30_000, -HOUR_MS, YEAR_MS, -YEAR_MS)))
        clock = run.cluster.state.clock
        assert all(gap.duration_ms >= MIN_GAP_MS for gap in clock.gaps)
        assert all(earlier.at_ms < later.at_ms for earlier, later in pairwise(clock.gaps))
        mark_age_ms = clock.compute_age_ms(rng.choice([*run.marks]))
        for max_age_ms in (mark_age_ms, rng.randrange(mark_age_ms + 1)):
            earliest_ms = clock.find_earliest_time_ms(max_age_ms)
            assert clock.compute_age_ms(earliest_ms) <= max_age_ms < clock.compute_age_ms(earliest_ms - 1)

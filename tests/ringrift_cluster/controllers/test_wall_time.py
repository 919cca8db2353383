"""Tests when the leader reports its wall clock, and where it places a gap."""

from __future__ import annotations

from ringrift_cluster.controllers.wall_time import WallTimeReporter
from statemachine.clock import ClockGap
from statemachine.commands.cluster import PauseCluster
from tests.support.state_machine import StateMachineCluster

START_MS = 1_800_000_000_000
NIGHT_MS = 8 * 3_600_000


def report_wall_time(cluster: StateMachineCluster, reporter: WallTimeReporter, stopped_ms: int = 0) -> int:
    """Poll once after the cluster has been stopped for `stopped_ms` in total. Return the number of commands."""
    commands = reporter.plan_report(cluster.state, START_MS + cluster.now_ms + stopped_ms)
    cluster.apply(*commands)
    return len(commands)


def test_a_new_leader_places_the_gap_before_its_own_entries() -> None:
    cluster = StateMachineCluster()
    report_wall_time(cluster, WallTimeReporter())
    stopped_at_ms = cluster.advance_time(60_000).now_ms
    cluster.elect_new_leader().advance_time(3_000)
    reporter = WallTimeReporter()
    assert report_wall_time(cluster, reporter, NIGHT_MS) == 1
    assert report_wall_time(cluster, reporter, NIGHT_MS) == 0
    assert cluster.state.clock.gaps == (ClockGap(stopped_at_ms, NIGHT_MS),)


def test_the_last_entry_of_a_term_precedes_the_gap_and_the_first_entry_follows_it() -> None:
    cluster = StateMachineCluster()
    report_wall_time(cluster, WallTimeReporter())
    cluster.apply_steps(PauseCluster(paused=True))
    cluster.term, cluster.elapsed_ms = 2, 1
    cluster.apply_steps(PauseCluster(paused=False))
    report_wall_time(cluster, WallTimeReporter(), NIGHT_MS)
    *_, paused, resumed = cluster.state.events.values()
    assert cluster.state.clock.compute_age_ms(paused.at_ms) >= NIGHT_MS
    assert cluster.state.clock.compute_age_ms(resumed.at_ms) == 0


def test_a_suspended_leader_places_the_gap_at_its_last_poll() -> None:
    cluster, reporter = StateMachineCluster(), WallTimeReporter()
    report_wall_time(cluster, reporter)
    suspended_at_ms = cluster.advance_time(60_000).now_ms
    assert report_wall_time(cluster, reporter) == 0
    report_wall_time(cluster.advance_time(1_000), reporter, NIGHT_MS)
    assert cluster.state.clock.gaps == (ClockGap(suspended_at_ms, NIGHT_MS),)

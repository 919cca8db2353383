"""Tests that the costs, limits and speeds of jobs include the time for which they ran without a leader."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.accounting import costs, spending
from statemachine.accounting.gap_time import REPORT_DELAY_MS
from statemachine.clock import ClockGap, ClusterClock
from statemachine.feature_levels import REAL_TIME_COSTS, SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Machine
from tests.support.outages import pass_outage
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    Step,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    define_game_config,
    define_template,
    fail_job,
    given,
    join_node,
    start_job,
)

MINUTE_MS, HOUR_MS, WEEK_MS = 60_000, 3_600_000, 7 * 86_400_000


def run_job_for_a_minute(level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    machine = (change_setting("machine/a", Machine(cents=60)), join_node("a", slots=1))
    job = (add_work("w", timeout_ms=2 * WEEK_MS), assign_work("w", "a"), start_job("w"))
    cluster = given(define_template(), define_game_config(), *machine, *job, level=level)
    return cluster.advance_time(MINUTE_MS, beating=["a"])


def measure_spent_minutes(cluster: StateMachineCluster) -> int:
    return round(spending.compute_spending_by_config(cluster.state, [CONFIG])[CONFIG].cent_ms / HOUR_MS)


@pytest.mark.parametrize("is_early", [False, True])
@pytest.mark.parametrize(
    ("outage_ms", "minutes"), [(16 * MINUTE_MS, 17), (16 * MINUTE_MS, 3), (WEEK_MS, 3), (WEEK_MS, 1)]
)
def test_the_cost_and_speed_of_a_job_follow_its_run_time(outage_ms: int, minutes: int, is_early: bool) -> None:
    cluster = run_job_for_a_minute()
    report = complete_job("w", games=10 * minutes, run_ms=minutes * MINUTE_MS)
    pass_outage(cluster, outage_ms, *([report] if is_early else []))
    cluster.apply_steps(report)
    assert measure_spent_minutes(cluster) == minutes
    (speed,), (usage,) = cluster.state.speeds.values(), cluster.state.usage.values()
    assert speed.games_per_hour[0] == pytest.approx(600, abs=1)
    assert usage.total_ms == pytest.approx(minutes * MINUTE_MS, abs=10)


def test_a_failed_job_is_charged_for_its_run_time() -> None:
    cluster = run_job_for_a_minute()
    pass_outage(cluster, 16 * MINUTE_MS)
    cluster.apply_steps(replace(fail_job("w")(cluster), run_ms=9 * MINUTE_MS))
    assert measure_spent_minutes(cluster) == 9


@pytest.mark.parametrize(("outage_ms", "minutes"), [(16 * MINUTE_MS, 17), (WEEK_MS, 1)])
def test_a_job_without_a_run_time_is_charged_for_short_gaps(outage_ms: int, minutes: int) -> None:
    cluster = run_job_for_a_minute()
    pass_outage(cluster, outage_ms)
    cluster.apply_steps(complete_job("w"))
    assert measure_spent_minutes(cluster) == minutes


@pytest.mark.parametrize(("outage_ms", "silent_ms"), [(16 * MINUTE_MS, 0), (WEEK_MS, REPORT_DELAY_MS - 2_000)])
def test_a_running_job_is_charged_once_it_has_outlasted_the_gap(outage_ms: int, silent_ms: int) -> None:
    cluster = run_job_for_a_minute()
    pass_outage(cluster, outage_ms)
    assert measure_spent_minutes(cluster.advance_time(silent_ms, beating=["a"])) == 1
    cluster.advance_time(MINUTE_MS - silent_ms, beating=["a"])
    assert measure_spent_minutes(cluster) == 2 + outage_ms // MINUTE_MS


def test_the_previous_level_charges_no_gap() -> None:
    cluster = run_job_for_a_minute(REAL_TIME_COSTS - 1)
    pass_outage(cluster, 16 * MINUTE_MS)
    assert measure_spent_minutes(cluster.advance_time(MINUTE_MS, beating=["a"])) == 2
    cluster.apply_steps(complete_job("w"))
    assert measure_spent_minutes(cluster) == 2


@pytest.mark.parametrize(("level", "extra_ms"), [(REAL_TIME_COSTS - 1, 0), (SUPPORTED_FEATURE_LEVEL, 500)])
@pytest.mark.parametrize("report", [complete_job("w"), fail_job("w")])
def test_the_previous_level_charges_a_job_until_the_previous_entry(report: Step, level: int, extra_ms: int) -> None:
    cluster = run_job_for_a_minute(level)
    cluster.elapsed_ms += 500
    cluster.apply_steps(report)
    assert cluster.state.totals[CONFIG].spent.machine_ms == MINUTE_MS + extra_ms


@pytest.mark.parametrize(("period_minutes", "minutes"), [(60, 7), (12, 2), (5, 0)])
def test_a_period_that_starts_in_a_gap_has_a_part_of_the_job(period_minutes: int, minutes: int) -> None:
    cluster = run_job_for_a_minute()
    pass_outage(cluster, 16 * MINUTE_MS)
    cluster.apply_steps(complete_job("w", run_ms=7 * MINUTE_MS))
    period = cluster.state.clock.select_recent_period(period_minutes * MINUTE_MS)
    assert round(costs.job_cost(cluster.state, cluster.job("w"), period).cent_ms / HOUR_MS) == minutes


def test_a_recent_period_has_the_requested_length() -> None:
    clock = ClusterClock(20, (ClockGap(5, 7), ClockGap(6, 3), ClockGap(19, 10)))
    assert [clock.select_recent_period(length_ms).duration_ms for length_ms in range(50)] == list(range(50))

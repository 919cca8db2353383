"""Hung jobs are stopped with evidence."""

from __future__ import annotations

from ringrift_cluster.controllers.health import faults
from ringrift_cluster.controllers.health.faults import stop_hung_jobs
from statemachine.commands.jobs import StopJob
from statemachine.settings import Timing
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    given,
    join_node,
    start_job,
)


def silent_jobs(count: int, hung_floor_ms: int = 60_000) -> StateMachineCluster:
    cluster = given(change_setting("timing", Timing(hung_floor_ms=hung_floor_ms)), join_node("a", slots=16))
    for n in range(3):
        cluster.apply_steps(add_work(f"ok{n}"), assign_work(f"ok{n}", "a"), start_job(f"ok{n}"))
        cluster.advance_time(10_000, beating=("a",)).apply_steps(complete_job(f"ok{n}"))
    for n in range(count):
        cluster.apply_steps(add_work(f"w{n}"), assign_work(f"w{n}", "a"), start_job(f"w{n}"))
    return cluster


def test_jobs_that_hang_are_stopped_as_failures_of_their_own_class() -> None:
    cluster = silent_jobs(2)
    cluster.apply_steps(add_work("young"), assign_work("young", "a"))
    assert stop_hung_jobs(cluster.state) == []
    cluster.advance_time(60_000, beating=("a",))
    stops = stop_hung_jobs(cluster.state)
    assert [(s.job, s.error_class) for s in stops if isinstance(s, StopJob)] == [("w0.1", "hung"), ("w1.1", "hung")]
    cluster.apply_steps(*stops)
    assert stop_hung_jobs(cluster.state) == []


def test_by_default_a_short_job_is_hung_after_15_minutes() -> None:
    cluster = silent_jobs(1, Timing().hung_floor_ms)
    cluster.advance_time(15 * 60_000 - 1, beating=("a",))
    assert stop_hung_jobs(cluster.state) == []
    cluster.advance_time(1, beating=("a",))
    (stop,) = stop_hung_jobs(cluster.state)
    assert isinstance(stop, StopJob)
    assert (stop.job, stop.error_class) == ("w0.1", "hung")


def test_a_pass_stops_a_bounded_number(monkeypatch) -> None:
    monkeypatch.setattr(faults, "MAX_STOPPED", 2)
    cluster = silent_jobs(4).advance_time(60_000, beating=("a",))
    assert len(stop_hung_jobs(cluster.state)) == 2

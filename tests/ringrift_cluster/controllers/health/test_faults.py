"""Hung jobs are stopped with evidence. Below feature level 2, nodes are released when most are quarantined."""

from __future__ import annotations

from ringrift_cluster.controllers.health import faults
from ringrift_cluster.controllers.health.faults import lift_quarantine_if_majority_affected, stop_hung_jobs
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.jobs import StopJob
from statemachine.commands.peers import DrainPeer
from statemachine.feature_levels import FAIR_QUARANTINE, SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Limits, Timing
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    fail_job,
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


def fail_on(cluster: StateMachineCluster, *peers: str) -> None:
    for peer in peers:
        work = f"{peer}-{cluster.index}"
        cluster.apply_steps(add_work(work, config=work), assign_work(work, peer), fail_job(work))


def lifted(cluster: StateMachineCluster) -> list[str]:
    return [
        command.peer
        for command in lift_quarantine_if_majority_affected(cluster.state)
        if isinstance(command, DrainPeer)
    ]


def test_nodes_are_released_when_over_half_of_a_kind_are_quarantined() -> None:
    nodes = (
        join_node("v", slots=0),
        join_node("a"),
        join_node("b"),
        join_node("c"),
        join_node("d"),
        join_node("g", gpus=1),
    )
    cluster = given(change_setting("limits", Limits(failures_before_hold=1)), *nodes, level=FAIR_QUARANTINE - 1)
    fail_on(cluster, "a", "b")
    assert lifted(cluster) == []
    fail_on(cluster, "c")
    assert lifted(cluster) == ["a", "b", "c"]
    cluster.apply_steps(*lift_quarantine_if_majority_affected(cluster.state))
    assert lifted(cluster) == []
    assert not any(peer.held_until_ms or peer.draining for peer in cluster.state.peers.values())


def test_the_only_node_with_gpus_is_not_held_back_for_long() -> None:
    cluster = given(
        change_setting("limits", Limits(failures_before_hold=1)),
        join_node("a"),
        join_node("g", gpus=1),
        level=FAIR_QUARANTINE - 1,
    )
    fail_on(cluster, "g")
    assert lifted(cluster) == ["g"]


def test_a_node_that_an_operator_drains_stays_drained() -> None:
    cluster = given(change_setting("limits", Limits(failures_before_hold=1)), join_node("a"), level=FAIR_QUARANTINE - 1)
    fail_on(cluster, "a")
    cluster.apply_steps(DrainPeer("a", True, "it goes"))
    assert lifted(cluster) == []


def test_after_an_upgrade_only_the_state_machine_limits_quarantine() -> None:
    cluster = given(change_setting("limits", Limits(failures_before_hold=1)), join_node("a"), level=FAIR_QUARANTINE - 1)
    fail_on(cluster, "a")
    assert lifted(cluster) == ["a"]
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    assert lifted(cluster) == []

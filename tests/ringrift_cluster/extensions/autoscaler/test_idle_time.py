"""Tests when the autoscaler returns a machine whose node or cluster has been unreachable."""

from __future__ import annotations

from ringrift_cluster.extensions.autoscaler.policy import (
    RECOVERY_MS,
    InMemoryScalingState,
    compute_idle_start_times,
    decide_scaling,
)
from statemachine.commands.cluster import PauseCluster
from statemachine.settings import Autoscaling, Machine, Rentals, Rented
from tests.support.outages import pass_outage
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

MINUTE_MS, HOUR_MS = 60_000, 3_600_000
NAME, TERMS = "rented-1", Rented("cpu", 5)
POLICY = Autoscaling(enabled=True, budget_cents=100)
RUNNING_JOB = (add_work("w"), assign_work("w", NAME), start_job("w"))


def start_cluster() -> StateMachineCluster:
    return given(change_setting(f"machine/{NAME}", Machine(rented=TERMS)), join_node(NAME))


def is_returned(cluster: StateMachineCluster) -> bool:
    """Return the decision of a leader that has seen the machine idle at the cluster's start."""
    idle_since_ms = compute_idle_start_times(cluster.state, {NAME: 0}, {NAME: TERMS}, Rentals())
    return NAME in decide_scaling(cluster.state, POLICY, (), InMemoryScalingState(idle_since_ms, -HOUR_MS)).end


def test_an_outage_counts_as_idle_time_once_the_cluster_has_recovered() -> None:
    cluster = start_cluster()
    pass_outage(cluster, HOUR_MS)
    assert not is_returned(cluster)
    assert is_returned(cluster.advance_time(RECOVERY_MS, beating=[NAME]))


def test_a_machine_that_gets_work_after_an_outage_is_kept() -> None:
    cluster = start_cluster()
    pass_outage(cluster, HOUR_MS)
    cluster.apply_steps(*RUNNING_JOB)
    assert not is_returned(cluster.advance_time(RECOVERY_MS, beating=[NAME]))
    cluster.apply_steps(complete_job("w"))
    assert not is_returned(cluster)


def test_a_machine_that_falls_silent_with_a_job_survives_an_hour_and_is_then_returned() -> None:
    cluster = start_cluster()
    cluster.apply_steps(*RUNNING_JOB)
    lease_ms = cluster.job("w").lease_ms
    assert not is_returned(cluster.advance_time(HOUR_MS + MINUTE_MS))
    assert is_returned(cluster.advance_time(lease_ms))


def test_a_paused_cluster_returns_idle_machines() -> None:
    cluster = start_cluster()
    cluster.apply_steps(PauseCluster(True))
    assert is_returned(cluster.advance_time(HOUR_MS, beating=[NAME]))

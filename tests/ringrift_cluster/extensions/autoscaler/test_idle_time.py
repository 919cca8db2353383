"""Tests when the autoscaler returns a machine whose node or cluster has been unreachable."""

from __future__ import annotations

import pytest

from ringrift_cluster.extensions.autoscaler.demand import group_pending_items_into_demands
from ringrift_cluster.extensions.autoscaler.offers import MachineOffer, build_peer_facts
from ringrift_cluster.extensions.autoscaler.policy import (
    RECOVERY_MS,
    InMemoryScalingState,
    compute_idle_start_times,
    decide_scaling,
)
from ringrift_cluster.extensions.autoscaler.trials import assess_machines
from statemachine.commands.cluster import PauseCluster
from statemachine.commands.work import CancelWork, RunCommand
from statemachine.jobs.returns import MAX_WAIT_MS
from statemachine.settings import Autoscaling, Machine, Rental, Rentals, Rented, Retention
from tests.support.messages import mentions
from tests.support.outages import pass_outage
from tests.support.replacements import add_pipeline_origin
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    define_template,
    given,
    join_node,
    start_job,
)
from tests.support.sweep_steps import add_lines, place_lines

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


def lose_command() -> StateMachineCluster:
    cluster = start_cluster()
    retention = change_setting("retention", Retention(dead_peer_ms=2 * MAX_WAIT_MS))
    cluster.apply_steps(retention, RunCommand("w", ("true",), HOUR_MS), *RUNNING_JOB[1:])
    return cluster.advance_time(2 * HOUR_MS)


def test_a_silent_machine_with_a_command_is_kept_for_a_day() -> None:
    cluster = lose_command()
    assert not is_returned(cluster.advance_time(MAX_WAIT_MS - 2 * HOUR_MS))
    assert is_returned(cluster.advance_time(HOUR_MS))


def test_a_silent_machine_whose_command_was_cancelled_is_idle() -> None:
    cluster = lose_command()
    cluster.apply_steps(CancelWork("w"))
    assert is_returned(cluster)


def test_a_machine_that_falls_silent_during_its_first_command_is_not_unfit() -> None:
    cluster = lose_command()
    cluster.apply_steps(define_template(), add_work("waiting", template="run"))
    offers, rentals = (
        [MachineOffer("cpu", 5, build_peer_facts(4, 16))],
        Rentals({NAME: Rental("cpu", 5, 0, node="joined")}),
    )

    def is_unfit() -> bool:
        demands = group_pending_items_into_demands(cluster.state)
        trials = assess_machines(cluster.state, POLICY, offers, demands, {NAME: TERMS}, rentals, rentals)
        return trials[NAME].verdict is not None

    assert not is_unfit()
    cluster.apply_steps(CancelWork("w"))
    assert is_unfit()


def test_the_budget_ends_the_wait_for_a_command_and_the_reason_says_so() -> None:
    cluster = lose_command()
    policy = Autoscaling(enabled=True, budget_cents=100, day_budget_cents=1)
    memory = InMemoryScalingState({NAME: cluster.state.now_ms}, -HOUR_MS)
    assert mentions(decide_scaling(cluster.state, policy, (), memory).end[NAME], "1 awaited job")


@pytest.mark.parametrize(
    ("steps", "name", "is_kept"),
    [
        (RUNNING_JOB, "w", True),
        ((add_lines(1, 2), place_lines(1, 2, peer=NAME), lambda c: start_job(c.job("grid-1").work)(c)), "grid-1", True),
        ((add_pipeline_origin(add_work("w", "report")), *RUNNING_JOB[1:]), "w", False),
    ],
)
def test_a_silent_machine_is_kept_while_the_item_of_a_user_runs_elsewhere(steps, name: str, is_kept: bool) -> None:
    cluster = start_cluster()
    cluster.apply_steps(join_node("other"), *steps)
    cluster.advance_time(2 * HOUR_MS, beating=["other"])
    assert is_returned(cluster), "the machine may hold the place of one for the pending item"
    cluster.apply_steps(assign_work(name, "other"), start_job(name))
    assert is_returned(cluster) != is_kept
    cluster.apply_steps(complete_job(name))
    assert is_returned(cluster)


def test_a_paused_cluster_returns_idle_machines() -> None:
    cluster = start_cluster()
    cluster.apply_steps(PauseCluster(True))
    assert is_returned(cluster.advance_time(HOUR_MS, beating=[NAME]))

"""A lost job that returns is charged only for as long as its program ran."""

from __future__ import annotations

import pytest

from ringrift_cluster.diagnostics.machine_time import Account, get_fleet_time
from statemachine.accounting import costs, spending
from statemachine.commands.jobs import FailJob, ReleaseJob, RenewJobs, RestartJob, StartOutputUpload
from statemachine.types import JobProgress
from tests.statemachine.invariants import check_indexes, check_rows
from tests.statemachine.jobs.test_returns import RETURN, SELFPLAY, permit_overlaps, report_result
from tests.support.replacements import address_job, create_cluster, silence_nodes
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    Step,
    assign_work,
    digest_of,
    start_job,
)

MINUTE_MS = 60_000
START = start_job("w")
REQUEST_FULL_LEASE = address_job(lambda *key: RenewJobs((JobProgress(*key),)), "w.1")


def cut_off_with_job(minutes: int, *steps: Step) -> StateMachineCluster:
    cluster = create_cluster(*permit_overlaps(), SELFPLAY, assign_work("w", "a"), *steps)
    silence_nodes(cluster, "a", ms=minutes * MINUTE_MS)
    assert cluster.state.jobs["w.1"].actual == "lost"
    cluster.apply_steps(RETURN)
    return cluster


def assert_charged_minutes(cluster: StateMachineCluster, minutes: int) -> None:
    state = cluster.state
    charges_ms = (
        costs.job_cost(state, state.jobs["w.1"]).machine_ms,
        spending.compute_spending_by_config(state, [CONFIG])[CONFIG].machine_ms,
        sum(row.total_ms for row in state.usage.values()),
    )
    assert [round(charge_ms / MINUTE_MS) for charge_ms in charges_ms] == [minutes] * 3
    check_rows(state)
    check_indexes(state)


@pytest.mark.parametrize(
    ("start", "report", "minutes"),
    [
        (START, report_result("w.1", run_ms=2 * MINUTE_MS), 2),
        (START, report_result("w.1", run_ms=41 * MINUTE_MS), 41),
        (START, address_job(FailJob, "w.1", "user", "it broke", run_ms=2 * MINUTE_MS), 2),
        (START, address_job(FailJob, "w.1", "stopped", "no process has survived"), 1),
        (REQUEST_FULL_LEASE, address_job(ReleaseJob, "w.1", "as requested"), 1),
    ],
)
def test_a_returned_job_is_not_charged_for_its_wait(start: Step, report: Step, minutes: int) -> None:
    cluster = cut_off_with_job(40, start)
    silence_nodes(cluster, ms=MINUTE_MS)
    cluster.apply_steps(report)
    assert_charged_minutes(cluster, minutes)


def test_the_reported_run_time_is_that_of_the_last_restart() -> None:
    cluster = cut_off_with_job(40, START)
    cluster.apply_steps(address_job(RestartJob, "w.1", 1, "user", "it broke"))
    silence_nodes(cluster, ms=2 * MINUTE_MS)
    cluster.apply_steps(report_result("w.1", run_ms=2 * MINUTE_MS))
    assert_charged_minutes(cluster, 42)


@pytest.mark.parametrize("is_waiting_for_upload", [False, True])
def test_the_wait_of_a_returned_job_is_neither_useful_nor_a_fault(is_waiting_for_upload: bool) -> None:
    cluster = cut_off_with_job(9, START)
    if is_waiting_for_upload:
        cluster.apply_steps(address_job(StartOutputUpload, "w.1", digest_of("games"), 100, "b", False))
    cluster.apply_steps(report_result("w.1", run_ms=MINUTE_MS, output_ms=8 * MINUTE_MS * is_waiting_for_upload))
    time = get_fleet_time(cluster.state).by_node["a"]
    slots = max(cluster.job("w").needs.cpu_slots, 1)
    assert round(time.account_ms[Account.PROGRAMS] / slots / MINUTE_MS) == 1
    assert not any(time.faulty_ms)

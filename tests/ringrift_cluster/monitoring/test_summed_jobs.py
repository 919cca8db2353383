"""The bill stays the same when jobs are deleted early and only their sums remain."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import asdict, astuple

from ringrift_cluster.monitoring.bill import compute_charge_of_deleted_jobs, compute_job_charge, compute_node_bill
from statemachine.accounting.costs import sum_costs
from statemachine.clock import TimeRange
from statemachine.commands.origins import Purpose
from statemachine.commands.work import AddWork4
from statemachine.origins import build_pipeline_origin
from statemachine.settings import Machine, Retention, Timing
from statemachine.state import State
from statemachine.types import Needs
from tests.support.expiring_details import HOUR_MS, skip_time
from tests.support.state_machine import (
    add_work,
    assign_work,
    change_setting,
    complete_job,
    given,
    join_node,
    send_heartbeats,
    start_job,
)


def read_totals(state: State, since_ms: int) -> list[int]:
    period = TimeRange(since_ms, state.clock)
    charges = [compute_job_charge(state, job, period) for job in state.jobs.values() if job.finished_at_ms > since_ms]
    rows = (row for row in state.job_times.values() if row.end_ms > since_ms)
    charges += (compute_charge_of_deleted_jobs(state, row, period) for row in rows)
    node = compute_node_bill(state, "a", charges, period)
    job_cost = sum_costs(charge.cost for charge in charges)
    return [sum(charge.jobs for charge in charges), *astuple(job_cost), *astuple(node.bill), *astuple(node.idle)]


@pytest.mark.parametrize("gpus", [0, 2])
def test_sums_cost_as_much_as_their_jobs_also_at_a_price_that_is_set_later(gpus: int) -> None:
    rng = random.Random(gpus)
    cluster = given(change_setting("timing", Timing(dead_after_ms=9 * HOUR_MS)), join_node("a", gpus=gpus))
    for number in range(60):
        name, size = f"w{number}", 1 + number % 2
        item = add_work(name, needs=Needs(cpu_slots=size, gpus=min(size, gpus)))
        cluster.apply_steps(
            send_heartbeats("a"), AddWork4(**asdict(item), origin=build_pipeline_origin(Purpose.SELFPLAY))
        )
        cluster.apply_steps(assign_work(name, "a", ("gpu0", "gpu1")[: min(size, gpus)]), start_job(name))
        is_lost = number == 50
        skip_time(cluster, cluster.job(name).lease_ms if is_lost else rng.randrange(150_000, 250_000))
        # After a reboot, the lost job cannot return.
        cluster.apply_steps(join_node("a", gpus=gpus, incarnation=2, boot="2") if is_lost else complete_job(name))
    control = cluster.copy_via_snapshot()
    cluster.apply_steps(change_setting("retention", Retention(pipeline_items=1)))
    for run in (cluster, control):
        skip_time(run, HOUR_MS).apply_steps(change_setting("machine/a", Machine(cents=400)))
    assert (len(cluster.state.jobs), len(cluster.state.job_times), len(control.state.jobs)) == (1, 8, 60)
    assert read_totals(cluster.state, 0) == pytest.approx(read_totals(control.state, 0), rel=1e-6)
    # Within an hour, the sums are right only as far as the jobs were spread evenly.
    assert read_totals(cluster.state, HOUR_MS // 2) == pytest.approx(read_totals(control.state, HOUR_MS // 2), rel=0.03)

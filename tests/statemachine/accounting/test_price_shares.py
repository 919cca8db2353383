"""A machine's whole price is divided among the jobs that run on it."""

from __future__ import annotations

import random

import pytest

from statemachine.accounting import costs, prices, spending
from statemachine.accounting.job_times import record_time_of_deleted_job
from statemachine.accounting.price_shares import WHOLE
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.jobs import ReleaseJob
from statemachine.feature_levels import DIVIDED_PRICES, SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Machine, Rental, Rentals, Rented
from statemachine.txn import Txn
from statemachine.types import Needs
from tests.support.outages import pass_outage
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    Step,
    add_claimable_work,
    add_work,
    assign_work,
    change_setting,
    claim_work,
    complete_job,
    fail_job,
    given,
    join_node,
    start_job,
)

MINUTE_MS, HOUR_MS = 60_000, 3_600_000
#: At this hourly price, a minute of the whole machine costs 100 cents.
CENTS = 6_000


def start_machine(gpus: int = 2, level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    return given(change_setting("machine/a", Machine(cents=CENTS)), join_node("a", slots=16, gpus=gpus), level=level)


def run(name: str, *gpus: str, **needs: int) -> tuple[Step, ...]:
    return add_work(name, needs=Needs(gpus=len(gpus), **needs)), assign_work(name, "a", gpus), start_job(name)


def wait(cluster: StateMachineCluster, minutes: int = 1) -> None:
    cluster.advance_time(minutes * MINUTE_MS, beating=["a"])


def read_cents(cluster: StateMachineCluster, *names: str) -> list[int]:
    return [round(costs.job_cost(cluster.state, cluster.state.jobs[f"{name}.1"]).cent_ms / HOUR_MS) for name in names]


@pytest.mark.parametrize("gpus", [0, 2])
@pytest.mark.parametrize("end", [complete_job, fail_job])
def test_a_job_that_runs_alone_pays_the_whole_price(gpus, end):
    cluster = start_machine(gpus)
    wait(cluster)
    cluster.apply_steps(*run("w"))
    wait(cluster)
    assert read_cents(cluster, "w") == [100]
    cluster.apply_steps(end("w"), *run("later"), *run("last"))
    wait(cluster)
    assert read_cents(cluster, "w") == [100]
    assert round(spending.compute_spending_by_config(cluster.state, [CONFIG])[CONFIG].cent_ms / HOUR_MS) == 200


def test_jobs_pay_in_proportion_to_their_weights_while_they_overlap():
    cluster = start_machine()
    cluster.apply_steps(*run("gpu", "gpu0"))
    wait(cluster)
    cluster.apply_steps(*run("cpu", cpu_slots=2))
    wait(cluster)
    cluster = cluster.copy_via_snapshot()
    cluster.apply_steps(complete_job("gpu"))
    wait(cluster)
    assert read_cents(cluster, "gpu", "cpu") == [180, 120]


def test_jobs_that_share_a_gpu_pay_for_their_part_of_its_memory():
    cluster = start_machine()
    half = cluster.state.peers["a"].facts.gpus[0].memory_bytes // 2
    cluster.apply_steps(*run("whole", "gpu0"), *run("x", "gpu1", vram_bytes=half), *run("y", "gpu1", vram_bytes=half))
    wait(cluster)
    assert read_cents(cluster, "whole", "x", "y") == [50, 25, 25]


def test_a_released_job_keeps_the_share_that_it_had():
    cluster = start_machine()
    cluster.apply_steps(*run("released")[:2])
    cluster.advance_time(6_000, beating=["a"])
    cluster.apply_steps(ReleaseJob("released.1", cluster.job("released").fence, "no room"), *run("x"), *run("y"))
    wait(cluster)
    assert read_cents(cluster, "released", "x", "y") == [10, 50, 50]


def test_an_outage_is_divided_among_the_jobs_that_ran_during_it():
    cluster = start_machine()
    cluster.apply_steps(*run("early"))
    wait(cluster)
    cluster.apply_steps(*run("late"))
    pass_outage(cluster, 10 * MINUTE_MS)
    cluster.apply_steps(complete_job("early", run_ms=11 * MINUTE_MS), complete_job("late", run_ms=10 * MINUTE_MS))
    assert read_cents(cluster, "early", "late") == pytest.approx([600, 500], abs=5)


def test_running_jobs_keep_their_earlier_cost_when_the_level_rises():
    cluster = start_machine(level=DIVIDED_PRICES - 1)
    cluster.apply_steps(*run("gpu", "gpu0"), *run("cpu", cpu_slots=2), add_claimable_work("external"), claim_work("c"))
    wait(cluster)
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    assert read_cents(cluster, "gpu", "cpu", "external") == [50, 0, 0]
    wait(cluster)
    assert read_cents(cluster, "gpu", "cpu") == [130, 20]


@pytest.mark.parametrize("level", [DIVIDED_PRICES - 1, SUPPORTED_FEATURE_LEVEL])
def test_the_sum_of_deleted_jobs_keeps_their_shares(level):
    cluster = start_machine(level=level)
    cluster.apply_steps(*run("x"), *run("y"))
    wait(cluster)
    cluster.apply_steps(complete_job("x"), complete_job("y"))
    txn = Txn(cluster.state)
    for job in cluster.state.jobs.values():
        record_time_of_deleted_job(txn, job)
    (row,) = cluster.state.job_times.values()
    assert round((row.weighted_shares or 0) / WHOLE / MINUTE_MS, 2) == (level >= DIVIDED_PRICES)


def test_a_lost_job_keeps_its_share_only_while_it_can_return():
    cluster = start_machine()
    cluster.apply_steps(*run("x"), *run("y"))
    weights = dict(cluster.state.index.price_weights)
    cluster.advance_time(HOUR_MS)
    assert (cluster.state.jobs["x.1"].actual, cluster.state.index.price_weights) == ("lost", weights)
    cluster.apply_steps(join_node("a", slots=16, gpus=2, incarnation=2, boot="boot2"), *run("later"))
    wait(cluster)
    assert read_cents(cluster, "x", "y", "later") == [0, 0, 100]


@pytest.mark.parametrize("seed", range(5))
def test_the_jobs_together_cost_the_time_in_which_the_machine_had_a_job(seed):
    rng, cluster = random.Random(seed), start_machine()
    running: list[str] = []
    busy_ms = 0
    for number in range(30):
        if len(running) < 5 and rng.random() < 0.5:
            running.append(f"w{number}")
            cluster.apply_steps(*run(running[-1], cpu_slots=rng.randint(1, 3)))
        elif running:
            cluster.apply_steps(complete_job(running.pop(rng.randrange(len(running)))))
        start_ms = cluster.now_ms
        cluster.advance_time(rng.randint(1_000, 20_000), beating=["a"])
        busy_ms += (cluster.now_ms - start_ms) * bool(running)
    total = sum(costs.job_cost(cluster.state, job).cent_ms for job in cluster.state.jobs.values())
    assert total == pytest.approx(busy_ms * CENTS, rel=0.001)


@pytest.mark.parametrize(
    ("level", "is_pilot", "has_joined", "is_charged"),
    [
        (SUPPORTED_FEATURE_LEVEL, False, False, True),
        (SUPPORTED_FEATURE_LEVEL, False, True, True),
        (SUPPORTED_FEATURE_LEVEL, True, True, False),
        (DIVIDED_PRICES - 1, False, False, False),
    ],
)
def test_a_rented_machine_is_charged_from_its_launch(level, is_pilot, has_joined, is_charged):
    cluster = given(join_node("voter"), level=level)
    launched_ms = cluster.now_ms
    cluster.apply_steps(change_setting("machine/a", Machine(rented=Rented("l4", CENTS, launched_ms))))
    cluster.advance_time(9_000).apply_steps(join_node("a" if has_joined else "b"))
    rental = Rental("l4", CENTS, launched_ms, queued_ms=launched_ms * is_pilot, started_ms=cluster.now_ms * is_pilot)
    cluster.advance_time(6_000).apply_steps(change_setting("rentals", Rentals({"a": rental})))
    first = prices.price_periods(cluster.state, "a")[0]
    assert (first.billed, first.since_ms == launched_ms) == (True, is_charged)


def test_the_time_of_a_running_job_includes_an_outage():
    cluster = start_machine()
    cluster.apply_steps(*run("w"))
    wait(cluster)
    pass_outage(cluster, 10 * MINUTE_MS)
    assert round(cluster.job("w").measure_real_run_ms(cluster.state.clock) / MINUTE_MS) == 11
    cluster.apply_steps(complete_job("w", run_ms=3 * MINUTE_MS))
    assert round(cluster.job("w").measure_real_run_ms(cluster.state.clock) / MINUTE_MS) == 3

"""The cost of machine time: prices, and a job's share of its machine."""

from __future__ import annotations

import pytest

from statemachine import settings as st
from statemachine.accounting import costs
from statemachine.clock import TimeRange
from statemachine.commands.peers import RemovePeer
from statemachine.feature_levels import DIVIDED_PRICES, PRICE_HISTORY, SUPPORTED_FEATURE_LEVEL
from statemachine.schema.models import Cost
from statemachine.types import Needs
from tests.support.state_machine import add_work, assign_work, change_setting, complete_job, given, join_node, start_job

HOUR = 3_600_000


def machine(name="a", **fields):
    return change_setting(f"machine/{name}", st.Machine(**fields))


def an_hour_on(facts, needs, gpus=(), *steps, level=SUPPORTED_FEATURE_LEVEL):
    cluster = given(
        join_node("a", **facts), *steps, add_work("w", needs=needs), assign_work("w", "a", gpus), level=level
    )
    cluster.apply_steps(start_job("w"))
    cluster.advance_time(HOUR, beating=("a",)).apply_steps(complete_job("w"))
    return cluster


@pytest.mark.parametrize(
    ("facts", "needs", "gpus", "cents"),
    [
        ({"slots": 4}, Needs(cpu_slots=1), (), 25),
        ({"slots": 4}, Needs(cpu_slots=4), (), 100),
        ({"gpus": 4}, Needs(gpus=1), ("gpu0",), 25),
        ({"gpus": 2}, Needs(gpus=2), ("gpu0", "gpu1"), 100),
        ({"gpus": 2}, Needs(cpu_slots=4), (), 0),
    ],
)
def test_an_earlier_level_charges_a_job_for_what_it_reserves(facts, needs, gpus, cents):
    cluster = an_hour_on(facts, needs, gpus, machine(cents=100), level=DIVIDED_PRICES - 1)
    found = costs.job_cost(cluster.state, cluster.job("w"))
    assert (found.cent_ms, found.unpriced_ms) == (cents * HOUR, 0)
    assert found.machine_ms == HOUR * max(len(gpus), 1)


@pytest.mark.parametrize(
    ("steps", "cents"),
    [
        ((), None),
        ((machine(),), None),
        ((machine(cents=0),), 0),
        ((machine(cents=7),), 7),
        ((machine(cents=7, rented=st.Rented("l4", cents=9)),), 9),
        ((machine(cents=7), change_setting("rentals", st.Rentals({"a": st.Rental("l4", 12, 0)}))), 12),
    ],
    ids=["unknown", "not said", "free", "said", "rented", "billed"],
)
def test_the_provider_price_takes_precedence_over_the_setting(steps, cents):
    cluster = an_hour_on({"gpus": 1}, Needs(gpus=1), ("gpu0",), *steps)
    assert costs.hourly_price_cents(cluster.state, "a") == cents
    known = Cost(HOUR, 0, HOUR) if cents is None else Cost(HOUR, cents * HOUR)
    assert costs.job_cost(cluster.state, cluster.job("w")) == known


def test_only_the_time_since_a_moment_counts_and_a_lost_job_counts_nothing():
    cluster = an_hour_on({"slots": 1}, Needs(), (), machine(cents=10))
    job, end = cluster.job("w"), cluster.now_ms
    assert costs.job_cost(cluster.state, job, TimeRange(end - HOUR // 4, cluster.state.clock)) == Cost(
        HOUR // 4, 10 * HOUR // 4
    )
    assert costs.job_cost(cluster.state, job, TimeRange(end + 1, cluster.state.clock)) == Cost()
    cluster.apply_steps(add_work("lost"), assign_work("lost", "a"), start_job("lost"))
    cluster.advance_time(HOUR)
    lost = cluster.state.jobs["lost.1"]
    assert (lost.actual, costs.job_cost(cluster.state, lost)) == ("lost", Cost())


@pytest.mark.parametrize(
    ("level", "cost"), [(PRICE_HISTORY - 1, Cost(HOUR, 0, HOUR)), (SUPPORTED_FEATURE_LEVEL, Cost(HOUR, 10 * HOUR))]
)
def test_the_job_of_a_removed_node_is_priced_only_from_a_price_history(level, cost):
    cluster = an_hour_on({"slots": 1}, Needs(), (), machine(cents=10), level=level)
    cluster.advance_time(HOUR).apply_steps(RemovePeer("a"))
    assert costs.job_cost(cluster.state, cluster.job("w")) == cost


def test_sums_stay_numbers_that_the_log_can_hold():
    assert costs.sum_costs([Cost(1, 2, 3), Cost(4, 5, 6)]) == Cost(5, 7, 9)
    assert costs.sum_costs([Cost(costs.MAX_TOTAL, costs.MAX_TOTAL, 0)] * 3) == Cost(costs.MAX_TOTAL, costs.MAX_TOTAL, 0)

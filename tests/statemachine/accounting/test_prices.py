"""The price and uptime history of machines."""

from __future__ import annotations

from collections import UserDict

import pytest

from statemachine import settings as st
from statemachine.accounting import costs, prices
from statemachine.commands.cluster import ChangeSetting, RaiseFeatureLevel
from statemachine.commands.peers import RemovePeer
from statemachine.feature_levels import PRICE_HISTORY, SUPPORTED_FEATURE_LEVEL
from statemachine.schema.models import Cost
from statemachine.settings import codec as settings_codec
from statemachine.types import Needs
from tests.statemachine.accounting.test_costs import machine
from tests.support.state_machine import add_work, assign_work, change_setting, complete_job, given, join_node, start_job

MINUTE = 60_000


def running_job(*steps, level=SUPPORTED_FEATURE_LEVEL):
    job_steps = (add_work("w", needs=Needs()), assign_work("w", "a"), start_job("w"))
    return given(join_node("a", slots=1), *steps, *job_steps, level=level)


def job_cost(cluster):
    return costs.job_cost(cluster.state, cluster.job("w"))


def billed_flags(cluster, name="a"):
    return [period.billed for period in cluster.state.prices[name].periods]


def test_each_part_of_a_job_keeps_the_price_of_its_time():
    cluster = running_job(machine(cents=10))
    cluster.advance_time(MINUTE, beating=("a",)).apply_steps(machine(price_per_hour="0.384"))
    cluster.advance_time(MINUTE, beating=("a",)).apply_steps(complete_job("w"))
    expected = Cost(2 * MINUTE, 10 * MINUTE + 384 * MINUTE // 10)
    assert job_cost(cluster) == expected
    cluster.apply_steps(machine(cents=10_000))
    cluster.advance_time(10 * MINUTE).apply_steps(RemovePeer("a"), ChangeSetting("machine/a", ""))
    assert job_cost(cluster) == expected


def test_the_first_price_also_applies_to_earlier_time():
    cluster = running_job()
    cluster.advance_time(MINUTE, beating=("a",)).apply_steps(complete_job("w"))
    assert job_cost(cluster) == Cost(MINUTE, 0, MINUTE)
    cluster.apply_steps(machine(cents=7), machine(cents=70))
    assert job_cost(cluster) == Cost(MINUTE, 7 * MINUTE)


def test_the_history_starts_at_level_4_with_the_current_price():
    rentals = change_setting("rentals", st.Rentals({"booting": st.Rental("l4", 12, 0)}))
    cluster = running_job(join_node("dead"), machine(cents=7), rentals, level=PRICE_HISTORY - 1)
    cluster.advance_time(10 * MINUTE, beating=("a",)).apply_steps(complete_job("w"))
    assert not cluster.state.prices
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), machine(cents=70))
    assert job_cost(cluster) == Cost(10 * MINUTE, 70 * MINUTE)
    assert (billed_flags(cluster, "dead"), billed_flags(cluster, "booting")) == ([True, False], [True])


def test_a_machine_is_billed_while_its_node_is_up_or_its_provider_lists_it():
    cluster = given(machine(cents=1), machine("absent", cents=1), join_node("a"), join_node("a"))
    cluster.advance_time(10 * MINUTE)
    cluster.apply_steps(join_node("a", incarnation=2, boot="boot2"))
    assert billed_flags(cluster) == [True, False, True]
    cluster.apply_steps(change_setting("rentals", st.Rentals({"a": st.Rental("l4", 1, 0)})))
    cluster.advance_time(10 * MINUTE)
    assert billed_flags(cluster) == [True, False, True]
    cluster.apply_steps(change_setting("rentals", st.Rentals({"a": st.Rental("l4", 1, 0, gone=True)})))
    assert billed_flags(cluster) == [True, False, True, False]
    assert list(cluster.state.prices) == ["a"]


@pytest.mark.parametrize(("rental_cents", "microcents"), [(1, 420_000), (2, 2_000_000)])
def test_a_rented_machine_has_its_exact_price_until_the_provider_raises_it(rental_cents, microcents):
    rented = st.Machine(rented=st.Rented("t", 1, price_per_hour="0.0042"))
    assert prices.hourly_price_microcents(rented, st.Rental("t", rental_cents, 0)) == microcents


def test_old_periods_and_the_histories_of_departed_machines_are_deleted(monkeypatch):
    retention = change_setting("retention", st.Retention(work_ms=MINUTE))
    cluster = given(retention, join_node("a"), join_node("gone"), machine(cents=1), machine(cents=2))
    cluster.advance_time(10 * MINUTE, beating=("a",)).apply_steps(join_node("new"), machine(cents=3))
    assert sorted(cluster.state.prices) == ["a", "new"]
    assert [period.microcents for period in cluster.state.prices["a"].periods] == [2_000_000, 3_000_000]
    monkeypatch.setattr(prices, "MAX_PERIODS", 2)
    cluster.apply_steps(machine(cents=4))
    assert [period.microcents for period in cluster.state.prices["a"].periods] == [3_000_000, 4_000_000]


def test_a_new_machine_deletes_expired_histories_without_a_scan_of_all_machines():
    class RowsWithoutIteration(UserDict):
        def __iter__(self):
            raise AssertionError("a scan per join takes quadratic time when a fleet joins")

    retention = change_setting("retention", st.Retention(work_ms=5 * MINUTE))
    cluster = given(retention, *map(join_node, ("a", "gone", "recent", "returned")))
    cluster.advance_time(10 * MINUTE, beating=("a", "recent")).advance_time(4 * MINUTE, beating=("a",))
    rows = cluster.machine._txn.prices.rows = RowsWithoutIteration()
    rows.data = cluster.state.prices
    cluster.apply_steps(join_node("returned", incarnation=2), join_node("new"))
    assert sorted(cluster.state.prices) == ["a", "new", "recent", "returned"]
    assert billed_flags(cluster, "recent") == [True, False]


@pytest.mark.parametrize(
    ("value", "level"),
    [
        ('{"price_per_hour":"0.5"}', PRICE_HISTORY - 1),
        ('{"price_per_hour":"1e3"}', SUPPORTED_FEATURE_LEVEL),
        ('{"price_per_hour":"0.5","cents":1}', SUPPORTED_FEATURE_LEVEL),
    ],
)
def test_an_invalid_price_is_refused(value, level):
    with pytest.raises(ValueError, match="price_per_hour"):
        settings_codec.decode_setting_json("machine/a", value, level)


def test_the_currency_is_a_setting():
    assert given(change_setting("billing", st.Billing("EUR"))).state.billing.currency == "EUR"


def test_a_job_on_a_dead_node_is_rounded_once_below_level_4():
    steps = (
        join_node("a", slots=3),
        machine(cents=1),
        add_work("w", needs=Needs()),
        assign_work("w", "a"),
        start_job("w"),
    )
    cluster = given(*steps, level=PRICE_HISTORY - 1)
    cluster.advance_time(2, beating=("a",)).advance_time(1).apply_steps(complete_job("w"))
    expected = job_cost(cluster)
    assert expected == Cost(3, 1)
    cluster.advance_time(10 * MINUTE)
    assert (cluster.state.peers["a"].status, job_cost(cluster)) == ("dead", expected)


def test_a_pilot_is_not_billed_while_it_is_queued():
    def pilot(**times):
        return change_setting("rentals", st.Rentals({"a": st.Rental("l4", 100, 0, **times)}))

    cluster = given(pilot(queued_ms=1))
    assert not cluster.state.prices
    cluster.apply_steps(pilot(queued_ms=1, started_ms=2), pilot(queued_ms=3))
    assert billed_flags(cluster) == [True, False]

"""Tests that the bill and the budgets count the rent of the time without a leader."""

from __future__ import annotations

from collections.abc import Collection

import pytest

from ringrift_cluster.extensions.autoscaler.costs import (
    DAY_MS,
    HOUR_MS,
    ProviderMachineListing,
    RentalCosts,
    compute_rental_costs,
    update_rentals,
)
from ringrift_cluster.monitoring.bill import compute_node_bill
from statemachine.cluster.clock_gaps import MAX_GAPS
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.peers import LeavePeer
from statemachine.feature_levels import REAL_TIME_COSTS, SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Autoscaling, Machine, Rented, Timing
from tests.support.outages import pass_outage
from tests.support.state_machine import StateMachineCluster, Step, change_setting, given, join_node, send_heartbeats

MINUTE_MS = 60_000
#: A machine costs one cent per minute.
CENTS = 60


def poll_provider(cluster: StateMachineCluster, listed: Collection[str] = ("r",), gone: Collection[str] = ()) -> None:
    listing = ProviderMachineListing(dict.fromkeys(listed, 1), gone, {})
    rentals = update_rentals(cluster.state.rentals, cluster.state, Autoscaling(), "id", listing)
    cluster.apply_steps(change_setting("rentals", rentals))


def rent_machine(cluster: StateMachineCluster) -> StateMachineCluster:
    entry = Machine(rented=Rented("cpu", CENTS, cluster.now_ms))
    timing = change_setting("timing", Timing(dead_after_ms=90_000))
    cluster.apply_steps(timing, change_setting("machine/r", entry), join_node("r"))
    poll_provider(cluster)
    return cluster.advance_time(MINUTE_MS, beating=["r"])


def lose_machine(cluster: StateMachineCluster) -> None:
    poll_provider(cluster, listed=())
    cluster.advance_time(2 * MINUTE_MS)
    poll_provider(cluster, listed=(), gone=["r"])


def read_budgets(cluster: StateMachineCluster) -> RentalCosts:
    return compute_rental_costs(cluster.state.rentals, cluster.state.cost_clock)


def read_bill(cluster: StateMachineCluster, period_ms: int = 30 * DAY_MS) -> float:
    period = cluster.state.cost_clock.select_recent_period(period_ms)
    return compute_node_bill(cluster.state, "r", (), period).bill.cent_ms / HOUR_MS


def assert_cost(cluster: StateMachineCluster, cents: int) -> None:
    assert (read_bill(cluster), read_budgets(cluster).month) == pytest.approx((cents, cents), abs=1.1)


def poll_without_machine(cluster: StateMachineCluster, gone: Collection[str] = ()) -> None:
    listing = ProviderMachineListing({}, gone, {}, unlisted=["r"])
    rentals = update_rentals(cluster.state.rentals, cluster.state, Autoscaling(), "id", listing)
    cluster.apply_steps(change_setting("rentals", rentals))


@pytest.mark.parametrize("outage_minutes", [0, 6])
@pytest.mark.parametrize(("was_listed_again", "beating", "cents"), [(False, [], 1), (False, ["r"], 3), (True, [], 3)])
def test_the_bill_of_a_lost_machine_ends_with_the_last_sign_of_the_machine(
    outage_minutes: int, was_listed_again: bool, beating: list[str], cents: int
) -> None:
    cluster = rent_machine(given())
    poll_without_machine(cluster)
    cluster.advance_time(2 * MINUTE_MS, beating=beating)
    if was_listed_again:
        poll_provider(cluster)
    poll_without_machine(cluster)
    cluster.advance_time(MINUTE_MS)
    if outage_minutes:
        pass_outage(cluster, outage_minutes * MINUTE_MS)
    cluster.advance_time(5 * MINUTE_MS)
    poll_without_machine(cluster, gone=["r"])
    assert read_bill(cluster) == pytest.approx(cents, abs=0.2)


def test_an_earlier_level_does_not_record_that_a_machine_is_unlisted() -> None:
    cluster = rent_machine(given(level=REAL_TIME_COSTS - 1))
    poll_without_machine(cluster)
    assert "unlisted" not in cluster.state.settings["rentals"].value


@pytest.mark.parametrize("minutes", [16, 180, 21 * 24 * 60])
def test_an_outage_is_charged_to_a_machine_that_outlasts_it(minutes: int) -> None:
    cluster = rent_machine(given())
    pass_outage(cluster, minutes * MINUTE_MS)
    poll_provider(cluster)
    assert_cost(cluster, 1 + minutes)
    lose_machine(cluster)
    assert_cost(cluster, 3 + minutes)
    assert read_bill(cluster, DAY_MS) == pytest.approx(min(3 + minutes, 1_440), abs=1)
    assert read_bill(cluster, DAY_MS) - 1 <= read_budgets(cluster).day <= read_bill(cluster, DAY_MS) + CENTS


@pytest.mark.parametrize(("minutes", "charged_minutes"), [(16, 16), (21 * 24 * 60, 0)])
def test_a_machine_that_ends_in_an_outage_is_charged_only_for_a_short_one(minutes: int, charged_minutes: int) -> None:
    cluster = rent_machine(given())
    pass_outage(cluster, minutes * MINUTE_MS)
    assert read_budgets(cluster).month == pytest.approx(1 + charged_minutes, abs=1)
    lose_machine(cluster)
    assert_cost(cluster, 3 + charged_minutes)


def test_a_heartbeat_confirms_a_machine_that_the_listing_omits() -> None:
    cluster = rent_machine(given())
    pass_outage(cluster, 180 * MINUTE_MS)
    poll_provider(cluster, listed=())
    poll_provider(cluster.advance_time(MINUTE_MS, beating=["r"]), listed=())
    assert_cost(cluster, 182)


def test_a_machine_is_not_charged_for_the_outages_before_its_launch_and_after_its_end() -> None:
    cluster = given()
    pass_outage(cluster, 16 * MINUTE_MS)
    lose_machine(rent_machine(cluster))
    pass_outage(cluster, 16 * MINUTE_MS)
    assert_cost(cluster, 3)


def test_rent_leaves_the_budgets_during_an_outage() -> None:
    cluster = rent_machine(given())
    lose_machine(cluster)
    pass_outage(cluster, 2 * DAY_MS)
    assert (read_budgets(cluster).day, read_budgets(cluster).month) == (0, 3)
    pass_outage(cluster, 30 * DAY_MS)
    assert read_budgets(cluster).month == 0


def test_rent_survives_the_merging_of_gaps() -> None:
    cluster = rent_machine(given())
    for _ in range(3 * MAX_GAPS):
        pass_outage(cluster, 10 * MINUTE_MS - 10_000)
        poll_provider(cluster.advance_time(10_000, beating=["r"]))
    assert_cost(cluster, 1 + 30 * MAX_GAPS)


@pytest.mark.parametrize("is_early", [False, True])
@pytest.mark.parametrize(
    ("minutes", "boot", "charged_minutes"), [(16, "boot", 16), (16, "new", 16), (180, "boot", 180), (180, "new", 0)]
)
def test_an_own_machine_is_charged_for_a_long_outage_unless_it_has_rebooted(
    minutes: int, boot: str, charged_minutes: int, is_early: bool
) -> None:
    cluster = given(change_setting("machine/r", Machine(cents=CENTS)), join_node("r", boot="boot"))
    cluster.advance_time(MINUTE_MS)
    join = join_node("r", incarnation=2, boot=boot)
    pass_outage(cluster, minutes * MINUTE_MS, *([join] if is_early else []))
    cluster.advance_time(2_000).apply_steps(join, LeavePeer("r", 2))
    assert read_bill(cluster) == pytest.approx(1 + charged_minutes, abs=0.1)


@pytest.mark.parametrize(
    ("level", "contact", "charged_minutes"),
    [
        (SUPPORTED_FEATURE_LEVEL, send_heartbeats("r"), 16),
        (SUPPORTED_FEATURE_LEVEL, join_node("r", incarnation=2, boot="boot2"), 2),
        (REAL_TIME_COSTS - 1, send_heartbeats("r"), 2),
    ],
)
def test_a_silence_is_charged_if_the_node_process_has_outlasted_it(
    level: int, contact: Step, charged_minutes: int
) -> None:
    timing = change_setting("timing", Timing(dead_after_ms=2 * MINUTE_MS))
    cluster = given(timing, change_setting("machine/r", Machine(cents=CENTS)), join_node("r"), level=level)
    for _ in range(16):
        cluster.advance_time(MINUTE_MS)
    cluster.apply_steps(contact)
    assert read_bill(cluster) == pytest.approx(charged_minutes, abs=0.1)


def test_a_rented_machine_is_charged_for_a_long_outage_although_it_has_rebooted() -> None:
    cluster = rent_machine(given())
    pass_outage(cluster, 180 * MINUTE_MS)
    cluster.advance_time(MINUTE_MS).apply_steps(join_node("r", incarnation=2, boot="boot2"))
    poll_provider(cluster)
    assert_cost(cluster, 182)


@pytest.mark.parametrize("earlier_outage_ms", [0, 40 * DAY_MS])
def test_an_upgrade_keeps_the_rent_of_the_last_day(earlier_outage_ms: int) -> None:
    cluster = given(level=REAL_TIME_COSTS - 1)
    pass_outage(cluster, earlier_outage_ms)
    lose_machine(rent_machine(cluster))
    before = read_budgets(cluster)
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    assert read_budgets(cluster) == before == RentalCosts(0, 3, 3)

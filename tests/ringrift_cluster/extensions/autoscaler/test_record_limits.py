"""The autoscaler's records stay within their limit, and no termination depends on saving them."""

from __future__ import annotations

import asyncio
from collections import deque
from statistics import mean
from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.costs import DAY_MS, HOUR_MS, compute_rental_costs
from ringrift_cluster.extensions.autoscaler.execution import AutoscalerNodeSettings
from ringrift_cluster.extensions.autoscaler.record_limits import MIN_DEPARTED_RECORDS, drop_excess_records
from ringrift_cluster.extensions.autoscaler.runner import Autoscaler
from ringrift_cluster.fleet.inventory import mark_for_termination
from ringrift_cluster.supervise import PERSISTENT_FAILURE_COUNT, CommandRejected
from statemachine.clock import ClusterClock
from statemachine.cluster import control
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.cluster import MAX_SETTING_CHARS
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.peers import DrainPeer
from statemachine.commands.tokens import CreateToken
from statemachine.replica import Busy
from statemachine.settings import Limits, Rental, Rentals, codec
from statemachine.settings.autoscaling import MachineFailure, MachineSize, MachineTypeRecord
from statemachine.types import Scope
from tests.ringrift_cluster.extensions.autoscaler.cloud_site import MINUTE_MS
from tests.ringrift_cluster.extensions.autoscaler.rented_site import L4, Behavior, RentedSite
from tests.support.state_machine import CONFIG, change_setting, digest_of

CENTS = 100
SOLD_OUT = ("a10", "a100", "h100", "l40s", "rtx3090", "rtx4090")
YEAR_MS = 365 * DAY_MS
MONTH_OF_COSTS = dict.fromkeys(range(8_000, 8_720), 50_000 * HOUR_MS)


def build_records(count: int, stem: str = "", **fields: Any) -> dict[str, Rental]:
    return {
        f"rented-0123abcd-{stem}{number:08x}": Rental("gpu_1x_a100_sxm4", CENTS, YEAR_MS + number, "joined", **fields)
        for number in range(count)
    }


def count_chars(rentals: Rentals) -> int:
    return len(codec.encode(rentals))


def test_only_the_oldest_records_of_departed_machines_are_dropped() -> None:
    existing, departed = build_records(50, "e"), build_records(2_000, gone=True)
    in_inventory = next(iter(departed))
    rentals = Rentals(existing | departed, MONTH_OF_COSTS)
    kept = drop_excess_records(rentals, {in_inventory})
    assert kept.machines.keys() == {*existing, in_inventory, *list(departed)[-MIN_DEPARTED_RECORDS:]}
    clock = ClusterClock(YEAR_MS + HOUR_MS)
    assert compute_rental_costs(kept, clock) == compute_rental_costs(rentals, clock)
    assert len(drop_excess_records(rentals, (), max_nodes=150).machines) == 50 + 300


def test_records_of_departed_machines_and_then_of_old_types_make_room() -> None:
    types = {
        f"type{number}": MachineTypeRecord(MachineSize(), failures=(MachineFailure("m", number, "p", "x" * 900, 0),))
        for number in range(300)
    }
    existing = build_records(50, "e")
    kept = drop_excess_records(Rentals(existing | build_records(50, gone=True), MONTH_OF_COSTS, {}, types), ())
    assert kept.machines == existing
    assert list(kept.types) == list(types)[-len(kept.types) :]
    assert MAX_SETTING_CHARS - 1_500 < count_chars(kept) <= MAX_SETTING_CHARS


def test_the_records_of_500_pilots_fit() -> None:
    pilots = build_records(500, ending_ms=YEAR_MS, queued_ms=YEAR_MS, started_ms=YEAR_MS)
    rentals = Rentals(pilots | build_records(MIN_DEPARTED_RECORDS, "d", gone=True), MONTH_OF_COSTS)
    assert drop_excess_records(rentals, pilots) == rentals
    RentedSite(Behavior()).replica.commit_commands(change_setting("rentals", rentals))


class BilledSite(RentedSite):
    """Endless work for machines that the provider bills, and takes away after `lifetime_ms`."""

    def __init__(self, machine_count: int, *, lifetime_ms: int = YEAR_MS, **policy: Any) -> None:
        super().__init__(Behavior(jobs="running"), budget_cents=10_000, max_nodes=100, pending_per_node=1, **policy)
        self.lifetime_ms = lifetime_ms
        self.cloud.offers = [replace(L4, cents=CENTS, max_running=machine_count)]
        self.scaler = Autoscaler(
            self.replica,
            AutoscalerNodeSettings(lambda: ("a=h:1/2",), requires_join_token=True),
            provider=lambda _: self.cloud,  # type: ignore[arg-type, return-value]
            monotonic_s=lambda: self.state.now_ms / 1_000,
        )
        self.add_items(2 * machine_count + 20, timeout_ms=30 * DAY_MS, max_attempts=100)
        #: The number of machines in each minute of the last day.
        self.machine_counts: deque[int] = deque(maxlen=DAY_MS // MINUTE_MS)

    @property
    def cents_of_last_day(self) -> float:
        return sum(self.machine_counts) * CENTS / 60

    def add_sold_out_types(self) -> None:
        self.cloud.sold_out = set(SOLD_OUT)
        self.cloud.offers += [replace(L4, type=name, cents=CENTS + 10) for name in SOLD_OUT]

    async def run_minutes(self, minutes: int) -> None:
        for _ in range(minutes):
            try:
                await self.poll()
                self.report.record_success(0.0)
            except (CommandRejected, Busy) as error:
                self.report.record_failure(error)
            self.replica.advance_time(MINUTE_MS, MINUTE_MS)
            self.replica.proposed.clear()
            self._run_nodes()
            self.machine_counts.append(len(self.cloud.machines))
            for name in list(self.cloud.machines):
                is_reclaimed = self.lifetimes[name] * MINUTE_MS >= self.lifetime_ms
                if is_reclaimed or self.state.peers[name].draining:
                    jobs = [self.state.jobs[job] for job in self.state.index.live_jobs_of(name)]
                    self.replica.commit_commands(*(CompleteJob(job.job, job.fence) for job in jobs))
                    self.add_items(len(jobs), stem=f"{name}-", timeout_ms=30 * DAY_MS)
                if is_reclaimed:
                    del self.cloud.machines[name]


@pytest.fixture(autouse=True)
def _allow_long_clock_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(control, "MAX_STEP_MS", MINUTE_MS)


@pytest.mark.system
async def test_a_budget_holds_while_records_cannot_be_saved() -> None:
    site = BilledSite(3, day_budget_cents=800)
    await site.run_minutes(10)
    launch_count = len(site.cloud.created)
    assert len(site.cloud.machines) == 3
    site.replica.frozen_settings = {"rentals"}
    await site.run_minutes(300)
    assert not site.cloud.machines
    assert 600 < site.cents_of_last_day <= 800
    assert len(site.cloud.created) == launch_count
    assert site.report.persistent_error

    site.replica.frozen_settings = ()
    await site.run_minutes(1)
    assert not site.report.persistent_error
    assert compute_rental_costs(site.state.rentals, site.state.cost_clock).day >= site.cents_of_last_day


@pytest.mark.parametrize("rejects_records", [True, False])
async def test_a_rejected_command_holds_up_no_requested_termination(rejects_records: bool) -> None:
    site = BilledSite(2)
    await site.run_minutes(10)
    first, second = site.machines
    # The first machine's ID must be corrected in every round, before the second machine has its turn.
    site.replica.commit_commands(
        change_setting(f"machine/{first}", replace(site.machines[first], provider_id="earlier")),
        change_setting(
            f"machine/{second}",
            mark_for_termination(site.machines[second], "done", may_lose_files=False),
        ),
    )
    site.replica.frozen_settings = {"rentals" if rejects_records else f"machine/{first}"}
    await site.run_minutes(PERSISTENT_FAILURE_COUNT)
    assert second not in site.cloud.machines
    assert site.report.persistent_error


async def test_a_drained_machine_is_terminated_while_the_leader_accepts_no_write() -> None:
    site = BilledSite(1)
    await site.run_minutes(10)
    ((name, machine),) = site.machines.items()
    ending = mark_for_termination(machine, "done", may_lose_files=False)
    site.replica.commit_commands(change_setting(f"machine/{name}", ending), DrainPeer(name, True))
    site.replica.proposal_error = Busy("the disk is full")
    await site.run_minutes(3)
    assert not site.cloud.machines


async def test_launches_without_a_join_token_cost_nothing_and_are_a_persistent_failure() -> None:
    site = BilledSite(1)
    site.replica.commit_commands(CreateToken("only", Scope.READ, "0" * 64), change_setting("limits", Limits(tokens=1)))
    await site.run_minutes(2 * PERSISTENT_FAILURE_COUNT)
    assert site.report.persistent_error
    assert (site.cloud.created, site.state.rentals.cent_ms) == ([], {})
    site.replica.commit_commands(change_setting("limits", Limits()))
    await site.run_minutes(4)
    assert site.cloud.machines
    assert not site.report.persistent_error


@pytest.mark.system
async def test_games_that_cannot_be_copied_outlast_no_budget_while_records_cannot_be_saved() -> None:
    site = BilledSite(1, day_budget_cents=250)
    await site.run_minutes(10)
    (name,) = site.machines
    site.replica.commit_commands(RegisterArtifact(digest_of("games"), 1, "games", CONFIG, name))
    site.replica.frozen_settings = {"rentals"}
    await site.run_minutes(140)
    assert not site.cloud.machines


async def test_a_cluster_whose_records_are_full_recovers() -> None:
    site = BilledSite(3)
    departed = build_records(1_200, gone=True)
    while count_chars(Rentals(departed)) > MAX_SETTING_CHARS:
        departed.popitem()
    site.replica.commit_commands(change_setting("rentals", Rentals(departed)))
    await site.run_minutes(10)
    assert len(site.cloud.machines) == 3
    assert site.cloud.machines.keys() <= site.state.rentals.machines.keys()
    assert not site.report.failed_rounds


async def test_a_sold_out_launch_leaves_no_record_and_no_cost() -> None:
    site = BilledSite(1)
    site.add_sold_out_types()
    site.cloud.sold_out.add(L4.type)
    await site.run_minutes(8)
    assert site.state.settings["rentals"].version > 1
    assert site.state.rentals == Rentals()


@pytest.mark.system
@pytest.mark.parametrize(
    ("hours", "machine_count"), [(5, 5), pytest.param(3 * 24, 50, marks=pytest.mark.long("simulate-scheduling"))]
)
def test_a_fleet_of_two_hour_machines_stays_up_within_its_budget(hours: int, machine_count: int) -> None:
    day_budget_cents = 25 * machine_count * CENTS
    site = BilledSite(machine_count, lifetime_ms=2 * HOUR_MS, day_budget_cents=day_budget_cents)
    site.add_sold_out_types()
    asyncio.run(site.run_minutes(60))
    hourly_counts = []
    for _ in range(hours - 1):
        asyncio.run(site.run_minutes(60))
        assert site.cents_of_last_day <= day_budget_cents
        hourly_counts.append(mean(list(site.machine_counts)[-60:]))
    assert not site.report.failed_rounds
    assert min(hourly_counts) >= 0.5 * machine_count
    assert mean(hourly_counts) >= 0.8 * machine_count

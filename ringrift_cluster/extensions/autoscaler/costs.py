"""Tracks the cost of rented machines and whether their nodes joined, in the `rentals` setting.

The setting is recomputed on every poll. Its records outlive the machines, so that the daily and monthly budgets can be
enforced, a machine that reappears is recognized, and a machine type whose nodes never join is no longer launched.
Totals are rounded up. Rent accrues in real time. A long gap of the cluster clock is charged once the machine is seen
again, because the machine may have ended during the gap.

A pilot is a machine that is a job of a batch scheduler. While it is queued, it costs nothing and has no join deadline.
A pilot that the provider keeps reporting as failed counts as a machine whose node never joined.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping

from msgspec import UNSET, Struct
from msgspec.structs import replace

from statemachine.clock import ClusterClock
from statemachine.feature_levels import REAL_TIME_COSTS
from statemachine.nodes.rentals import (
    MAX_TRIAL_MACHINES,
    machine_name_prefix,
    machine_name_prefixes_before_restore,
    matches_cluster_machine_name_format,
)
from statemachine.schema.peers import PeerStatus
from statemachine.settings import Autoscaling, Machine, Rental, Rentals, Rented
from statemachine.state import State

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
MONTH_MS = 30 * DAY_MS
#: Minimum time that the node of a new machine is given to join, even if `idle_ms` is shorter.
MIN_JOIN_TIMEOUT_MS = HOUR_MS
#: Time for which a pilot must be listed as failed, because a reason can be transient and sites release such jobs.
FAILED_PILOT_GRACE_MS = 300_000


class RentalCosts(Struct, frozen=True):
    """Costs in cents: the current hourly rate, and the totals of the last 24 hours and the last 30 days."""

    hour: int
    day: int
    month: int


def compute_rental_costs(rentals: Rentals, clock: ClusterClock) -> RentalCosts:
    """Return the current hourly rate and the recent total costs of the rented machines."""
    live = [rental for rental in rentals.machines.values() if not rental.gone and not rental.is_queued]

    def sum_cents_in_period(period_ms: int) -> int:
        start_ms = clock.convert_to_real_ms(clock.now_ms) - period_ms
        billed_cent_ms = sum(cost for hour, cost in rentals.cent_ms.items() if (hour + 1) * HOUR_MS > start_ms)
        unbilled_cent_ms = sum(
            rental.cents * (end_ms - max(since_ms, start_ms))
            for rental in live
            for since_ms, end_ms in _list_unbilled_spans(rental, clock, is_confirmed=False)
            if end_ms > start_ms
        )
        total_cent_ms = billed_cent_ms + unbilled_cent_ms
        return -(-total_cent_ms // HOUR_MS)

    hourly_cents = sum(rental.cents for rental in live)
    return RentalCosts(hourly_cents, sum_cents_in_period(DAY_MS), sum_cents_in_period(MONTH_MS))


def get_node_join_timeout_ms(policy: Autoscaling) -> int:
    """Return the time that the node of a new machine is given to join the cluster."""
    return max(MIN_JOIN_TIMEOUT_MS, policy.idle_ms)


class PilotBlock(Struct, frozen=True):
    """Why a queued pilot will not start by waiting, and whether its launch has failed or a person must decide."""

    reason: str
    has_failed: bool


class ProviderMachineListing(Struct, frozen=True):
    """The provider's information about this cluster's machines, from one poll."""

    #: Number of instances that the provider lists under each machine name.
    copies: Mapping[str, int]
    #: Names of the machines that no longer exist at the provider.
    gone: Collection[str]
    #: Hourly price of each machine type, in cents.
    prices: Mapping[str, int]
    #: The machine types whose machines are pilots, and the names of the machines that are listed as queued.
    pilot_types: Collection[str] = ()
    queued: Collection[str] = ()
    #: The queued pilots that will not start by waiting.
    blocked: Mapping[str, PilotBlock] = {}
    #: The machines that the provider has declined to create, for example because their type was sold out.
    declined: Collection[str] = ()
    #: The machines that this poll's listing lacks. Empty if the listing has failed.
    unlisted: Collection[str] = ()


def update_rentals(
    previous: Rentals, state: State, policy: Autoscaling, cluster_id: str, report: ProviderMachineListing
) -> Rentals:
    """Return the `rentals` setting, updated from the current state and the provider's report."""
    now_ms, inventory = state.now_ms, state.machines()
    clock = state.cost_clock
    oldest_ms = clock.convert_to_real_ms(now_ms) - MONTH_MS
    hours = Counter({hour: cents for hour, cents in previous.cent_ms.items() if hour * HOUR_MS > oldest_ms})
    failures = dict(previous.failures)
    machines = {}
    earlier_prefixes = machine_name_prefixes_before_restore(state, cluster_id)
    prefixes = (machine_name_prefix(cluster_id), *earlier_prefixes)
    listed_names = (
        name for name in report.copies if matches_cluster_machine_name_format(name, cluster_id, earlier_prefixes)
    )
    for name in sorted({*inventory, *previous.machines, *listed_names}):
        old, machine = previous.machines.get(name), inventory.get(name)
        if name in report.declined and machine is None:
            continue
        if machine is None:
            new = _update_rental_of_untracked_machine(name, old, now_ms, prefixes, report)
        elif machine.rented is not None:
            old = old or Rental(machine.rented.type, machine.rented.cents, machine.rented.since_ms or now_ms)
            if name not in previous.machines and old.type in report.pilot_types:
                old = replace(old, queued_ms=old.billed_ms)
            new = _update_rental_of_tracked_machine(name, old, machine, machine.rented, state, policy, report)
        else:
            new = None  # An operator has marked the machine as not rented.
        if old is not None and not old.gone and name not in report.declined:
            has_ended = new is None or new.gone
            has_new_price = new is not None and _get_current_hourly_cost_cents(new) != _get_current_hourly_cost_cents(
                old
            )
            has_outlasted_gap = _has_outlasted_long_gap(name, old, state, report)
            if has_ended or has_new_price or has_outlasted_gap:
                spans = _list_unbilled_spans(old, clock, is_confirmed=has_outlasted_gap)
                _accrue_machine_cost(hours, _get_current_hourly_cost_cents(old), spans, oldest_ms)
                if new is not None:
                    new = replace(new, billed_ms=now_ms)
        if new is None:
            continue
        if name in report.copies:
            new = replace(new, unlisted_ms=UNSET)
        elif name in report.unlisted and not new.unlisted_ms and state.cluster.supports(REAL_TIME_COSTS):
            new = replace(new, unlisted_ms=now_ms)
        machines[name] = new
        if old is None or new.node == old.node:
            continue
        if new.node == "joined":
            failures[new.type] = 0
        elif new.node == "failed":
            failures[new.type] = failures.get(new.type, 0) + 1
    return Rentals(machines, dict(sorted(hours.items())), failures, previous.types)


def _update_rental_of_untracked_machine(
    name: str, old: Rental | None, now_ms: int, prefixes: tuple[str, ...], report: ProviderMachineListing
) -> Rental | None:
    """Return the rental record of a machine that is not in the inventory, or None if no record is needed."""
    if old is None:
        # The machine's price is unknown. If its name lacks an ID of this cluster, it may belong to another cluster.
        cents = _look_up_hourly_price("", report) if name.startswith(prefixes) else 0
        return Rental("", cents, now_ms)
    if old.gone:
        is_recent = old.billed_ms > now_ms - DAY_MS
        return old if is_recent else None
    return None if name in report.gone else old


def _look_up_hourly_price(machine_type: str, report: ProviderMachineListing) -> int:
    """Return the current hourly price of a machine type, or the highest price if the type is unknown."""
    if not machine_type:
        return max(report.prices.values(), default=0)
    return report.prices.get(machine_type, 0)


def _update_rental_of_tracked_machine(
    name: str,
    old: Rental,
    machine: Machine,
    rented: Rented,
    state: State,
    policy: Autoscaling,
    report: ProviderMachineListing,
) -> Rental:
    """Return the updated rental record of a machine that is in the inventory, running or being terminated."""
    if old.queued_ms or old.type in report.pilot_types:
        old = _record_batch_job_start_or_requeue(name, old, state, report)
        old = _record_pilot_block(name, old, state, report)
    gone = name in report.gone
    join_status = old.node
    peer = state.peers.get(name)
    # The node of a requeued pilot is still listed from its previous run.
    if peer is not None and (not old.queued_ms or peer.heard_at_ms > old.queued_ms or is_node_alive(state, name)):
        join_status = "joined"
    elif join_status == "awaited" and not rented.ending:
        waited_ms = state.now_ms - (old.started_ms or rented.since_ms)
        has_timed_out = not old.is_queued and waited_ms >= get_node_join_timeout_ms(policy)
        has_vanished_after_creation = gone and bool(machine.provider_id)
        if has_timed_out or has_vanished_after_creation or _has_pilot_failed(name, old, state, report):
            join_status = "failed"
    # The recorded price never falls, because a lower price may apply only to new machines.
    price = max(rented.cents, _look_up_hourly_price(rented.type, report)) * report.copies.get(name, 1)
    ending_ms = 0
    if rented.ending:
        ending_ms = old.ending_ms or state.now_ms
    return replace(old, cents=max(old.cents, price), node=join_status, ending_ms=ending_ms, gone=gone)


def _record_batch_job_start_or_requeue(name: str, old: Rental, state: State, report: ProviderMachineListing) -> Rental:
    """Record that a pilot has started or has been requeued. A live node proves that its pilot is running."""
    is_alive = is_node_alive(state, name)
    if name in report.queued and not is_alive:
        if old.is_queued and old.node != "joined":
            return old
        join_status = "awaited" if old.node == "joined" else old.node
        return replace(old, queued_ms=state.now_ms, started_ms=0, node=join_status)
    if not old.started_ms and (is_alive or name in report.copies):
        return replace(old, queued_ms=old.queued_ms or old.billed_ms, started_ms=state.now_ms)
    return old


def _record_pilot_block(name: str, old: Rental, state: State, report: ProviderMachineListing) -> Rental:
    """Record why and since when a queued pilot is blocked. A failed pilot keeps its reason, which an alert quotes."""
    is_unlisted = old.is_queued and name not in report.copies
    if old.node == "failed" or is_unlisted:
        return old
    block = report.blocked.get(name)
    if block is None or not old.is_queued:
        return replace(old, blocked="", blocked_ms=0)
    if block.reason == old.blocked:
        return old
    return replace(old, blocked=block.reason, blocked_ms=state.now_ms)


def _has_pilot_failed(name: str, rental: Rental, state: State, report: ProviderMachineListing) -> bool:
    """Check whether the latest listing shows a pilot as failed, for a reason that has lasted for the grace period."""
    block = report.blocked.get(name)
    if block is None or not block.has_failed or not rental.blocked:
        return False
    return state.now_ms - rental.blocked_ms >= FAILED_PILOT_GRACE_MS


def _get_current_hourly_cost_cents(rental: Rental) -> int:
    """Return the hourly price that a machine currently incurs."""
    return 0 if rental.is_queued else rental.cents


def find_reappeared_machines(rentals: Rentals, state: State, present: Collection[str]) -> dict[str, Machine]:
    """Return inventory entries for the machines that were considered gone but have reappeared."""
    inventory = state.machines()
    reappeared = {}
    for name, rental in rentals.machines.items():
        if rental.gone and name not in inventory and (name in present or is_node_alive(state, name)):
            ending = "the machine reappeared after it was terminated" if rental.ending_ms else ""
            reappeared[name] = Machine(rented=Rented(rental.type, rental.cents, state.now_ms, ending))
    return reappeared


def find_machines_yet_to_join(rentals: Rentals, state: State, rented: Collection[str]) -> set[str]:
    """Return the rented machines whose node has not joined yet but is still expected to."""
    records = rentals.machines

    def is_expected(name: str) -> bool:
        if name not in records:
            return name not in state.peers
        return records[name].node == "awaited" and (name not in state.peers or bool(records[name].queued_ms))

    return set(filter(is_expected, rented))


def is_node_alive(state: State, node: str) -> bool:
    """Check whether a node is alive."""
    peer = state.peers.get(node)
    return peer is not None and peer.status is PeerStatus.ALIVE


def count_launches_allowed_before_first_join(
    rentals: Rentals, machine_type: str, starting: Iterable[Rented]
) -> int | None:
    """Return how many more machines of a type may be launched before the first joins; None means no limit."""
    failures = rentals.failures.get(machine_type)
    if failures == 0:
        # The type's latest node has joined. A type that has never been launched has no entry.
        return None
    starting_count = sum(rented.type == machine_type for rented in starting)
    return max(MAX_TRIAL_MACHINES - (failures or 0) - starting_count, 0)


def _has_outlasted_long_gap(name: str, rental: Rental, state: State, report: ProviderMachineListing) -> bool:
    """Check whether the provider or the machine's node shows that it still exists after a long, unbilled gap."""
    gaps = [gap for gap in state.cost_clock.gaps if gap.at_ms >= rental.billed_ms and gap.is_long]
    if not gaps:
        return False
    peer = state.peers.get(name)
    return name in report.copies or (peer is not None and peer.heard_at_ms > gaps[-1].at_ms)


def _list_unbilled_spans(rental: Rental, clock: ClusterClock, *, is_confirmed: bool) -> list[tuple[int, int]]:
    """Return the start and end, in real time, of each period to charge. Long gaps count only with `is_confirmed`."""
    spans = []
    start_ms = clock.convert_to_real_ms(rental.billed_ms)
    for gap in clock.gaps:
        if gap.at_ms >= rental.billed_ms and gap.is_long and not is_confirmed:
            gap_start_ms = clock.convert_to_real_ms(gap.at_ms)
            spans.append((start_ms, gap_start_ms))
            start_ms = gap_start_ms + gap.duration_ms
    return [*spans, (start_ms, max(start_ms, clock.convert_to_real_ms(clock.now_ms)))]


def _accrue_machine_cost(hours: Counter[int], cents: int, spans: Iterable[tuple[int, int]], oldest_ms: int) -> None:
    """Add the cost of some periods at an hourly price to the totals in `hours`, apart from time before `oldest_ms`."""
    if not cents:
        return
    for since_ms, end_ms in spans:
        start_ms = max(since_ms, oldest_ms)
        for hour in range(start_ms // HOUR_MS, end_ms // HOUR_MS + 1):
            ran_ms = min(end_ms, (hour + 1) * HOUR_MS) - max(start_ms, hour * HOUR_MS)
            if ran_ms > 0:
                hours[hour] += cents * ran_ms

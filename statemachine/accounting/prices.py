"""The hourly prices of machines, and the history of those prices and of the machines' uptime.

A machine's price comes from its provider or, if it is not rented, from the setting machine/NAME. Prices are integers,
in millionths of a cent. A new price applies from the time of the change, and also to any earlier time without a price.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from fractions import Fraction
from itertools import takewhile
from operator import attrgetter

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.feature_levels import DIVIDED_PRICES, PRICE_HISTORY, REAL_TIME_COSTS
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.schema.prices import PriceHistory, PricePeriod
from statemachine.settings import Machine, Rental, Rentals
from statemachine.settings import codec as settings_codec
from statemachine.state import State
from statemachine.txn import Txn

MICROCENTS_PER_CENT = 1_000_000
#: Upper bound that keeps a price within the wire format's integer range.
MAX_MICROCENTS = 2**62
#: Maximum number of periods per machine. The oldest are dropped first.
MAX_PERIODS = 1_000

_START = attrgetter("since_ms")


def parse_microcents(price_per_hour: str) -> int:
    """Convert a decimal price in currency units, such as `0.384`, to millionths of a cent."""
    return int(Fraction(price_per_hour) * 100 * MICROCENTS_PER_CENT)


def hourly_price_microcents(machine: Machine | None, rental: Rental | None) -> int | None:
    """Return a machine's hourly price in millionths of a cent, or None if the price is unknown."""
    rented = machine.rented if machine is not None else None
    source = rented or machine
    cents: int | None
    # The rental record has whole cents. It differs from the launch price if the provider has raised the price.
    if rental is not None and (rented is None or rented.cents != rental.cents):
        cents = rental.cents
    elif source is None:
        return None
    elif source.price_per_hour:
        return parse_microcents(source.price_per_hour)
    else:
        cents = source.cents
    return None if cents is None else min(cents * MICROCENTS_PER_CENT, MAX_MICROCENTS)


def current_price_microcents(state: State, name: str) -> int | None:
    """Return a machine's current hourly price in millionths of a cent, or None if the price is unknown."""
    return hourly_price_microcents(state.machines().get(name), state.rentals.machines.get(name))


def price_periods(state: State, name: str) -> tuple[PricePeriod, ...]:
    """Return a machine's periods. Without a history, assume the current price since its node joined."""
    if (history := state.prices.get(name)) is not None:
        return history.periods
    peer = state.peers.get(name)
    if peer is None:
        return ()
    facts = peer.facts
    uptime = PricePeriod(
        peer.joined_at_ms, current_price_microcents(state, name), True, len(facts.gpus), facts.cpu_slots
    )
    if peer.status is PeerStatus.DEAD:
        return uptime, replace(uptime, since_ms=peer.heard_at_ms, billed=False)
    return (uptime,)


def iter_periods_in_time_range(
    periods: tuple[PricePeriod, ...], start_ms: int, end_ms: int
) -> Iterator[tuple[PricePeriod, int, int]]:
    """Yield each period within a time range, with its start and end there. The first extends back to `start_ms`."""
    index = max(bisect_right(periods, start_ms, key=_START) - 1, 0)
    while start_ms < end_ms:
        until_ms = min(periods[index + 1].since_ms, end_ms) if index + 1 < len(periods) else end_ms
        yield periods[index], start_ms, until_ms
        start_ms, index = until_ms, index + 1


def initialize_price_histories(txn: Txn) -> None:
    """Start the history of every machine when the cluster reaches the level of `PRICE_HISTORY`."""
    for name in sorted(txn.peers.rows):
        txn.prices.put(name, PriceHistory(name, price_periods(txn.state, name)))
    for name in sorted(txn.state.rentals.machines):
        update_node_price_history(txn, name)


def update_node_price_history(txn: Txn, name: str) -> None:
    """Update a machine's history after its node has joined, died, recovered or changed its size."""
    if txn.cluster.supports(PRICE_HISTORY):
        _append_price_period_if_changed(txn, name, txn.state.machines().get(name), txn.state.rentals.machines.get(name))


def mark_time_since_last_contact_unconfirmed(txn: Txn, name: str) -> None:
    """Record that a machine, which has ended or rebooted, may not have run since it was last known to exist."""
    history, peer, rental = txn.prices.get(name), txn.peers.get(name), txn.state.rentals.machines.get(name)
    if history is None or not txn.cluster.supports(REAL_TIME_COSTS):
        return
    last = history.periods[-1]
    listed_ms = rental.billed_ms if rental is not None and not rental.gone else 0
    since_ms = max(last.since_ms, peer.heard_at_ms if peer is not None else 0, listed_ms)
    # The latest gap may not be recorded yet. It then precedes the current term.
    term_start_ms = txn.now_ms - txn.cluster.clock_elapsed_ms
    if last.billed and (since_ms <= term_start_ms or txn.state.clock.sum_gaps_ms(since_ms, txn.now_ms)):
        periods = (*history.periods, replace(last, since_ms=since_ms, is_unconfirmed=True))
        txn.prices.change(name, periods=periods)


def charge_time_since_last_contact(txn: Txn, node: Peer) -> None:
    """Charge the silence of a dead node whose process has returned, because its machine has run all along."""
    history = txn.prices.get(node.peer)
    if history is not None and txn.cluster.supports(REAL_TIME_COSTS):
        periods = (
            replace(period, billed=True, is_unconfirmed=UNSET) if period.since_ms >= node.heard_at_ms else period
            for period in history.periods
        )
        txn.prices.change(node.peer, periods=tuple(periods))


def update_histories_after_setting_change(txn: Txn, name: str, value: str) -> None:
    """Update the histories that a setting affects. `value` is empty if the setting is removed.

    The new value is decoded here, because it takes effect in the state only when the transaction commits.
    """
    group, _, key = name.partition("/")
    if not txn.cluster.supports(PRICE_HISTORY) or group not in ("machine", "rentals"):
        return
    state = txn.state
    decoded = settings_codec.decode_setting_json(name, value) if value else None
    if isinstance(decoded, Rentals):
        for machine in sorted(decoded.machines.keys() | state.rentals.machines.keys()):
            _append_price_period_if_changed(txn, machine, state.machines().get(machine), decoded.machines.get(machine))
            if machine not in state.rentals.machines and txn.cluster.supports(DIVIDED_PRICES):
                _start_charge_at_launch(txn, machine, decoded.machines[machine])
    else:
        _append_price_period_if_changed(
            txn, key, decoded if isinstance(decoded, Machine) else None, state.rentals.machines.get(key)
        )


def _append_price_period_if_changed(txn: Txn, name: str, machine: Machine | None, rental: Rental | None) -> None:
    """Append a period to a machine's history if its price, size or uptime status has changed."""
    period = _build_current_price_period(txn.now_ms, txn.peers.get(name), machine, rental)
    if not period.billed:
        mark_time_since_last_contact_unconfirmed(txn, name)
    history = txn.prices.get(name)
    periods = history.periods if history is not None else ()
    if not periods and not period.billed:
        return
    if periods and period == replace(periods[-1], since_ms=txn.now_ms):
        return
    oldest_ms = txn.now_ms - txn.state.retention.work_ms
    if history is None:
        _delete_expired_histories(txn, oldest_ms)
    first_unexpired = bisect_right(periods, oldest_ms, key=_START) - 1
    first_within_limit = len(periods) + 1 - MAX_PERIODS
    first_retained = max(first_unexpired, first_within_limit, 0)
    retained = (
        replace(earlier, microcents=period.microcents) if earlier.microcents is None else earlier
        for earlier in periods[first_retained:]
    )
    periods = (*retained, period)
    # The record of an untracked machine is dropped when the machine is gone.
    last_rental = rental or txn.state.rentals.machines.get(name)
    if not period.billed and last_rental is not None and last_rental.unlisted_ms:
        peer = txn.peers.get(name)
        periods = _end_charge_at(periods, max(last_rental.unlisted_ms, peer.heard_at_ms if peer is not None else 0))
    txn.prices.put(name, PriceHistory(name, periods, history.meter if history is not None else UNSET))


def _start_charge_at_launch(txn: Txn, name: str, rental: Rental) -> None:
    """Charge the time before a machine's first rental record, which the autoscaler writes one poll after the launch."""
    history, machine = txn.prices.get(name), txn.state.machines().get(name)
    launched_ms = machine.rented.since_ms if machine is not None and machine.rented is not None else 0
    if history is not None and not rental.queued_ms and 0 < launched_ms < history.periods[0].since_ms:
        first, *later = history.periods
        txn.prices.change(name, periods=(replace(first, since_ms=launched_ms), *later))


def _end_charge_at(periods: tuple[PricePeriod, ...], end_ms: int) -> tuple[PricePeriod, ...]:
    """Take back the time in which the autoscaler has waited to confirm that a machine is gone."""
    earlier_count = bisect_right(periods, end_ms, key=_START)
    earlier, later = periods[:earlier_count], periods[earlier_count:]
    ended = (*(replace(period, since_ms=end_ms) for period in earlier[-1:]), *later)
    return *earlier, *(replace(period, billed=False, is_unconfirmed=UNSET) for period in ended)


def _build_current_price_period(
    now_ms: int, peer: Peer | None, machine: Machine | None, rental: Rental | None
) -> PricePeriod:
    is_rented = rental is not None and not rental.gone and not rental.is_queued
    billed = is_rented or (peer is not None and peer.status is not PeerStatus.DEAD)
    gpus, cpu_slots = (len(peer.facts.gpus), peer.facts.cpu_slots) if peer is not None else (0, 0)
    return PricePeriod(now_ms, hourly_price_microcents(machine, rental), billed, gpus, cpu_slots)


def _delete_expired_histories(txn: Txn, oldest_ms: int) -> None:
    """Delete the histories of machines that have been down for longer than their jobs are retained."""
    indexed = takewhile(lambda entry: entry[0] < oldest_ms, txn.state.index.unbilled_machines)
    # The index does not reflect the writes of the current command yet.
    candidates = {name for _, name in indexed} | {name for table, name, _, _ in txn.undo if table is txn.prices}
    for name in sorted(candidates):
        history = txn.prices.get(name)
        if history is not None and not history.periods[-1].billed and history.periods[-1].since_ms < oldest_ms:
            txn.prices.delete(name)

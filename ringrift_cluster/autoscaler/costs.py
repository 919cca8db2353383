"""What rented machines cost, and which of them got a node: the setting `rentals`, made anew at each look.

It outlives the machines, so that budgets by day and month hold, a machine that comes back is known, and a type whose
machines never join is left alone. Sums are rounded up.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping

from msgspec import Struct
from msgspec.structs import replace

from statemachine.nodes.rentals import TRIALS, may_be_ours, stem_of
from statemachine.schema.peers import PeerStatus
from statemachine.settings import Autoscaling, Machine, Rental, Rentals, Rented
from statemachine.state import State

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
MONTH_MS = 30 * DAY_MS
#: a new machine has this long until its node joins, whatever `idle_ms` says
JOIN_MS = HOUR_MS


class RentalCosts(Struct, frozen=True):
    """Cents: in an hour at present, in the last 24 hours, in the last 30 days."""

    hour: int
    day: int
    month: int


def spent(rentals: Rentals, now_ms: int) -> RentalCosts:
    """What rented machines cost."""
    live = [one for one in rentals.machines.values() if not one.gone]

    def within(span_ms: int) -> int:
        first_ms = now_ms - span_ms
        past = sum(cost for hour, cost in rentals.cent_ms.items() if (hour + 1) * HOUR_MS > first_ms)
        return -(-(past + sum(one.cents * (now_ms - max(one.billed_ms, first_ms)) for one in live)) // HOUR_MS)

    return RentalCosts(sum(one.cents for one in live), within(DAY_MS), within(MONTH_MS))


def join_ms(policy: Autoscaling) -> int:
    """How long a machine may take until its node joins."""
    return max(JOIN_MS, policy.idle_ms)


class ProviderReport(Struct, frozen=True):
    """What the provider says of this cluster's machines at one look."""

    #: those that it lists, with how many it has of each
    copies: Mapping[str, int]
    #: those that it has no more
    gone: Collection[str]
    #: what its types cost in an hour
    prices: Mapping[str, int]


def updated(before: Rentals, state: State, policy: Autoscaling, cluster_id: str, report: ProviderReport) -> Rentals:
    """`rentals` as of this moment."""
    now_ms, rows = state.now_ms, state.machines()
    hours = Counter({hour: cents for hour, cents in before.cent_ms.items() if hour * HOUR_MS > now_ms - MONTH_MS})
    failures, machines = dict(before.failures), {}
    strangers = (name for name in report.copies if may_be_ours(name, cluster_id))
    for name in sorted({*rows, *before.machines, *strangers}):
        old, row = before.machines.get(name), rows.get(name)
        if row is None:
            new = _without_row(name, old, now_ms, cluster_id, report)
        elif row.rented is not None:
            old = old or Rental(row.rented.type, row.rented.cents, row.rented.since_ms or now_ms)
            new = _with_row(name, old, row, row.rented, state, policy, report)
        else:
            new = None  # an operator says that it is no rented one
        if old is not None and not old.gone and (new is None or new.gone or new.cents != old.cents):
            _bill(hours, old, now_ms)
            new = replace(new, billed_ms=now_ms) if new is not None else None
        if new is not None:
            machines[name] = new
            if old is not None and old.node != new.node:
                failures[new.type] = 0 if new.node == "joined" else failures.get(new.type, 0) + 1
    return Rentals(machines, dict(sorted(hours.items())), failures)


def _without_row(name: str, old: Rental | None, now_ms: int, cluster_id: str, report: ProviderReport) -> Rental | None:
    """A machine that the log does not have; null when nothing has to be kept of it."""
    if old is None:
        # Nobody knows what it costs. One without a cluster's id in its name may well be another cluster's.
        return Rental("", _price("", report) if name.startswith(stem_of(cluster_id)) else 0, now_ms)
    if old.gone:
        return old if old.billed_ms > now_ms - DAY_MS else None
    return None if name in report.gone else old


def _price(kind: str, report: ProviderReport) -> int:
    """What a machine costs in an hour by now; as much as the dearest where nobody knows its type."""
    return report.prices.get(kind, 0) if kind else max(report.prices.values(), default=0)


def _with_row(
    name: str, old: Rental, row: Machine, rented: Rented, state: State, policy: Autoscaling, report: ProviderReport
) -> Rental:
    """A machine that is rented or given back."""
    gone, node = name in report.gone, old.node
    if name in state.peers:
        node = "joined"
    elif node == "awaited" and not rented.ending:
        # The provider said that it had it, and it is gone without a node; or its time is over.
        late = state.now_ms - rented.since_ms >= join_ms(policy)
        node = "failed" if late or (gone and row.provider_id) else node
    # A price that falls may be that of new machines alone.
    price = max(rented.cents, _price(rented.type, report)) * report.copies.get(name, 1)
    ending_ms = (old.ending_ms or state.now_ms) if rented.ending else 0
    return replace(old, cents=max(old.cents, price), node=node, ending_ms=ending_ms, gone=gone)


def returned(rentals: Rentals, state: State, present: Collection[str]) -> dict[str, Machine]:
    """Machines that had been gone and are there again: the rows that they get back."""
    rows = state.machines()
    found = {}
    for name, one in rentals.machines.items():
        if one.gone and name not in rows and (name in present or is_heard(state, name)):
            ending = "it is there again after it was given back" if one.ending_ms else ""
            found[name] = Machine(rented=Rented(one.type, one.cents, state.now_ms, ending))
    return found


def awaited(rentals: Rentals, state: State, rented: Collection[str]) -> set[str]:
    """Machines whose node may still join for the first time."""
    known = rentals.machines
    return {name for name in rented if name not in state.peers and (name not in known or known[name].node == "awaited")}


def is_heard(state: State, node: str) -> bool:
    """Whether a node is up."""
    peer = state.peers.get(node)
    return peer is not None and peer.status is PeerStatus.ALIVE


def trials_left(rentals: Rentals, kind: str, coming: Iterable[Rented]) -> int | None:
    """How many machines of a type may be rented until one joins; None: they do join."""
    failures = rentals.failures.get(kind)
    return None if failures == 0 else max(TRIALS - (failures or 0) - sum(one.type == kind for one in coming), 0)


def _bill(hours: Counter[int], one: Rental, now_ms: int) -> None:
    """Add what a machine cost since it was billed last to the hours in which it did."""
    first_ms = max(one.billed_ms, now_ms - MONTH_MS)
    for hour in range(first_ms // HOUR_MS, now_ms // HOUR_MS + 1) if one.cents else ():
        ran_ms = min(now_ms, (hour + 1) * HOUR_MS) - max(first_ms, hour * HOUR_MS)
        if ran_ms > 0:
            hours[hour] += one.cents * ran_ms

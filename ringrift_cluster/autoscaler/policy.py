"""Autoscaling: which machines to rent for the work that waits, and which rented ones to give back.

Machines are given back reluctantly: after a long time without a job, when they also miss heartbeats, one at a time, and
never the last ones or a voter. A machine with the last copy of a file is drained and ends when the file has been
copied; if its node is silent, it is kept. Only what is paid for in vain ends at once: a machine from which no node
joins, and what the budget no longer pays for. `autoscaler.runner` carries the decision out.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import cache, partial
from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

from ringrift_cluster.autoscaler.costs import RentalCosts, awaited, is_heard, spent, trials_left
from statemachine.artifacts import last_copies
from statemachine.nodes.rentals import left_alone
from statemachine.schema.artifacts import Artifact
from statemachine.schema.peers import SSH, Peer, PeerStatus
from statemachine.settings import Autoscaling, Rental, Rentals, Rented
from statemachine.state import State
from statemachine.types import Gpu, Needs, PeerFacts
from statemachine.work import availability
from statemachine.work.eligibility import EXCLUSIVE_TYPES, input_obstacle, item_obstacle, placement_obstacle

#: items of a type and config that are looked at; the others count like the last of them
LOOKED = 200
#: a machine is rented when the budgets of the day and the month pay all machines for so many hours, and machines are
#: given back while they do not pay them for one
HOURS_PAID = 2


class Offer(Struct, frozen=True):
    """A kind of machine that the provider rents out."""

    type: str
    #: in an hour, rounded up
    cents: int
    facts: PeerFacts


class WaitingDemand(Struct, frozen=True):
    """Items that wait for nothing but a node, and are alike."""

    work_type: str
    needs: Needs
    items: int


class ScalingMemory(Struct, frozen=True):
    """What the leader knows beside the rows."""

    #: machine to the time since which it has no job
    idle_since_ms: Mapping[str, int]
    #: when a machine was given back last, or this node began to lead
    ended_at_ms: int
    rentals: Rentals = Rentals()


class ScalingDecision(Struct, frozen=True):
    """What should be done now, and why."""

    rent: tuple[Offer, ...]
    #: machine to the reason for which it is given back
    end: Mapping[str, str]
    #: nodes that take work, machines on their way, items that wait for a node
    nodes: int
    coming: int
    waiting: int
    because: str
    spent: RentalCosts = RentalCosts(0, 0, 0)
    #: the same in one sentence, with what the provider said; `autoscaler.runner` adds it
    does: str = ""


def decide(state: State, policy: Autoscaling, offers: Sequence[Offer], memory: ScalingMemory) -> ScalingDecision:
    """What `policy` asks for in this state; the same whether it is carried out or not."""
    rented = {name: machine.rented for name, machine in state.machines().items() if machine.rented is not None}
    nodes = [peer for peer in state.peers.values() if _takes_work(peer)]
    expected = awaited(memory.rentals, state, rented)
    coming = [one for name, one in rented.items() if name in expected and not one.ending]
    demands = waiting(state)
    items = sum(demand.items for demand in demands)
    end = {name: why for name, why in _in_vain(state, policy, rented, memory) if not rented[name].ending}
    if state.cluster.paused:
        return ScalingDecision((), end, len(nodes), len(coming), items, "the cluster is paused")
    rent, why = _rent(state, policy, offers, demands, nodes, rented, coming, memory.rentals)
    if not rent and not end:
        end = _end(state, policy, rented, expected, nodes, memory)
    return ScalingDecision(rent, end, len(nodes), len(coming), items, next(iter(end.values()), why))


def _takes_work(peer: Peer) -> bool:
    """Whether a node counts. One that is silent for a moment does, or a fault of the network would rent machines."""
    facts = peer.facts
    there = peer.status is not PeerStatus.DEAD and not peer.draining and peer.role != SSH
    return there and bool(facts.cpu_slots or facts.gpus)


def waiting(state: State) -> list[WaitingDemand]:
    """The demands of all items that a node could run now, the most items first."""
    live, unserved = state.index.live, cache(partial(availability.unserved, state))
    found: Counter[tuple[str, Needs]] = Counter()
    for work_type, _, group in state.index.groups():
        last = None
        for _, _, name in islice(group.queue, LOOKED):
            row = state.work[name]
            if not row.spec.template or item_obstacle(row, state.now_ms, state.work.get, live):
                continue
            if input_obstacle(row, unserved):
                continue
            last = work_type, state.needs_of(row.spec)
            found[last] += 1
            if work_type in EXCLUSIVE_TYPES:
                break
        else:
            if last is not None:
                found[last] += max(len(group.queue) - LOOKED, 0)
    return [WaitingDemand(work_type, needs, count) for (work_type, needs), count in found.most_common()]


def _rent(
    state: State,
    policy: Autoscaling,
    offers: Sequence[Offer],
    demands: Sequence[WaitingDemand],
    nodes: Sequence[Peer],
    rented: Mapping[str, Rented],
    coming: Sequence[Rented],
    rentals: Rentals,
) -> tuple[tuple[Offer, ...], str]:
    """The cheapest machines that can do the waiting work, and why there are as many."""
    present = len(nodes) + len(coming)
    items = sum(demand.items for demand in demands)
    known = {offer.type: offer.facts for offer in offers}
    steady = (replace(node, status=PeerStatus.ALIVE, held_until_ms=0) for node in nodes)
    there = [*steady, *(_node(known[one.type]) for one in coming if one.type in known)]
    homeless = [demand for demand in demands if not any(_runs(state, node, demand) for node in there)]
    ratio = f"{items} items wait for {present} nodes, with {policy.pending_per_node} for each as the limit"
    missing = -(-items // policy.pending_per_node) - present
    if missing <= 0 and not homeless:
        return (), ratio
    pause = policy.up_pause_ms - (state.now_ms - max((one.since_ms for one in rented.values()), default=-(10**12)))
    if pause > 0:
        return (), f"{ratio}; machines were rented less than {policy.up_pause_ms // 1000} s ago"
    room = policy.max_nodes - present
    if room <= 0:
        return (), f"{ratio}; max_nodes is {policy.max_nodes}"
    wanted = min(max(missing, 1), policy.up_at_once, room)
    allowed = [offer for offer in offers if not policy.types or offer.type in policy.types]
    if not allowed:
        if not offers:
            return (), f"{ratio}; no machine can be rented"
        return (), f"{ratio}; of `types` none can be rented, only {', '.join(offer.type for offer in offers)}"
    room_of = {offer.type: trials_left(rentals, offer.type, coming) for offer in allowed}
    costs = Costs(state, policy, rented, rentals)
    chosen: list[Offer] = []
    why = ratio if missing > 0 else f"no node can run {homeless[0].work_type}"
    if alone := left_alone(rentals):
        why += f"; nothing of {', '.join(alone)} is rented, because no node joined from the last machines"
    # What no node can run goes first, whatever else waits.
    queue = [*homeless, *(demand for demand in demands if demand not in homeless and missing > 0)]
    for demand in queue:
        fits = [offer for offer in allowed if offer.type not in alone and _runs(state, _node(offer.facts), demand)]
        if not fits:
            why += f"; the provider has no {'other ' if alone else ''}machine that runs {demand.work_type}"
            continue
        offer = min(fits, key=lambda offer: (offer.cents, offer.type))
        for _ in range(-(-demand.items // policy.pending_per_node)):
            if len(chosen) == wanted:
                return tuple(chosen), why
            if (trials := room_of[offer.type]) == 0:
                why += f"; the first machines of {offer.type} are awaited before there are more"
                break
            if offer.cents and (limit := costs.limit(offer.cents)):
                why += f"; {offer.type} costs {offer.cents} cents an hour, and {limit}"
                break
            chosen.append(offer)
            costs.hour += offer.cents
            if trials is not None:
                room_of[offer.type] = trials - 1
    return tuple(chosen), why


class Costs:
    """What all rented machines cost beside the budgets."""

    def __init__(self, state: State, policy: Autoscaling, rented: Mapping[str, Rented], rentals: Rentals) -> None:
        rows = {name: Rental(one.type, one.cents, state.now_ms) for name, one in rented.items()}
        machines = rows | dict(rentals.machines)
        found = spent(replace(rentals, machines=machines), state.now_ms)
        self.hour = found.hour
        #: machine to what it costs in an hour
        self.of = {name: one.cents for name, one in machines.items()}
        self._budget_cents = policy.budget_cents
        #: (of what, budget, spent)
        self._longer = [
            (span, budget, cents)
            for span, budget, cents in (
                ("24 hours", policy.day_budget_cents, found.day),
                ("30 days", policy.month_budget_cents, found.month),
            )
            if budget is not None
        ]

    def limit(self, more: int) -> str:
        """What forbids another machine at this price; empty when nothing does."""
        if self.hour + more > self._budget_cents:
            return f"{self.hour} of {self._budget_cents} are spent"
        return self.unpaid(HOURS_PAID * (self.hour + more))

    def unpaid(self, cents: int) -> str:
        """The budget of the day or month that has not as much left; empty when both have."""
        short = ((span, budget, past) for span, budget, past in self._longer if past + cents > budget)
        return next((f"{past} of {budget} cents of the last {span} are spent" for span, budget, past in short), "")


def is_short_of_money(state: State, policy: Autoscaling, rented: Mapping[str, Rented], rentals: Rentals) -> bool:
    """Whether what is left for the day or month does not pay all machines for another hour."""
    costs = Costs(state, policy, rented, rentals)
    return bool(costs.unpaid(costs.hour))


def is_over_budget(state: State, policy: Autoscaling, rented: Mapping[str, Rented], rentals: Rentals) -> bool:
    """Check whether the machines exceed the hourly budget, or will exceed a longer one within an hour."""
    costs = Costs(state, policy, rented, rentals)
    return costs.hour > policy.budget_cents or bool(costs.unpaid(costs.hour))


def _in_vain(
    state: State, policy: Autoscaling, rented: Mapping[str, Rented], memory: ScalingMemory
) -> Iterator[tuple[str, str]]:
    """Machines from which no node joined in time, and those that the budget of the day or month no longer pays for."""
    known = memory.rentals.machines
    failed = {name for name in rented if name in known and known[name].node == "failed"}
    for name in failed:
        yield name, f"no node joined from {name} within {(state.now_ms - rented[name].since_ms) // 60_000} min"
    costs = Costs(state, policy, rented, memory.rentals)
    left = [name for name, one in rented.items() if not one.ending and costs.of[name] and name not in failed]
    for name in sorted(left, key=lambda name: (len(state.index.live_jobs_of(name)), -costs.of[name], name)):
        short = costs.unpaid(sum(costs.of[one] for one in left))
        if short and not _must_stay(state, name, over_budget=True):
            left.remove(name)
            yield name, f"{short}, and the rest does not pay all machines for another hour"


def _node(facts: PeerFacts) -> Peer:
    """A node without jobs on such a machine."""
    return Peer("", 0, "", "follower", "", facts, PeerStatus.ALIVE, 0, 0)


def _runs(state: State, node: Peer, demand: WaitingDemand) -> bool:
    """Whether a node could run such an item if it had no other job."""
    return placement_obstacle(node, demand.work_type, demand.needs, (), state.limits) is None


def _end(
    state: State,
    policy: Autoscaling,
    rented: Mapping[str, Rented],
    expected: Collection[str],
    nodes: Sequence[Peer],
    memory: ScalingMemory,
) -> dict[str, str]:
    """The machine that has been of no use for the longest time, if it may end."""
    if state.now_ms - memory.ended_at_ms < policy.down_pause_ms:
        return {}
    idle = []
    over_budget = is_over_budget(state, policy, rented, memory.rentals)
    for name, one in rented.items():
        idle_ms = state.now_ms - memory.idle_since_ms.get(name, state.now_ms)
        peer = state.peers.get(name)
        missed = (state.now_ms - peer.heard_at_ms) // state.timing.heartbeat_ms if peer is not None else None
        if one.ending or name in expected or idle_ms < policy.idle_ms:
            continue
        if missed is not None and missed < policy.failed_checks:
            continue
        stays = sum(peer.status is PeerStatus.ALIVE and peer.peer != name for peer in nodes)
        # The end of one that is dead leaves no fewer nodes.
        spare = stays >= policy.min_nodes or all(peer.peer != name for peer in nodes)
        if spare and not _must_stay(state, name, over_budget=over_budget and one.cents > 0):
            silence = "its node was removed" if missed is None else f"missed {missed} heartbeats"
            idle.append((idle_ms, name, f"{name} had no job for {idle_ms // 60_000} min and {silence}"))
    if not idle:
        return {}
    _, name, why = max(idle)
    return {name: why}


def _must_stay(state: State, name: str, *, over_budget: bool) -> bool:
    """Check whether a machine is a voter, or holds last copies that cannot be saved because its node is silent."""
    if any(voter.node == name for voter in state.voters.voters):
        return True
    return not is_heard(state, name) and bool(protected_files(state, name, over_budget=over_budget))


def idle_since(
    state: State, before: Mapping[str, int], rented: Mapping[str, Rented], rentals: Rentals
) -> dict[str, int]:
    """Since when each rented machine that has or had a node has no job; a new leader finds it in the ended jobs."""
    names = rented.keys() - awaited(rentals, state, rented)
    ended = {
        name: max(rented[name].since_ms, state.peers[name].joined_at_ms if name in state.peers else 0) for name in names
    }
    if names - before.keys():
        for job in state.jobs.values():
            if job.peer in ended:
                ended[job.peer] = max(ended[job.peer], job.finished_at_ms)
    live = state.index.live_jobs_of
    return {name: state.now_ms if live(name) else before.get(name, ended[name]) for name in names}


def protected_files(state: State, node: str, *, over_budget: bool) -> list[Artifact]:
    """Return the last copies that keep a machine rented. Over the budget, games do so only for one copying period."""
    rows = last_copies.on_node(state, node) if node in state.peers else []
    if not over_budget:
        return rows
    expired_ms = state.now_ms - last_copies.COPY_MS
    rental = state.rentals.machines.get(node)
    # The record of a machine that has just been given back is written after this pass.
    given_back_ms = (rental.ending_ms or state.now_ms) if rental is not None else 0
    copying = is_heard(state, node)
    return [
        row for row in rows if row.kind != "games" or (copying and max(given_back_ms, row.created_at_ms) > expired_ms)
    ]


def facts_of(
    cpu_slots: int, ram_gb: float, gpus: int = 0, gpu_memory_gb: float = 0.0, labels: Sequence[str] = ()
) -> PeerFacts:
    """What a node on such a machine would say of it."""
    return PeerFacts(
        cpu_slots=cpu_slots,
        ram_bytes=int(ram_gb * 2**30),
        disk_free_bytes=2**50,
        gpus=tuple(Gpu(uuid=f"gpu{n}", memory_bytes=int(gpu_memory_gb * 2**30)) for n in range(gpus)),
        labels=tuple(labels),
    )

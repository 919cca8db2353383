"""Decides which machines to launch for the pending work, and which rented machines to terminate.

Scaling down is conservative. A machine is terminated only after it has been idle for a long time and has also missed
heartbeats. Machines are terminated one at a time, never below `min_nodes`, and never if they are voters. A machine with
the last copy of a file is drained and terminated after the file has been copied; if its node is unreachable, the
machine is kept. These delays do not apply to machines whose node never joins, or to machines that the budget no longer
covers. `autoscaler.runner` executes the decision.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import cache, partial
from itertools import islice

from msgspec import Struct
from msgspec.structs import replace

from ringrift_cluster.autoscaler.costs import (
    RentalCosts,
    is_node_alive,
    machines_yet_to_join,
    rental_costs,
    trial_launches_left,
)
from statemachine.artifacts import last_copies
from statemachine.nodes.rentals import suspended_machine_types
from statemachine.schema.artifacts import Artifact
from statemachine.schema.peers import SSH, Peer, PeerStatus
from statemachine.settings import Autoscaling, Rental, Rentals, Rented
from statemachine.state import State
from statemachine.types import Gpu, Needs, PeerFacts
from statemachine.work import availability
from statemachine.work.eligibility import EXCLUSIVE_TYPES, input_obstacle, item_obstacle, placement_obstacle

#: Maximum number of items examined per work type and config. The rest are assumed to be like the last one examined.
MAX_EXAMINED_ITEMS = 200
#: A machine is launched only if the daily and monthly budgets cover all machines for this many hours. Machines are
#: terminated while those budgets cover less than one hour.
MIN_BUDGET_HOURS = 2


class MachineOffer(Struct, frozen=True):
    """A machine type that the provider offers."""

    type: str
    #: Hourly price, rounded up.
    cents: int
    facts: PeerFacts


class WaitingDemand(Struct, frozen=True):
    """A number of pending items with the same work type and resource needs that are waiting only for a node."""

    work_type: str
    needs: Needs
    items: int


class ScalingMemory(Struct, frozen=True):
    """Scaling information that the leader keeps in memory, in addition to the cluster state."""

    #: Time since which each machine has been idle.
    idle_since_ms: Mapping[str, int]
    #: Time of the most recent termination, or the time at which this node became the leader.
    ended_at_ms: int
    rentals: Rentals = Rentals()


class ScalingDecision(Struct, frozen=True):
    """The machines to launch and to terminate now, with the reason."""

    rent: tuple[MachineOffer, ...]
    #: Machines to terminate, with the reason for each.
    end: Mapping[str, str]
    #: Numbers of schedulable nodes, starting machines, and items that are waiting for a node.
    nodes: int
    coming: int
    waiting: int
    because: str
    spent: RentalCosts = RentalCosts(0, 0, 0)
    #: One-line summary of the decision and any provider errors. Set by `autoscaler.runner`.
    does: str = ""


def decide_scaling(
    state: State, policy: Autoscaling, offers: Sequence[MachineOffer], memory: ScalingMemory
) -> ScalingDecision:
    """Return the scaling decision for this state. The result is the same in dry-run mode."""
    rented = {name: machine.rented for name, machine in state.machines().items() if machine.rented is not None}
    nodes = [peer for peer in state.peers.values() if _counts_as_capacity(peer)]
    expected = machines_yet_to_join(memory.rentals, state, rented)
    starting = [rental for name, rental in rented.items() if name in expected and not rental.ending]
    demands = pending_demands(state)
    items = sum(demand.items for demand in demands)
    to_terminate = {
        name: reason
        for name, reason in _failed_or_unaffordable(state, policy, rented, memory)
        if not rented[name].ending
    }
    if state.cluster.paused:
        return ScalingDecision((), to_terminate, len(nodes), len(starting), items, "the cluster is paused")
    to_launch, reason = _choose_launches(state, policy, offers, demands, nodes, rented, starting, memory.rentals)
    if not to_launch and not to_terminate:
        to_terminate = _choose_idle_machine(state, policy, rented, expected, nodes, memory)
    return ScalingDecision(
        to_launch, to_terminate, len(nodes), len(starting), items, next(iter(to_terminate.values()), reason)
    )


def _counts_as_capacity(peer: Peer) -> bool:
    """Check whether a node counts as capacity.

    A node that is only briefly unreachable still counts; otherwise a network fault would launch machines.
    """
    facts = peer.facts
    available = peer.status is not PeerStatus.DEAD and not peer.draining and peer.role != SSH
    return available and bool(facts.cpu_slots or facts.gpus)


def pending_demands(state: State) -> list[WaitingDemand]:
    """Group the items that are ready to run by work type and resource needs, largest group first."""
    live, unserved = state.index.live, cache(partial(availability.is_artifact_unavailable, state))
    counts: Counter[tuple[str, Needs]] = Counter()
    for work_type, _, group in state.index.groups():
        last_key = None
        for _, _, name in islice(group.queue, MAX_EXAMINED_ITEMS):
            item = state.work[name]
            if not item.spec.template or item_obstacle(item, state.now_ms, state.work.get, live):
                continue
            if input_obstacle(item, unserved):
                continue
            last_key = work_type, state.resource_needs(item.spec)
            counts[last_key] += 1
            if work_type in EXCLUSIVE_TYPES:
                break
        else:
            if last_key is not None:
                counts[last_key] += max(len(group.queue) - MAX_EXAMINED_ITEMS, 0)
    return [WaitingDemand(work_type, needs, count) for (work_type, needs), count in counts.most_common()]


def _choose_launches(
    state: State,
    policy: Autoscaling,
    offers: Sequence[MachineOffer],
    demands: Sequence[WaitingDemand],
    nodes: Sequence[Peer],
    rented: Mapping[str, Rented],
    starting: Sequence[Rented],
    rentals: Rentals,
) -> tuple[tuple[MachineOffer, ...], str]:
    """Return the cheapest machines that can run the pending work, and an explanation of how many were chosen."""
    node_count = len(nodes) + len(starting)
    items = sum(demand.items for demand in demands)
    facts_by_type = {offer.type: offer.facts for offer in offers}
    healthy_nodes = (replace(node, status=PeerStatus.ALIVE, held_until_ms=0) for node in nodes)
    expected_nodes = [
        *healthy_nodes,
        *(_hypothetical_idle_node(facts_by_type[rental.type]) for rental in starting if rental.type in facts_by_type),
    ]
    unrunnable = [
        demand for demand in demands if not any(_can_run_demand(state, node, demand) for node in expected_nodes)
    ]
    load_summary = (
        f"pending items: {items}, nodes: {node_count}, scale-up threshold: {policy.pending_per_node} items per node"
    )
    shortfall = -(-items // policy.pending_per_node) - node_count
    if shortfall <= 0 and not unrunnable:
        return (), load_summary
    cooldown_ms = policy.up_pause_ms - (
        state.now_ms - max((rental.since_ms for rental in rented.values()), default=-(10**12))
    )
    if cooldown_ms > 0:
        return (), f"{load_summary}; the last launch was less than {policy.up_pause_ms // 1000} s ago"
    headroom = policy.max_nodes - node_count
    if headroom <= 0:
        return (), f"{load_summary}; the node limit is reached (max_nodes is {policy.max_nodes})"
    launch_count = min(max(shortfall, 1), policy.up_at_once, headroom)
    allowed = [offer for offer in offers if not policy.types or offer.type in policy.types]
    if not allowed:
        if not offers:
            return (), f"{load_summary}; no machine type is available"
        available = ", ".join(offer.type for offer in offers)
        return (), f"{load_summary}; no machine type listed in `types` is available, only {available}"
    trials_by_type = {offer.type: trial_launches_left(rentals, offer.type, starting) for offer in allowed}
    costs = BudgetChecker(state, policy, rented, rentals)
    chosen: list[MachineOffer] = []
    reasons = [load_summary if shortfall > 0 else f"no node can run {unrunnable[0].work_type}"]
    if suspended_types := suspended_machine_types(rentals):
        reasons.append(f"launches of {', '.join(suspended_types)} are suspended because the last machines never joined")
    # Items that no existing node can run come first, regardless of the other pending work.
    queue = [*unrunnable, *(demand for demand in demands if demand not in unrunnable and shortfall > 0)]
    for demand in queue:
        fits = [
            offer
            for offer in allowed
            if offer.type not in suspended_types
            and _can_run_demand(state, _hypothetical_idle_node(offer.facts), demand)
        ]
        if not fits:
            reasons.append(
                f"the provider has no {'other ' if suspended_types else ''}machine type that runs {demand.work_type}"
            )
            continue
        offer = min(fits, key=lambda offer: (offer.cents, offer.type))
        for _ in range(-(-demand.items // policy.pending_per_node)):
            if len(chosen) == launch_count:
                return tuple(chosen), _join_distinct_reasons(reasons)
            if (trials := trials_by_type[offer.type]) == 0:
                reasons.append(f"no more {offer.type} machines are launched until one has joined the cluster")
                break
            if offer.cents and (limit := costs.limit(offer.cents)):
                reasons.append(f"the budget does not cover {offer.type} at {offer.cents} cents per hour: {limit}")
                break
            chosen.append(offer)
            costs.hour += offer.cents
            if trials is not None:
                trials_by_type[offer.type] = trials - 1
    return tuple(chosen), _join_distinct_reasons(reasons)


def _join_distinct_reasons(reasons: Sequence[str]) -> str:
    """Join reasons without duplicates, because several demands can reach the same limit."""
    return "; ".join(dict.fromkeys(reasons))


class BudgetChecker:
    """Compares the cost of all rented machines with the budgets."""

    def __init__(self, state: State, policy: Autoscaling, rented: Mapping[str, Rented], rentals: Rentals) -> None:
        default_records = {name: Rental(rental.type, rental.cents, state.now_ms) for name, rental in rented.items()}
        machines = default_records | dict(rentals.machines)
        totals = rental_costs(replace(rentals, machines=machines), state.now_ms)
        self.hour = totals.hour
        #: Hourly price of each machine, in cents.
        self.of = {name: rental.cents for name, rental in machines.items()}
        self._budget_cents = policy.budget_cents
        #: (period, budget, amount spent) for each daily or monthly budget that is set.
        self._period_budgets = [
            (span, budget, cents)
            for span, budget, cents in (
                ("24 hours", policy.day_budget_cents, totals.day),
                ("30 days", policy.month_budget_cents, totals.month),
            )
            if budget is not None
        ]

    def limit(self, extra_cents: int) -> str:
        """Describe the budget that prevents another machine at this hourly price, or return an empty string."""
        if self.hour + extra_cents > self._budget_cents:
            return f"{self.hour} of {self._budget_cents} cents per hour are already committed"
        return self.exceeded_budget(MIN_BUDGET_HOURS * (self.hour + extra_cents))

    def exceeded_budget(self, cents: int) -> str:
        """Describe the daily or monthly budget that has less than `cents` left, or return an empty string."""
        exceeded = ((span, budget, used) for span, budget, used in self._period_budgets if used + cents > budget)
        return next((f"{used} of {budget} cents were spent in the last {span}" for span, budget, used in exceeded), "")


def is_short_of_money(state: State, policy: Autoscaling, rented: Mapping[str, Rented], rentals: Rentals) -> bool:
    """Check whether the remaining daily or monthly budget is too small to run all machines for another hour."""
    costs = BudgetChecker(state, policy, rented, rentals)
    return bool(costs.exceeded_budget(costs.hour))


def is_over_budget(state: State, policy: Autoscaling, rented: Mapping[str, Rented], rentals: Rentals) -> bool:
    """Check whether the machines exceed the hourly budget, or will exceed the daily or monthly one within an hour."""
    costs = BudgetChecker(state, policy, rented, rentals)
    return costs.hour > policy.budget_cents or bool(costs.exceeded_budget(costs.hour))


def _failed_or_unaffordable(
    state: State, policy: Autoscaling, rented: Mapping[str, Rented], memory: ScalingMemory
) -> Iterator[tuple[str, str]]:
    """Yield (machine, reason) for machines whose node did not join in time or that the budgets no longer cover."""
    records = memory.rentals.machines
    failed = {name for name in rented if name in records and records[name].node == "failed"}
    for name in failed:
        yield name, f"no node joined from {name} within {(state.now_ms - rented[name].since_ms) // 60_000} min"
    costs = BudgetChecker(state, policy, rented, memory.rentals)
    remaining = [name for name, entry in rented.items() if not entry.ending and costs.of[name] and name not in failed]
    for name in sorted(remaining, key=lambda name: (len(state.index.live_jobs_of(name)), -costs.of[name], name)):
        budget_message = costs.exceeded_budget(sum(costs.of[entry] for entry in remaining))
        if budget_message and not _must_keep_machine(state, name, over_budget=True):
            remaining.remove(name)
            yield name, f"{budget_message}, and the remaining budget does not cover all machines for another hour"


def _hypothetical_idle_node(facts: PeerFacts) -> Peer:
    """Return a hypothetical idle node with the given resources."""
    return Peer("", 0, "", "follower", "", facts, PeerStatus.ALIVE, 0, 0)


def _can_run_demand(state: State, node: Peer, demand: WaitingDemand) -> bool:
    """Check whether a node could run an item of this demand if the node were idle."""
    return placement_obstacle(node, demand.work_type, demand.needs, (), state.limits) is None


def _choose_idle_machine(
    state: State,
    policy: Autoscaling,
    rented: Mapping[str, Rented],
    expected: Collection[str],
    nodes: Sequence[Peer],
    memory: ScalingMemory,
) -> dict[str, str]:
    """Return the longest-idle machine that may be terminated, as {name: reason}, or an empty dictionary."""
    if state.now_ms - memory.ended_at_ms < policy.down_pause_ms:
        return {}
    idle = []
    over_budget = is_over_budget(state, policy, rented, memory.rentals)
    for name, rental in rented.items():
        idle_ms = state.now_ms - memory.idle_since_ms.get(name, state.now_ms)
        peer = state.peers.get(name)
        missed = (state.now_ms - peer.heard_at_ms) // state.timing.heartbeat_ms if peer is not None else None
        if rental.ending or name in expected or idle_ms < policy.idle_ms:
            continue
        if missed is not None and missed < policy.failed_checks:
            continue
        remaining_nodes = sum(peer.status is PeerStatus.ALIVE and peer.peer != name for peer in nodes)
        # Terminating the machine of a dead node does not reduce the number of schedulable nodes.
        spare = remaining_nodes >= policy.min_nodes or all(peer.peer != name for peer in nodes)
        if spare and not _must_keep_machine(state, name, over_budget=over_budget and rental.cents > 0):
            node_status = (
                "its node was removed" if missed is None else f"missed {missed} heartbeat{'s' * (missed != 1)}"
            )
            idle.append((idle_ms, name, f"{name} has been idle for {idle_ms // 60_000} min and {node_status}"))
    if not idle:
        return {}
    _, name, reason = max(idle)
    return {name: reason}


def _must_keep_machine(state: State, name: str, *, over_budget: bool) -> bool:
    """Check whether a machine is a voter, or is unreachable and has the last copy of a file."""
    if any(voter.node == name for voter in state.voters.voters):
        return True
    return not is_node_alive(state, name) and bool(artifacts_blocking_termination(state, name, over_budget=over_budget))


def idle_start_times(
    state: State, previous: Mapping[str, int], rented: Mapping[str, Rented], rentals: Rentals
) -> dict[str, int]:
    """Return the time since which each rented machine has been idle, except for machines that have yet to join.

    A new leader has no previous values and derives them from the finish times of past jobs.
    """
    names = rented.keys() - machines_yet_to_join(rentals, state, rented)
    last_active_ms = {
        name: max(rented[name].since_ms, state.peers[name].joined_at_ms if name in state.peers else 0) for name in names
    }
    if names - previous.keys():
        for job in state.jobs.values():
            if job.peer in last_active_ms:
                last_active_ms[job.peer] = max(last_active_ms[job.peer], job.finished_at_ms)
    live = state.index.live_jobs_of
    return {name: state.now_ms if live(name) else previous.get(name, last_active_ms[name]) for name in names}


def artifacts_blocking_termination(state: State, node: str, *, over_budget: bool) -> list[Artifact]:
    """Return the artifacts that block a machine's termination because it has their last copy.

    If the budget is exceeded, game files block the termination only for one copying period.
    """
    artifacts = last_copies.last_copies_on_node(state, node) if node in state.peers else []
    if not over_budget:
        return artifacts
    expired_ms = state.now_ms - last_copies.COPY_MS
    rental = state.rentals.machines.get(node)
    # If the termination was just requested, its time is not recorded until after this pass.
    termination_ms = (rental.ending_ms or state.now_ms) if rental is not None else 0
    copying = is_node_alive(state, node)
    return [
        artifact
        for artifact in artifacts
        if artifact.kind != "games" or (copying and max(termination_ms, artifact.created_at_ms) > expired_ms)
    ]


def build_peer_facts(
    cpu_slots: int, ram_gb: float, gpus: int = 0, gpu_memory_gb: float = 0.0, labels: Sequence[str] = ()
) -> PeerFacts:
    """Return the resources that a node would report on a machine with this hardware."""
    return PeerFacts(
        cpu_slots=cpu_slots,
        ram_bytes=int(ram_gb * 2**30),
        disk_free_bytes=2**50,
        gpus=tuple(Gpu(uuid=f"gpu{n}", memory_bytes=int(gpu_memory_gb * 2**30)) for n in range(gpus)),
        labels=tuple(labels),
    )

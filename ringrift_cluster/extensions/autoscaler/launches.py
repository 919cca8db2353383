"""Chooses the machines to launch, and finds the queued pilots that are no longer needed."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence

from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.budget import BudgetChecker, compute_sustainable_hourly_cost
from ringrift_cluster.extensions.autoscaler.costs import count_launches_allowed_before_first_join
from ringrift_cluster.extensions.autoscaler.demand import SelfplayDemand, WaitingDemand, can_idle_node_run_work
from ringrift_cluster.extensions.autoscaler.machine_types import (
    is_type_suspended_for_program,
    may_launch_another_unproven_machine,
)
from ringrift_cluster.extensions.autoscaler.offers import MachineOffer, describe_shortfall_of_closest_offer
from ringrift_cluster.extensions.autoscaler.trials import RentedMachineAssessment
from statemachine.nodes.rentals import suspended_machine_types
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.settings import Autoscaling, Rentals, Rented
from statemachine.state import State
from statemachine.types import Needs


class NodeCapacityForecast:
    """The nodes that exist or are expected, compared with the work that needs nodes."""

    def __init__(
        self,
        state: State,
        policy: Autoscaling,
        demands: Sequence[WaitingDemand],
        nodes: Sequence[Peer],
        rented: Collection[str],
    ) -> None:
        self._state = state
        healthy_nodes = [replace(node, status=PeerStatus.ALIVE, disconnected=False, held_until_ms=0) for node in nodes]
        self._demands = demands
        self.items = sum(demand.items for demand in demands)
        self.node_count = len(nodes)
        self._pending_per_node = policy.pending_per_node
        self._wanted_nodes = -(-self.items // policy.pending_per_node)
        #: The demands that no node can run.
        self.unrunnable = [
            demand for demand in demands if not any(self._can_node_run(node, demand) for node in healthy_nodes)
        ]
        self.selfplay = SelfplayDemand(state, policy, healthy_nodes, rented)

    @property
    def missing_node_count(self) -> int:
        """The number of additional nodes that the pending items justify."""
        return self._wanted_nodes - self.node_count

    @property
    def unmet_demands(self) -> list[WaitingDemand]:
        """The demands that need another node, starting with those that no node can run."""
        demands = list(self.unrunnable)
        if self.missing_node_count > 0:
            demands += [demand for demand in self._demands if demand.items and demand not in self.unrunnable]
        return demands

    def has_backlog_for_machine_type(self, offer: MachineOffer) -> bool:
        """Check whether the items that a type can run justify another node, without counting any other items."""
        node = offer.build_hypothetical_idle_node()
        items = sum(demand.items for demand in self._demands if self._can_node_run(node, demand))
        return items > self.node_count * self._pending_per_node

    def add_expected_machine(self, offer: MachineOffer | None) -> None:
        """Count a machine that has yet to join. `offer` is None if the provider does not currently offer its type."""
        self.node_count += 1
        if offer is not None:
            node = offer.build_hypothetical_idle_node()
            self.unrunnable = [demand for demand in self.unrunnable if not self._can_node_run(node, demand)]
            self.selfplay.add_node(node)

    def has_work_for_machine_type(self, offer: MachineOffer | None) -> bool:
        """Check whether another machine of this type would get work. An unknown type is assumed to run anything."""
        if offer is None:
            return bool(self.unmet_demands or self.selfplay.jobs)
        node = offer.build_hypothetical_idle_node()
        if any(self._can_node_run(node, demand) for demand in self.unmet_demands):
            return True
        return any(self.selfplay.count_jobs_fitting_node(node, needs) for needs in self.selfplay.jobs)

    def _can_node_run(self, node: Peer, demand: WaitingDemand) -> bool:
        is_excluded = node.peer in demand.excluded_nodes
        return not is_excluded and can_idle_node_run_work(self._state, node, demand.work_type, demand.needs)


def add_starting_machines_to_capacity(
    capacity: NodeCapacityForecast, offers: Sequence[MachineOffer], starting: Mapping[str, Rented], rentals: Rentals
) -> list[str]:
    """Add the starting machines to `capacity`, and return the queued pilots for which there is no work.

    The oldest pilots are counted first, so that they keep their place in the queue.
    """
    offers_by_type = {offer.type: offer for offer in offers}
    queued_ms = {name: rental.queued_ms for name, rental in rentals.machines.items() if rental.is_queued}
    unneeded = []
    for name in sorted(starting, key=lambda name: (queued_ms.get(name, 0), name)):
        offer = offers_by_type.get(starting[name].type)
        if name in queued_ms and not capacity.has_work_for_machine_type(offer):
            unneeded.append(name)
        capacity.add_expected_machine(offer)
    return unneeded


def choose_machines_to_launch(
    state: State,
    policy: Autoscaling,
    offers: Sequence[MachineOffer],
    capacity: NodeCapacityForecast,
    rented: Mapping[str, Rented],
    starting: Mapping[str, Rented],
    rentals: Rentals,
    trials: Mapping[str, RentedMachineAssessment],
) -> tuple[tuple[MachineOffer, ...], str]:
    """Return the machines to launch now, and an explanation of what limits their number."""
    summary = (
        f"pending items: {capacity.items}, nodes: {capacity.node_count}, "
        f"scale-up threshold: {policy.pending_per_node} items per node"
    )
    chosen: list[MachineOffer] = []
    reasons = [summary]
    if capacity.unmet_demands or capacity.selfplay.jobs:
        obstacle = _describe_launch_obstacle(state, policy, offers, capacity, rented)
        if obstacle:
            reasons.append(obstacle)
        else:
            if capacity.missing_node_count <= 0 and capacity.unrunnable:
                reasons = [f"no node can run {capacity.unrunnable[0].work_type}"]
            planner = _LaunchPlanner(state, policy, offers, capacity, rented, starting, rentals, trials)
            planner.add_machines_for_pending_items()
            planner.add_machines_for_selfplay()
            chosen = planner.chosen
            reasons += planner.reasons
    # Several demands can reach the same limit.
    return tuple(chosen), "; ".join(dict.fromkeys([*reasons, *capacity.selfplay.limits]))


def _describe_launch_obstacle(
    state: State,
    policy: Autoscaling,
    offers: Sequence[MachineOffer],
    capacity: NodeCapacityForecast,
    rented: Mapping[str, Rented],
) -> str:
    """Return the reason why no machine of any type can be launched now, or an empty string."""
    if any(state.now_ms - rental.since_ms < policy.up_pause_ms for rental in rented.values()):
        return f"the last launch was less than {policy.up_pause_ms // 1000} s ago"
    if capacity.node_count >= policy.max_nodes:
        return f"the node limit is reached (max_nodes is {policy.max_nodes})"
    if not offers:
        return "no machine type is available"
    if policy.types and not any(offer.type in policy.types for offer in offers):
        return f"no machine type listed in `types` is available, only {', '.join(offer.type for offer in offers)}"
    return ""


class _LaunchPlanner:
    """Collects the machines of one launch step, within the budgets and the limits of each machine type."""

    def __init__(
        self,
        state: State,
        policy: Autoscaling,
        offers: Sequence[MachineOffer],
        capacity: NodeCapacityForecast,
        rented: Mapping[str, Rented],
        starting: Mapping[str, Rented],
        rentals: Rentals,
        trials: Mapping[str, RentedMachineAssessment],
    ) -> None:
        self._state, self._policy, self._capacity = state, policy, capacity
        self._max_machines = min(policy.up_at_once, policy.max_nodes - capacity.node_count)
        self._budget = BudgetChecker(state, policy, rented, rentals)
        self._suspended = suspended_machine_types(rentals)
        self._offers = [offer for offer in offers if not policy.types or offer.type in policy.types]
        self._records, self._trials = rentals.types, trials
        self._starting = Counter(rental.type for rental in starting.values())
        self._launches_left = {
            offer.type: count_launches_allowed_before_first_join(rentals, offer.type, starting.values())
            for offer in offers
        }
        self._existing = Counter(rental.type for rental in rented.values())
        # A pilot that was submitted after the last poll has no record yet.
        self._queued = Counter(
            rental.type
            for name, rental in starting.items()
            if name not in rentals.machines or rentals.machines[name].is_queued
        )
        self.chosen: list[MachineOffer] = []
        self.reasons: list[str] = []
        if self._suspended:
            types = ", ".join(self._suspended)
            self.reasons.append(f"launches of {types} are suspended because the last machines never joined")

    def add_machines_for_pending_items(self) -> None:
        """Add the cheapest machines that can run the pending items."""
        count = min(max(self._capacity.missing_node_count, 1), self._max_machines)
        for demand in self._capacity.unmet_demands:
            offers = self._list_suitable_offers([demand])
            if demand not in self._capacity.unrunnable:
                offers = [offer for offer in offers if self._would_relieve_backlog(offer)]
            machines_for_demand = max(-(-demand.items // self._policy.pending_per_node), 1)
            for _ in range(machines_for_demand):
                if len(self.chosen) == count:
                    return
                offer = next(self._iter_offers_within_type_limits(offers), None)
                if offer is None or not self._try_add_machine(offer, [demand]):
                    break

    def _would_relieve_backlog(self, offer: MachineOffer) -> bool:
        """Check that a type is not launched because of a backlog for which its machines have proved too small."""
        record = self._records.get(offer.type)
        has_proved_too_small = record is not None and any(report.was_too_small for report in record.reports)
        return not has_proved_too_small or self._capacity.has_backlog_for_machine_type(offer)

    def add_machines_for_selfplay(self) -> None:
        """Add the machines with the lowest price per self-play job, up to the rate that the budgets can sustain."""
        selfplay = self._capacity.selfplay
        # Kinds of self-play take turns, across steps too, so that the first kind does not use the whole budget.
        while selfplay.jobs and len(self.chosen) < self._max_machines:
            kinds = list(selfplay.jobs)
            first = self._capacity.node_count % len(kinds)
            rotated_kinds = kinds[first:] + kinds[:first]
            if not any(self._add_selfplay_machine(needs) for needs in rotated_kinds):
                return

    def _add_selfplay_machine(self, needs: Needs) -> bool:
        """Add one machine for self-play with these needs, and return whether that was possible."""
        rate, budget_name = compute_sustainable_hourly_cost(self._policy)
        demands = [demand for demand in self._capacity.selfplay.demands if demand.needs == needs]
        offers = self._list_suitable_offers(demands)
        jobs = {
            offer.type: self._capacity.selfplay.count_jobs_fitting_node(offer.build_hypothetical_idle_node(), needs)
            for offer in offers
        }
        offers = [offer for offer in offers if jobs[offer.type]]
        offers.sort(key=lambda offer: offer.cents / jobs[offer.type])
        for offer in self._iter_offers_within_type_limits(offers):
            if not offer.cents or self._budget.committed_hourly_cents + offer.cents <= rate:
                if not self._try_add_machine(offer, demands):
                    return False
                self.reasons.append("fill_budget is set and self-play can use more nodes")
                return True
            self.reasons.append(
                f"the budget is filled: {budget_name} sustains {rate} cents per hour, "
                f"of which {self._budget.committed_hourly_cents} are committed"
            )
        return False

    def _list_suitable_offers(self, demands: Sequence[WaitingDemand]) -> list[MachineOffer]:
        """Return the types that can run any of the demands, which differ only in their programs, cheapest first."""
        work_type, needs = demands[0].work_type, demands[0].needs
        offers = []
        has_suspended_type = bool(self._suspended)
        for offer in self._offers:
            if offer.type in self._suspended or not can_idle_node_run_work(
                self._state, offer.build_hypothetical_idle_node(), work_type, needs
            ):
                continue
            if self._filter_demands_allowed_on_offer(offer, demands):
                offers.append(offer)
            else:
                has_suspended_type = True
        if not offers and has_suspended_type:
            self.reasons.append(f"the provider has no other machine type that runs {work_type}")
        elif not offers:
            shortfall = describe_shortfall_of_closest_offer(self._offers, work_type, needs, self._state.limits)
            self.reasons.append(f"the provider has no machine type that runs {work_type} ({shortfall})")
        if any(not offer.facts.gpus for offer in offers):
            # Pilots are often free, so the price does not keep CPU work from occupying a shared cluster's GPUs.
            offers = [offer for offer in offers if not (offer.is_batch_queue_job and offer.facts.gpus)]
        return sorted(offers, key=lambda offer: (offer.cents, len(offer.facts.gpus), offer.type))

    def _filter_demands_allowed_on_offer(
        self, offer: MachineOffer, demands: Sequence[WaitingDemand]
    ) -> list[WaitingDemand]:
        """Return the demands for whose programs a type is still launched."""
        return [
            demand
            for demand in demands
            if not is_type_suspended_for_program(self._records.get(offer.type), demand.program)
        ]

    def _iter_offers_within_type_limits(self, offers: Sequence[MachineOffer]) -> Iterator[MachineOffer]:
        """Yield the types of which the provider allows another machine, and record why the others are skipped."""
        for offer in offers:
            if 0 < offer.max_running <= self._existing[offer.type]:
                self.reasons.append(f"{offer.type} is at its limit (max_running is {offer.max_running})")
            elif 0 < offer.max_queued <= self._queued[offer.type]:
                self.reasons.append(f"the queue of {offer.type} is full (max_queued is {offer.max_queued})")
            else:
                yield offer

    def _try_add_machine(self, offer: MachineOffer, demands: Sequence[WaitingDemand]) -> bool:
        """Add a machine unless its type is still untested or a budget is exhausted. Return whether it was added."""
        launches_left = self._launches_left[offer.type]
        if launches_left == 0:
            self.reasons.append(f"no more {offer.type} machines are launched until one has joined the cluster")
            return False
        record, starting = self._records.get(offer.type), self._starting[offer.type]
        if not any(
            may_launch_another_unproven_machine(self._state, offer.type, record, self._trials, starting, demand)
            for demand in self._filter_demands_allowed_on_offer(offer, demands)
        ):
            self.reasons.append(f"no more {offer.type} machines are launched until the latest ones have run a job")
            return False
        if offer.cents:
            limit = self._budget.describe_budget_blocking_launch(offer.cents)
            if limit:
                self.reasons.append(f"the budget does not cover {offer.type} at {offer.cents} cents per hour: {limit}")
                return False
        self.chosen.append(offer)
        self._capacity.add_expected_machine(offer)
        self._budget.committed_hourly_cents += offer.cents
        self._existing[offer.type] += 1
        self._queued[offer.type] += 1
        self._starting[offer.type] += 1
        if launches_left is not None:
            self._launches_left[offer.type] = launches_left - 1
        return True

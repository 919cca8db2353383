"""Decides which machines to launch for the pending work, and which rented machines to terminate.

A machine is terminated once it has been idle for `idle_ms` in real time, whether or not its node is reachable. A silent
machine is not idle while a user's job on it is awaited. Machines are terminated one at a time, never below `min_nodes`,
and never if they are voters. A machine with the last copy of a file is drained and terminated after the file has been
copied; if its node is unreachable, the machine is kept. These delays do not apply to machines whose node never joins,
to unfit machines (see `trials`), to machines that the budget no longer covers, or to queued pilots. A machine that was
launched under an earlier cluster ID is never terminated. `autoscaler.execution` executes the decision.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import islice

from msgspec import Struct

from ringrift_cluster.diagnostics.lost_time import is_fleet_waiting_for_files
from ringrift_cluster.diagnostics.machine_time import get_fleet_time
from ringrift_cluster.extensions.autoscaler.awaited_jobs import describe_awaited_jobs, has_job_worth_awaiting
from ringrift_cluster.extensions.autoscaler.budget import BudgetChecker
from ringrift_cluster.extensions.autoscaler.costs import RentalCosts, find_machines_yet_to_join, is_node_alive
from ringrift_cluster.extensions.autoscaler.demand import group_pending_items_into_demands
from ringrift_cluster.extensions.autoscaler.launches import (
    NodeCapacityForecast,
    add_starting_machines_to_capacity,
    choose_machines_to_launch,
)
from ringrift_cluster.extensions.autoscaler.machine_types import cap_offer_at_reported_resources
from ringrift_cluster.extensions.autoscaler.offers import MachineOffer
from ringrift_cluster.extensions.autoscaler.trials import RentedMachineAssessment
from statemachine.artifacts import last_copies
from statemachine.schema.artifacts import LOSS_CURVES, Artifact
from statemachine.schema.peers import SSH, Peer, PeerStatus
from statemachine.settings import Autoscaling, Rentals, Rented
from statemachine.state import State
from statemachine.work.excluded_nodes import list_exclusions

#: After a gap of the cluster clock, nodes get this time to reconnect and to receive the work that has waited for them.
RECOVERY_MS = 60_000


class InMemoryScalingState(Struct, frozen=True):
    """Scaling information that the leader keeps in memory, in addition to the cluster state."""

    #: Time since which each machine has been idle.
    idle_since_ms: Mapping[str, int]
    #: Time of the most recent termination, or the time at which this node became the leader.
    ended_at_ms: int
    rentals: Rentals = Rentals()
    #: Time since which there has been no work for each queued pilot.
    unneeded_since_ms: Mapping[str, int] = {}
    #: The pilots that the provider's latest listing shows as queued. Only these may be cancelled.
    listed_as_queued: Collection[str] = ()
    trials: Mapping[str, RentedMachineAssessment] = {}
    #: The name prefixes of machines that were launched under an earlier cluster ID.
    earlier_prefixes: tuple[str, ...] = ()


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
    #: Time since which there has been no work for each queued pilot.
    unneeded_since_ms: Mapping[str, int] = {}
    #: One-line summary of the decision and any provider errors. Set by `autoscaler.runner`.
    does: str = ""


def decide_scaling(
    state: State, policy: Autoscaling, offers: Sequence[MachineOffer], memory: InMemoryScalingState
) -> ScalingDecision:
    """Return the scaling decision for this state. The result is the same in dry-run mode.

    While autoscaling is disabled, the launches are only a recommendation.
    """
    rented = {name: machine.rented for name, machine in state.machines().items() if machine.rented is not None}
    offers = [cap_offer_at_reported_resources(offer, memory.rentals.types.get(offer.type)) for offer in offers]
    # An idle node that is excluded from a config must neither prevent its replacement nor stay for `min_nodes`.
    unusable = {row.node for row in list_exclusions(state) if not state.index.live_jobs_of(row.node)}
    nodes = [peer for peer in state.peers.values() if _does_node_count_as_capacity(peer) and peer.peer not in unusable]
    expected = find_machines_yet_to_join(memory.rentals, state, rented)
    own = {name: rental for name, rental in rented.items() if not name.startswith(memory.earlier_prefixes)}
    starting = {name: rental for name, rental in own.items() if name in expected and not rental.ending}
    capacity = NodeCapacityForecast(state, policy, group_pending_items_into_demands(state), nodes, rented)
    unneeded = add_starting_machines_to_capacity(capacity, offers, starting, memory.rentals)
    if state.cluster.paused:
        unneeded = [name for name in starting if name in memory.listed_as_queued]
    unneeded_since_ms = {name: memory.unneeded_since_ms.get(name, state.now_ms) for name in unneeded}
    to_terminate = {
        name: reason
        for name, reason in _find_failed_or_unaffordable_machines(state, policy, rented, memory)
        if name in own and not rented[name].ending
    }
    for name, since_ms in unneeded_since_ms.items():
        # Demand fluctuates with every training run, and a cancelled pilot loses its place in the queue.
        if name in memory.listed_as_queued and state.now_ms - since_ms >= policy.down_pause_ms:
            to_terminate.setdefault(name, f"{name} is still queued and is no longer needed")
    to_launch: tuple[MachineOffer, ...] = ()
    reason = "the cluster is paused"
    if not state.cluster.paused:
        to_launch, reason = choose_machines_to_launch(
            state, policy, offers, capacity, rented, starting, memory.rentals, memory.trials
        )
        if to_launch and is_fleet_waiting_for_files(get_fleet_time(state), len(nodes)):
            to_launch, reason = (), "most nodes wait for the transfer of files, and more machines would wait too"
    if not (to_launch and policy.enabled) and not to_terminate:
        to_terminate = _choose_idle_machine_to_terminate(state, policy, rented, expected, nodes, memory)
    to_terminate = {name: text + describe_awaited_jobs(state, name) for name, text in to_terminate.items()}
    reason = next(iter(to_terminate.values()), reason)
    return ScalingDecision(
        to_launch, to_terminate, len(nodes), len(starting), capacity.items, reason, unneeded_since_ms=unneeded_since_ms
    )


def _does_node_count_as_capacity(peer: Peer) -> bool:
    """Check whether a node counts as capacity.

    A node that is only briefly unreachable still counts; otherwise a network fault would launch machines.
    """
    facts = peer.facts
    available = peer.status is not PeerStatus.DEAD and not peer.draining and peer.role != SSH
    return available and bool(facts.cpu_slots or facts.gpus)


def _find_failed_or_unaffordable_machines(
    state: State, policy: Autoscaling, rented: Mapping[str, Rented], memory: InMemoryScalingState
) -> Iterator[tuple[str, str]]:
    """Yield (machine, reason) for machines that did not join in time, are unfit, or exceed the budgets."""
    records = memory.rentals.machines
    failed = {name for name in rented if name in records and records[name].node == "failed"}
    for name in failed:
        if records[name].blocked:
            yield name, f"the pilot {name} cannot start: {records[name].blocked}"
            continue
        waited_ms = state.now_ms - (records[name].started_ms or rented[name].since_ms)
        yield name, f"no node joined from {name} within {waited_ms // 60_000} min"
    for name, trial in memory.trials.items():
        if trial.verdict and not records[name].gone and not _must_keep_machine(state, name, over_budget=False):
            failed.add(name)
            yield name, f"the machine does not run the work that {trial.type} is offered for: {trial.verdict.reason}"
    queued = {name for name, rental in records.items() if rental.is_queued}
    checker = BudgetChecker(state, policy, rented, memory.rentals)
    prices = checker.machine_prices
    remaining = [name for name, terms in rented.items() if not terms.ending and prices[name] and name not in failed]

    def rank_for_termination(name: str) -> tuple[bool, int, int, str]:
        """Rank queued pilots first, then the machines with the fewest jobs, then the most expensive."""
        return name not in queued, len(state.index.live_jobs_of(name)), -prices[name], name

    for name in sorted(remaining, key=rank_for_termination):
        hourly_cents = sum(prices[other] for other in remaining)
        budget_message = checker.describe_exceeded_budget(hourly_cents)
        if budget_message and not _must_keep_machine(state, name, over_budget=True):
            remaining.remove(name)
            yield name, f"{budget_message}, and the remaining budget does not cover all machines for another hour"


def _choose_idle_machine_to_terminate(
    state: State,
    policy: Autoscaling,
    rented: Mapping[str, Rented],
    expected: Collection[str],
    nodes: Sequence[Peer],
    memory: InMemoryScalingState,
) -> dict[str, str]:
    """Return the longest-idle machine that may be terminated, as {name: reason}, or an empty dictionary."""
    is_recovering = state.clock.sum_gaps_ms(state.now_ms - RECOVERY_MS, state.now_ms + 1) > 0
    if is_recovering or state.now_ms - memory.ended_at_ms < policy.down_pause_ms:
        return {}
    idle = []
    over_budget = BudgetChecker(state, policy, rented, memory.rentals).is_over_budget()
    for name, rental in rented.items():
        idle_ms = state.clock.compute_age_ms(memory.idle_since_ms.get(name, state.now_ms))
        if rental.ending or name in expected or name.startswith(memory.earlier_prefixes) or idle_ms < policy.idle_ms:
            continue
        remaining_nodes = sum(node.status is PeerStatus.ALIVE and node.peer != name for node in nodes)
        # Terminating the machine of a dead node does not reduce the number of schedulable nodes.
        counts_as_capacity = any(node.peer == name for node in nodes)
        if counts_as_capacity and remaining_nodes < policy.min_nodes:
            continue
        if not _must_keep_machine(state, name, over_budget=over_budget and rental.cents > 0):
            idle.append((idle_ms, name, f"{name} has been idle for {idle_ms // 60_000} min"))
    if not idle:
        return {}
    _, name, reason = max(idle)
    return {name: reason}


def _must_keep_machine(state: State, name: str, *, over_budget: bool) -> bool:
    """Check whether a machine is a voter, or is unreachable and has the last copy of a file."""
    if any(voter.node == name for voter in state.voters.voters):
        return True
    return not is_node_alive(state, name) and bool(
        list_artifacts_blocking_termination(state, name, over_budget=over_budget)
    )


def compute_idle_start_times(
    state: State, previous: Mapping[str, int], rented: Mapping[str, Rented], rentals: Rentals
) -> dict[str, int]:
    """Return the time since which each rented machine has been idle, except for machines that have yet to join.

    A new leader has no previous values and derives them from the finish times of past jobs.
    """
    names = rented.keys() - find_machines_yet_to_join(rentals, state, rented)
    last_active_ms = {}
    for name in names:
        joined_at_ms = state.peers[name].joined_at_ms if name in state.peers else 0
        last_active_ms[name] = max(rented[name].since_ms, joined_at_ms)
    if names - previous.keys():
        for job in state.jobs.values():
            if job.peer in last_active_ms:
                last_active_ms[job.peer] = max(last_active_ms[job.peer], job.finished_at_ms)
    idle_since_ms = {}
    for name in names:
        if state.index.live_jobs_of(name) or has_job_worth_awaiting(state, name):
            idle_since_ms[name] = state.now_ms
        else:
            idle_since_ms[name] = max(previous.get(name, last_active_ms[name]), _find_last_job_end_ms(state, name))
    return idle_since_ms


def _find_last_job_end_ms(state: State, name: str) -> int:
    """Return when a rented machine's last job ended, which can have started and ended between two polls."""
    groups = state.index.useful_jobs.get(name, ()), state.index.wasted_jobs.get(name, ())
    return max((end_ms for jobs in groups for end_ms, _ in islice(reversed(jobs), 1)), default=0)


def list_artifacts_blocking_termination(
    state: State, node: str, *, over_budget: bool, rentals: Rentals | None = None
) -> list[Artifact]:
    """Return the artifacts that block a machine's termination because it has their last copy.

    If the budget is exceeded, games and loss curves block the termination only for one copying period. The leader
    passes its own `rentals`, so that this period also ends while the records cannot be saved.
    """
    artifacts = last_copies.last_copies_on_node(state, node) if node in state.peers else []
    if not over_budget:
        return artifacts
    expired_ms = state.now_ms - last_copies.COPY_MS
    rental = (rentals or state.rentals).machines.get(node)
    # If the termination was just requested, its time is not recorded until after this pass.
    termination_ms = (rental.ending_ms or state.now_ms) if rental is not None else 0
    is_alive = is_node_alive(state, node)
    blocking = []
    for artifact in artifacts:
        may_still_be_copied = is_alive and max(termination_ms, artifact.created_at_ms) > expired_ms
        if artifact.kind not in ("games", LOSS_CURVES) or may_still_be_copied:
            blocking.append(artifact)
    return blocking

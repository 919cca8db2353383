"""Computes one round of autoscaling from the state, the provider's instance list and the leader's memory."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler import budget, instances
from ringrift_cluster.extensions.autoscaler import costs as rentals
from ringrift_cluster.extensions.autoscaler import policy as scaling_policy
from ringrift_cluster.extensions.autoscaler.demand import SelfplayDemand, group_pending_items_into_demands
from ringrift_cluster.extensions.autoscaler.instances import (
    MissingMachineRecord,
    ProviderCall,
    ProviderInstance,
    RemoveFromInventoryStep,
    Step,
)
from ringrift_cluster.extensions.autoscaler.machine_types import update_machine_type_records
from ringrift_cluster.extensions.autoscaler.offers import MachineOffer
from ringrift_cluster.extensions.autoscaler.policy import InMemoryScalingState, ScalingDecision
from ringrift_cluster.extensions.autoscaler.trials import assess_machines
from statemachine.nodes.rentals import machine_name_prefix, machine_name_prefixes_before_restore, untracked_machines
from statemachine.schema.peers import PeerStatus
from statemachine.settings import Autoscaling, Machine, Rentals
from statemachine.state import State

#: A pilot's join token is named with this prefix and the pilot's name.
PILOT_TOKEN_PREFIX = "pilot-"  # noqa: S105 - a name, not a secret
#: The node of a machine that the provider no longer lists is retired once it has also been unreachable for this long.
VANISHED_AFTER_MS = 1_800_000


class LeaderScalingState(Struct, frozen=True):
    """The leader's in-memory autoscaling state. A new leader starts with an empty one, which only delays actions."""

    rentals: Rentals = Rentals()
    #: Absence records of the machines that the provider does not list. `missing` has the machines that may be gone, and
    #: `hidden` has those whose nodes are still up.
    missing: Mapping[str, MissingMachineRecord] = {}
    hidden: Mapping[str, MissingMachineRecord] = {}
    #: Time since which each machine has been idle.
    idle_since_ms: Mapping[str, int] = {}
    #: Time since which there has been no work for each queued pilot.
    unneeded_since_ms: Mapping[str, int] = {}


class ProviderStateSnapshot(Struct, frozen=True):
    """The provider's latest responses, and the status of this leader's calls to the provider."""

    cluster_id: str
    #: The machine types that are currently available, and the prices of all types.
    offers: Sequence[MachineOffer]
    prices: Mapping[str, int]
    #: The provider's machine list (None if there was no response), and the time at which it was requested.
    listed: Sequence[ProviderInstance] | None
    requested_at_ms: int
    #: This leader's most recent provider call for each machine.
    calls: Mapping[str, ProviderCall]
    #: Time of the most recent termination, or the time at which this node became the leader.
    ended_at_ms: int
    #: The machine types whose machines are pilots.
    pilot_types: Collection[str] = ()
    #: All machine types, including those that are temporarily unavailable.
    all_offers: Sequence[MachineOffer] = ()


class ScalingPlan(Struct, frozen=True):
    """The actions of one round. They are recorded in the cluster state before the provider is called."""

    decision: ScalingDecision
    leader_state: LeaderScalingState
    rented: Mapping[str, Machine]
    #: Inventory entries to restore for machines that were considered gone but have reappeared.
    reappeared: Mapping[str, Machine]
    steps: Mapping[str, Step]
    #: Warnings for the operator.
    warnings: tuple[str, ...]
    #: The tokens of machines that no longer exist: the join tokens of pilots, and the tokens of nodes.
    obsolete_tokens: tuple[str, ...]
    #: The dead nodes whose machines no longer exist.
    obsolete_nodes: tuple[str, ...]


def build_scaling_plan(
    state: State, policy: Autoscaling, leader_state: LeaderScalingState, view: ProviderStateSnapshot
) -> ScalingPlan:
    """Compute the actions of one round, and the leader's in-memory state for the next round."""
    machines = state.machines()
    rented = {name: machine for name, machine in machines.items() if machine.rented is not None}
    rental_terms = {name: machine.rented for name, machine in rented.items() if machine.rented is not None}
    present = instances.group_instances_by_machine_name(view.listed or (), rented)
    pilots = {name for name, rental in leader_state.rentals.machines.items() if rental.queued_ms}
    pilots |= {name for name, terms in rental_terms.items() if terms.type in view.pilot_types}
    queued = {name for name in pilots if instances.is_machine_queued_at_provider(present.get(name, ()))}
    earlier_prefixes = machine_name_prefixes_before_restore(state, view.cluster_id)
    prefixes = (machine_name_prefix(view.cluster_id), *earlier_prefixes)

    missing, hidden = leader_state.missing, leader_state.hidden
    gone = set()
    unlisted: set[str] = set()
    if view.listed is not None:
        unlisted = {*rented, *untracked_machines(leader_state.rentals, machines)} - present.keys()
        alive = {name for name in unlisted if rentals.is_node_alive(state, name)}
        lost = {
            name
            for name in unlisted - alive
            if not instances.may_machine_still_be_launching(
                rented.get(name), view.calls.get(name), view.requested_at_ms
            )
        }
        missing = instances.update_missing_machine_records(missing, lost, view.requested_at_ms)
        hidden = instances.update_missing_machine_records(hidden, alive, view.requested_at_ms)
        for name in lost:
            # Unlike a cloud, a batch scheduler lists every job from the moment at which it has accepted the job.
            is_accepted_pilot = name in pilots and name in rented and bool(rented[name].provider_id)
            late_ms = 0 if is_accepted_pilot else policy.late_ms
            if instances.is_machine_gone(missing[name], view.calls.get(name), late_ms):
                gone.add(name)

    checker = budget.BudgetChecker(state, policy, rental_terms, leader_state.rentals)
    steps = {}
    for name, machine in rented.items():
        listed_instances = present.get(name, ())
        step = instances.choose_next_machine_step(
            state,
            name,
            machine,
            listed_instances,
            view.calls.get(name),
            gone=name in gone,
            late_ms=policy.late_ms,
            hurry=checker.is_nearly_exhausted(),
            over_budget=checker.is_over_budget(),
            rentals=leader_state.rentals,
        )
        is_listed_by_name = any(instance.name == name for instance in listed_instances)
        if name.startswith(earlier_prefixes) and is_listed_by_name and not rental_terms[name].ending:
            step = instances.StopManagingMachineStep()
        if step is not None:
            steps[name] = step

    removed = {name for name in gone if name not in rented or isinstance(steps.get(name), RemoveFromInventoryStep)}
    copies = {name: len(duplicates) for name, duplicates in present.items()}
    blocked = {
        name: rentals.PilotBlock(
            present[name][0].reason or "no reason given",
            has_failed=all(instance.blocked == "failed" for instance in present[name]),
        )
        for name in queued
        if all(instance.blocked for instance in present[name])
    }
    declined = {name for name, call in view.calls.items() if call.created_nothing and name not in present}
    report = rentals.ProviderMachineListing(
        copies, removed, view.prices, view.pilot_types, queued, blocked, declined, unlisted
    )
    new_rentals = rentals.update_rentals(leader_state.rentals, state, policy, view.cluster_id, report)
    demands = [*group_pending_items_into_demands(state), *SelfplayDemand(state, policy, (), ()).demands]
    own_terms = {name: terms for name, terms in rental_terms.items() if not name.startswith(earlier_prefixes)}
    trials = assess_machines(state, policy, view.all_offers, demands, own_terms, leader_state.rentals, new_rentals)
    type_records = update_machine_type_records(state, new_rentals.types, view.all_offers, trials, demands)
    new_rentals = replace(new_rentals, types=type_records)
    idle_since_ms = scaling_policy.compute_idle_start_times(
        state, leader_state.idle_since_ms, rental_terms, new_rentals
    )
    memory = InMemoryScalingState(
        idle_since_ms, view.ended_at_ms, new_rentals, leader_state.unneeded_since_ms, queued, trials, earlier_prefixes
    )
    decision = scaling_policy.decide_scaling(state, policy, view.offers, memory)
    if state.now_ms and not state.cluster.clock_elapsed_ms:
        # The clock still shows the start of the time without a leader, which a new machine would be charged for.
        decision = replace(decision, rent=())
    vanished = set()
    warnings: tuple[str, ...] = ()
    if view.listed is not None:
        vanished = _find_vanished_nodes(state, prefixes, new_rentals, present)
        untracked = untracked_machines(new_rentals, machines)
        warnings = tuple(
            instances.iter_inventory_mismatch_warnings(
                state, rental_terms, present, untracked, hidden, policy.late_ms, new_rentals
            )
        )
    return ScalingPlan(
        decision=replace(decision, spent=rentals.compute_rental_costs(new_rentals, state.cost_clock)),
        leader_state=LeaderScalingState(new_rentals, missing, hidden, idle_since_ms, decision.unneeded_since_ms),
        rented=rented,
        reappeared=rentals.find_reappeared_machines(new_rentals, state, present),
        steps=steps,
        warnings=warnings,
        obsolete_tokens=(*_list_obsolete_pilot_tokens(state, prefixes), *_list_valid_node_tokens(state, vanished)),
        obsolete_nodes=tuple(sorted(vanished & state.peers.keys())),
    )


def _find_vanished_nodes(
    state: State, name_prefixes: tuple[str, ...], records: Rentals, listed_names: Collection[str]
) -> set[str]:
    """Return the nodes of rented machines that the provider has taken away, such as reclaimed spot instances.

    A node counts even if only its token remains, which would otherwise stay valid on a disk that others can rent.
    """
    existing = {*listed_names, *state.machines()}
    existing.update(name for name, rental in records.machines.items() if not rental.gone)
    existing.update(voter.node for voter in state.voters.voters)
    names = set(state.peers)
    names.update(token.peer for token in state.tokens.values() if token.bought_with and not token.ended)
    cutoff_ms = state.now_ms - VANISHED_AFTER_MS

    def has_vanished(name: str) -> bool:
        peer = state.peers.get(name)
        return peer is None or (peer.status is PeerStatus.DEAD and peer.heard_at_ms <= cutoff_ms)

    return {name for name in names - existing if name.startswith(name_prefixes) and has_vanished(name)}


def _list_valid_node_tokens(state: State, nodes: Collection[str]) -> list[str]:
    return sorted(name for name, token in state.tokens.items() if token.peer in nodes and not token.ended)


def _list_obsolete_pilot_tokens(state: State, name_prefixes: tuple[str, ...]) -> tuple[str, ...]:
    """Return the valid join tokens of pilots that are no longer in the inventory."""
    prefixes = tuple(PILOT_TOKEN_PREFIX + prefix for prefix in name_prefixes)
    machines = state.machines()
    return tuple(
        name
        for name, token in state.tokens.items()
        if name.startswith(prefixes) and not token.ended and name.removeprefix(PILOT_TOKEN_PREFIX) not in machines
    )

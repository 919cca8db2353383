"""Computes one round of autoscaling from the state, the provider's instance list and the leader's memory."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from ringrift_cluster.autoscaler import costs as rentals
from ringrift_cluster.autoscaler import instances
from ringrift_cluster.autoscaler import policy as scaling_policy
from ringrift_cluster.autoscaler.instances import AbsenceRecord, ProviderCall, ProviderInstance, RemoveMachine, Step
from ringrift_cluster.autoscaler.policy import MachineOffer, ScalingDecision, ScalingMemory
from statemachine.nodes.rentals import untracked_machines
from statemachine.settings import Autoscaling, Machine, Rentals
from statemachine.state import State


class LeaderScalingState(Struct, frozen=True):
    """The leader's in-memory autoscaling state. A new leader starts with an empty one, which only delays actions."""

    rentals: Rentals = Rentals()
    #: Absence records of the machines that the provider does not list. `missing` has the machines that may be gone, and
    #: `hidden` has those whose nodes are still up.
    missing: Mapping[str, AbsenceRecord] = {}
    hidden: Mapping[str, AbsenceRecord] = {}
    #: Time since which each machine has been idle.
    idle_since_ms: Mapping[str, int] = {}


class ProviderView(Struct, frozen=True):
    """The provider's latest responses, and the status of this leader's calls to the provider."""

    cluster_id: str
    #: The machine types that are currently available, and the prices of all types.
    offers: Sequence[MachineOffer]
    prices: Mapping[str, int]
    #: The provider's machine list (None if there was no response), and the time at which it was requested.
    listed: Sequence[ProviderInstance] | None
    asked_ms: int
    #: This leader's most recent provider call for each machine.
    calls: Mapping[str, ProviderCall]
    #: Time of the most recent termination, or the time at which this node became the leader.
    ended_at_ms: int


class ScalingPlan(Struct, frozen=True):
    """The actions of one round. They are recorded in the cluster state before the provider is called."""

    decision: ScalingDecision
    known: LeaderScalingState
    rented: Mapping[str, Machine]
    #: Inventory entries to restore for machines that were considered gone but have reappeared.
    returned: Mapping[str, Machine]
    steps: Mapping[str, Step]
    #: Warnings for the operator.
    oddities: tuple[str, ...]


def build_scaling_plan(state: State, policy: Autoscaling, known: LeaderScalingState, view: ProviderView) -> ScalingPlan:
    machines = state.machines()
    rented = {name: machine for name, machine in machines.items() if machine.rented is not None}
    rental_terms = {name: machine.rented for name, machine in rented.items() if machine.rented is not None}
    present = instances.group_by_name(view.listed or (), rented)
    missing, hidden, gone = known.missing, known.hidden, set[str]()
    if view.listed is not None:
        unlisted = {*rented, *untracked_machines(known.rentals, machines)} - present.keys()
        alive = {name for name in unlisted if rentals.is_node_alive(state, name)}
        lost = {
            name
            for name in unlisted - alive
            if not instances.may_be_launching(rented.get(name), view.calls.get(name), view.asked_ms)
        }
        missing = instances.record_absences(missing, lost, view.asked_ms)
        hidden = instances.record_absences(hidden, alive, view.asked_ms)
        gone = {name for name in lost if instances.is_machine_gone(missing[name], view.calls.get(name), policy.late_ms)}
    hurry = scaling_policy.is_short_of_money(state, policy, rental_terms, known.rentals)
    over_budget = scaling_policy.is_over_budget(state, policy, rental_terms, known.rentals)
    steps = {}
    for name, machine in rented.items():
        listed_instances, call = present.get(name, ()), view.calls.get(name)
        step = instances.next_machine_step(
            state,
            name,
            machine,
            listed_instances,
            call,
            gone=name in gone,
            late_ms=policy.late_ms,
            hurry=hurry,
            over_budget=over_budget,
        )
        if step is not None:
            steps[name] = step
    removed = {name for name in gone if name not in rented or isinstance(steps.get(name), RemoveMachine)}
    copies = {name: len(duplicates) for name, duplicates in present.items()}
    new_rentals = rentals.update_rentals(
        known.rentals, state, policy, view.cluster_id, rentals.ProviderReport(copies, removed, view.prices)
    )
    idle_since_ms = scaling_policy.idle_start_times(state, known.idle_since_ms, rental_terms, new_rentals)
    decision = scaling_policy.decide_scaling(
        state, policy, view.offers, ScalingMemory(idle_since_ms, view.ended_at_ms, new_rentals)
    )
    return ScalingPlan(
        decision=replace(decision, spent=rentals.rental_costs(new_rentals, state.now_ms)),
        known=LeaderScalingState(new_rentals, missing, hidden, idle_since_ms),
        rented=rented,
        returned=rentals.reappeared_machines(new_rentals, state, present),
        steps=steps,
        oddities=tuple(
            instances.inventory_mismatch_warnings(
                state,
                rental_terms,
                present,
                untracked_machines(new_rentals, machines),
                hidden,
                policy.late_ms,
                new_rentals,
            )
        )
        if view.listed is not None
        else (),
    )

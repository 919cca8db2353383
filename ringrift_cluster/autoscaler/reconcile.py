"""Computes one round of autoscaling from the state, the provider's instance list and the leader's memory."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from ringrift_cluster.autoscaler import costs as rentals
from ringrift_cluster.autoscaler import instances
from ringrift_cluster.autoscaler import policy as scaling_policy
from ringrift_cluster.autoscaler.instances import Gone, Missing, Present, ProviderCall, Step
from ringrift_cluster.autoscaler.policy import Offer, ScalingDecision, ScalingMemory
from statemachine.nodes.rentals import unknown
from statemachine.settings import Autoscaling, Machine, Rentals
from statemachine.state import State


class Known(Struct, frozen=True):
    """What the leader knows beside the rows. A new one begins with nothing, which only delays what is done."""

    rentals: Rentals = Rentals()
    #: machines that may be gone to the lists that lacked them, and the same of those whose nodes are up
    missing: Mapping[str, Missing] = {}
    hidden: Mapping[str, Missing] = {}
    #: machine to the time since which it has no job
    idle_since_ms: Mapping[str, int] = {}


class ProviderView(Struct, frozen=True):
    """What the leader knows of the provider, and of its own calls to it."""

    cluster_id: str
    #: what can be rented now, and what all types cost
    offers: Sequence[Offer]
    prices: Mapping[str, int]
    #: what the provider lists, and when it was asked; None: it did not answer
    listed: Sequence[Present] | None
    asked_ms: int
    #: machine to this leader's last call for it
    calls: Mapping[str, ProviderCall]
    #: when a machine was given back last, or this node began to lead
    ended_at_ms: int


class ScalingPlan(Struct, frozen=True):
    """What is done, first in the log and then at the provider."""

    decision: ScalingDecision
    known: Known
    rented: Mapping[str, Machine]
    #: rows of machines that had been gone and are there again
    returned: Mapping[str, Machine]
    steps: Mapping[str, Step]
    #: what an operator should know, in sentences
    oddities: tuple[str, ...]


def plan(state: State, policy: Autoscaling, known: Known, view: ProviderView) -> ScalingPlan:
    machines = state.machines()
    rented = {name: machine for name, machine in machines.items() if machine.rented is not None}
    terms = {name: machine.rented for name, machine in rented.items() if machine.rented is not None}
    present = instances.found_by_name(view.listed or (), rented)
    missing, hidden, gone = known.missing, known.hidden, set[str]()
    if view.listed is not None:
        lacked = {*rented, *unknown(known.rentals, machines)} - present.keys()
        heard = {name for name in lacked if rentals.is_heard(state, name)}
        lost = {
            name
            for name in lacked - heard
            if not instances.may_be_in_the_making(rented.get(name), view.calls.get(name), view.asked_ms)
        }
        missing = instances.missing_since(missing, lost, view.asked_ms)
        hidden = instances.missing_since(hidden, heard, view.asked_ms)
        gone = {name for name in lost if instances.is_gone(missing[name], view.calls.get(name), policy.late_ms)}
    hurry = scaling_policy.is_short_of_money(state, policy, terms, known.rentals)
    over_budget = scaling_policy.is_over_budget(state, policy, terms, known.rentals)
    steps = {}
    for name, machine in rented.items():
        there, call = present.get(name, ()), view.calls.get(name)
        step = instances.next_step(
            state,
            name,
            machine,
            there,
            call,
            gone=name in gone,
            late_ms=policy.late_ms,
            hurry=hurry,
            over_budget=over_budget,
        )
        if step is not None:
            steps[name] = step
    left = {name for name in gone if name not in rented or isinstance(steps.get(name), Gone)}
    copies = {name: len(same) for name, same in present.items()}
    kept = rentals.updated(
        known.rentals, state, policy, view.cluster_id, rentals.ProviderReport(copies, left, view.prices)
    )
    idle_since_ms = scaling_policy.idle_since(state, known.idle_since_ms, terms, kept)
    decision = scaling_policy.decide(state, policy, view.offers, ScalingMemory(idle_since_ms, view.ended_at_ms, kept))
    return ScalingPlan(
        decision=replace(decision, spent=rentals.spent(kept, state.now_ms)),
        known=Known(kept, missing, hidden, idle_since_ms),
        rented=rented,
        returned=rentals.returned(kept, state, present),
        steps=steps,
        oddities=tuple(instances.oddities(state, terms, present, unknown(kept, machines), hidden, policy.late_ms, kept))
        if view.listed is not None
        else (),
    )

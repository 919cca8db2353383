"""What machine time costs.

A machine's price an hour is what its provider says, else its setting machine/NAME. Its GPUs carry the whole price, each
the same part; on a machine without GPUs its CPU slots do. So the jobs of a machine never cost more than the machine,
and one that uses no GPU beside others that do costs nothing.
"""

from __future__ import annotations

from collections.abc import Iterable

from statemachine.accounting import usage
from statemachine.schema.jobs import Actual, Job
from statemachine.schema.models import Cost
from statemachine.state import State

#: a sum stays an integer of the wire format, whatever prices people set
MOST = 2**62


def price_of(state: State, peer: str) -> int | None:
    """What an hour of a machine costs, in cents; None when nobody has said it."""
    rental, machine = state.rentals.machines.get(peer), state.machines().get(peer)
    if rental is not None:
        return rental.cents
    if machine is None:
        return None
    return machine.rented.cents if machine.rented is not None else machine.cents


def of_job(state: State, job: Job, since_ms: int = 0) -> Cost:
    """The machine time of a job since a moment, until now while it runs, and its cost.

    A lost job counts nothing, as in `usage`.
    """
    if job.actual is Actual.LOST:
        return Cost()
    ran_ms = (job.finished_at_ms or state.now_ms) - max(job.granted_at_ms, since_ms)
    machine_ms = usage.cost_ms(job, job.granted_at_ms + max(ran_ms, 0))
    cents, peer = price_of(state, job.peer), state.peers.get(job.peer)
    if cents is None or peer is None:
        return Cost(machine_ms, unpriced_ms=machine_ms)
    if gpus := len(peer.facts.gpus):
        return Cost(machine_ms, cents * machine_ms // gpus if job.gpus else 0)
    slots = max(peer.facts.cpu_slots, 1)
    return Cost(machine_ms, cents * machine_ms * min(job.needs.cpu_slots, slots) // slots)


def total(costs: Iterable[Cost]) -> Cost:
    machine_ms = cent_ms = unpriced_ms = 0
    for one in costs:
        machine_ms += one.machine_ms
        cent_ms += one.cent_ms
        unpriced_ms += one.unpriced_ms
    return Cost(min(machine_ms, MOST), min(cent_ms, MOST), min(unpriced_ms, MOST))

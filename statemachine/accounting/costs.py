"""The cost of machine time.

A machine's hourly price comes from its provider or, if it is not rented, from the setting machine/NAME. The price is
divided equally among the machine's GPUs, or among its CPU slots if it has no GPUs. The jobs on a machine therefore
never cost more than the machine itself, and a CPU-only job on a GPU machine costs nothing.
"""

from __future__ import annotations

from collections.abc import Iterable

from statemachine.accounting import usage
from statemachine.schema.jobs import Actual, Job
from statemachine.schema.models import Cost
from statemachine.state import State

#: Upper bound that keeps a sum within the wire format's integer range, whatever prices are configured.
MAX_TOTAL = 2**62


def hourly_price(state: State, peer: str) -> int | None:
    """Return a machine's hourly price in cents, or None if the price is unknown."""
    rental, machine = state.rentals.machines.get(peer), state.machines().get(peer)
    if rental is not None:
        return rental.cents
    if machine is None:
        return None
    return machine.rented.cents if machine.rented is not None else machine.cents


def job_cost(state: State, job: Job, since_ms: int = 0) -> Cost:
    """Return the machine time and cost of a job from `since_ms` until the job finished, or until now if it is running.

    As in `usage`, lost jobs are not counted.
    """
    if job.actual is Actual.LOST:
        return Cost()
    ran_ms = (job.finished_at_ms or state.now_ms) - max(job.granted_at_ms, since_ms)
    machine_ms = usage.job_machine_ms(job, job.granted_at_ms + max(ran_ms, 0))
    cents, peer = hourly_price(state, job.peer), state.peers.get(job.peer)
    if cents is None or peer is None:
        return Cost(machine_ms, unpriced_ms=machine_ms)
    if gpus := len(peer.facts.gpus):
        return Cost(machine_ms, cents * machine_ms // gpus if job.gpus else 0)
    slots = max(peer.facts.cpu_slots, 1)
    return Cost(machine_ms, cents * machine_ms * min(job.needs.cpu_slots, slots) // slots)


def sum_costs(costs: Iterable[Cost]) -> Cost:
    machine_ms = cent_ms = unpriced_ms = 0
    for cost in costs:
        machine_ms += cost.machine_ms
        cent_ms += cost.cent_ms
        unpriced_ms += cost.unpriced_ms
    return Cost(min(machine_ms, MAX_TOTAL), min(cent_ms, MAX_TOTAL), min(unpriced_ms, MAX_TOTAL))

"""Alerts about rented machines that are not in the inventory, do not terminate, or never join the cluster."""

from __future__ import annotations

from collections.abc import Iterator

from statemachine.artifacts import last_copies
from statemachine.nodes.rentals import suspended_machine_types, untracked_machines
from statemachine.query_results import Alarm
from statemachine.state import State

#: Time after which a terminating machine without jobs should be gone. An alert is raised if it still exists.
TERMINATION_TIMEOUT_MS = 3_600_000


def rented_machine_alarms(state: State) -> Iterator[Alarm]:
    machines = state.machines() if state.rentals.machines else {}
    if names := untracked_machines(state.rentals, machines):
        subject = "machine is" if len(names) == 1 else "machines are"
        text = f"{len(names)} rented {subject} billed but not in the inventory; {names[0]} will not be terminated"
        advice = f"; if no other cluster uses it, terminate it with `ringrift-node fleet terminate {names[0]}`"
        yield Alarm.of("unknown_machines", len(names), text, advice)
    overdue = [
        (state.now_ms - rental.ending_ms, name)
        for name, rental in state.rentals.machines.items()
        if rental.ending_ms and not rental.gone and name in machines and not state.index.live_jobs_of(name)
    ]
    # A machine that is kept for its files raises `last_copies` instead, and must not be terminated at the provider.
    overdue = [
        (waited_ms, name)
        for waited_ms, name in overdue
        if waited_ms >= TERMINATION_TIMEOUT_MS and not last_copies.last_copies_on_node(state, name)
    ]
    if overdue:
        waited_ms, name = max(overdue)
        subject = "machine still exists" if len(overdue) == 1 else "machines still exist"
        text = (
            f"{len(overdue)} {subject} after termination was requested; {name} has been terminating for "
            f"{waited_ms // 60_000} min: run `ringrift-node fleet scaling` on the leader to see why"
        )
        advice = "; terminate such machines at the provider"
        yield Alarm.of("machines_not_ended", len(overdue), text, advice, waited_ms=waited_ms)
    if machine_types := suspended_machine_types(state.rentals):
        text = (
            f"the last machines of type {', '.join(machine_types)} never joined the cluster, so no more are rented: "
            "check the startup output of such a machine (it needs Python 3.11 and must be able to reach the voters), "
            f"then run `ringrift-node fleet scaling --retry {machine_types[0]}`"
        )
        yield Alarm.of("machines_without_node", len(machine_types), text)

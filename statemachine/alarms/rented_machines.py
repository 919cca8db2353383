"""Rented machines that nobody knows, do not end, or get no node."""

from __future__ import annotations

from collections.abc import Iterator

from statemachine.artifacts import last_copies
from statemachine.nodes.rentals import left_alone, unknown
from statemachine.query_results import Alarm
from statemachine.state import State

#: a machine that was given back and has no job is gone after this time, or something is wrong
END_MS = 3_600_000


def alarms(state: State) -> Iterator[Alarm]:
    machines = state.machines() if state.rentals.machines else {}
    if names := unknown(state.rentals, machines):
        text = f"{len(names)} rented machines are not in the log and cost money, first {names[0]}: nobody ends them"
        advice = f"; `ringrift-node fleet give-back {names[0]}` does, if no other cluster uses it"
        yield Alarm.of("unknown_machines", len(names), text, advice)
    late = [
        (state.now_ms - one.ending_ms, name)
        for name, one in state.rentals.machines.items()
        if one.ending_ms and not one.gone and name in machines and not state.index.live_jobs_of(name)
    ]
    # A machine that is kept for its files has the alert `last_copies`, and must not be ended at the provider.
    late = [(ms, name) for ms, name in late if ms >= END_MS and not last_copies.on_node(state, name)]
    if late:
        ms, name = max(late)
        text = (
            f"{len(late)} machines are still there although they were given back, first {name} for {ms // 60_000} min: "
            "`ringrift-node fleet scaling` on the leader says why"
        )
        yield Alarm.of("machines_not_ended", len(late), text, "; end them at the provider", waited_ms=ms)
    if kinds := left_alone(state.rentals):
        text = (
            f"no node joined from the last machines of {', '.join(kinds)}, so no more are rented: look at what such a "
            "machine prints when it starts (does it have Python 3.11, does it reach the voters), then run "
            f"`ringrift-node fleet scaling --retry {kinds[0]}`"
        )
        yield Alarm.of("machines_without_node", len(kinds), text)

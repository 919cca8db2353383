"""The alert about sweeps that wait for room for their results."""

from __future__ import annotations

from collections.abc import Iterator

from executors.text.plurals import format_count
from ringrift_cluster.diagnostics.full_store import find_full_store_obstacle
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.schema.work import WorkStatus
from statemachine.state import State

STORE_FULL = AlertKind("store_full", "Lines of a sweep wait, because the storage nodes have no room for more results.")


def find_sweeps_held_back(state: State) -> Iterator[AlertCondition]:
    sweeps = sorted(work_type for work_type in state.index.classes if work_type in state.index.line_ends)
    obstacle = find_full_store_obstacle(state) if sweeps else None
    if obstacle is None:
        return
    for sweep in sweeps:
        if pending_count := state.index.count_open_items(sweep, "", WorkStatus.PENDING):
            waiting = format_count(
                pending_count, f"line of the sweep {sweep} waits", f"lines of the sweep {sweep} wait"
            )
            cause = f"{waiting}, because {obstacle.cause}"
            yield AlertCondition(STORE_FULL.name, cause, obstacle.remedy, subject=sweep, work_type=sweep)

"""Lists the sweeps and their failed lines."""

from __future__ import annotations

from ringrift_cluster.operations.work.sweeps import require_work_type
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.sweep_views import SweepList, SweepRow
from statemachine.errors import Code
from statemachine.schema.work import OPEN_WORK
from statemachine.state import State


def list_sweeps(state: State, query: View) -> SweepList:
    """List the sweeps and their progress, including the sweeps that have ended."""
    rows = [_build_sweep_row(state, name) for name in state.index.line_ends]
    return SweepList(sorted(rows, key=lambda row: (bool(row.finished_at_ms), -row.finished_at_ms, row.work_type)))


def _build_sweep_row(state: State, name: str) -> SweepRow:
    by_status = require_work_type(state, name)
    last_end_ms, _ = next(reversed(state.index.line_ends[name]))
    return SweepRow(name, by_status, last_end_ms if OPEN_WORK.isdisjoint(by_status) else 0)


def list_failed_lines(state: State, sweep: str) -> list[str]:
    """Return the IDs of a sweep's failed lines. Raises Problem if there is no such sweep."""
    if sweep not in state.index.line_ends:
        raise Problem(Code.NOT_FOUND, f"no sweep {sweep!r} is known; `GET /sweeps` lists the sweeps")
    return [name for _, name in state.index.failed.get((sweep, ""), ()) if state.work[name].line]


def list_work_types(state: State) -> list[str]:
    """Return the types of all retained work items."""
    return sorted({work_type for work_type, _ in state.index.work_by_type_and_status})

"""Explains why a full store holds back the lines of sweeps, and which results take the space."""

from __future__ import annotations

from executors.text.units import format_readable_size
from statemachine.artifacts.result_space import list_nodes_that_hold_back_lines
from statemachine.conditions import Condition
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.state import State

STORE_FULL = "store_full"
MAX_NAMED_NODES = 3


def find_full_store_obstacle(state: State) -> Condition | None:
    """Return the reason why no line can start, if the storage nodes have no room for further results."""
    nodes = [peer.peer for peer in list_nodes_that_hold_back_lines(state)]
    if not nodes:
        return None
    stored_bytes = state.index.stored_bytes_by_kind[SWEEP_RESULTS]
    names = ", ".join(nodes[:MAX_NAMED_NODES]) + (" and others" if len(nodes) > MAX_NAMED_NODES else "")
    cause = f"the store on {names} has no room for further results, which take {format_readable_size(stored_bytes)}"
    return Condition(STORE_FULL, cause, f"add disk space or a storage node, or {_advise_on_deletion(state)}")


def _advise_on_deletion(state: State) -> str:
    index = state.index
    sizes = {name: size for name, size in sorted(index.archive_bytes_by_type.items()) if name in index.line_ends}
    # `run` commands and the sweeps of earlier releases have archives too.
    if 2 * sum(sizes.values()) < index.stored_bytes_by_kind[SWEEP_RESULTS]:
        return f"find results with `ringrift-node artifacts list --kind {SWEEP_RESULTS}`, and use `artifacts remove`"
    sweep = max(sizes, key=sizes.__getitem__)
    return (
        f"download the largest sweep, {sweep} ({format_readable_size(sizes[sweep])}), with `work get`, and delete it "
        f"with `ringrift-node work delete --type {sweep}`"
    )

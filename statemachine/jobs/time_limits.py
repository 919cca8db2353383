"""Keeps an item off the nodes whose time limit would stop it again before it finishes or saves a checkpoint.

A node's time limit is the end of its allocation, or the start of its owner's hours. The item does not fail, because a
node with more time may come: it waits for a node that has clearly more time left than its longest stopped run had.
"""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer, TimeLimit
from statemachine.schema.work import TimeLimitStops, Work
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.work.project_versions import identify_program

#: An item waits for a node with more time after this many runs without progress have reached a node's time limit.
MAX_STOPS = 2
#: The time that a node must have left, relative to the longest stopped run. Equal allocations differ by seconds.
REQUIRED_TIME_PERCENT = 110
#: A run had a node's whole time if this percentage of it covers that time. It exceeds `REQUIRED_TIME_PERCENT`, so that
#: any other item still fits a new node of the same kind.
WHOLE_TIME_PERCENT = 120
#: The cluster's estimate of a time limit is late by the delay of a heartbeat.
TOLERANCE_MS = 2_000


def record_remaining_time(txn: Txn, node: Peer, remaining_ms: int) -> None:
    """Store a node's time limit on the cluster clock. Every heartbeat repeats it, because that clock can stop."""
    previous = node.time_limit or TimeLimit(txn.now_ms, 0)
    if not remaining_ms:
        time_limit = replace(previous, ends_at_ms=min(previous.ends_at_ms, txn.now_ms))
    else:
        is_same_period = txn.now_ms < previous.ends_at_ms
        length_ms = max(remaining_ms, previous.length_ms if is_same_period else 0)
        time_limit = TimeLimit(txn.now_ms + remaining_ms, length_ms)
    txn.peers.change(node.peer, time_limit=time_limit)


def record_interruption(txn: Txn, job: Job) -> str:
    """Count a run without progress if its node's time limit has stopped it. Return the item's new reason, or ""."""
    node = txn.peers.get(job.peer)
    if node is None or not node.time_limit or job.claim:
        return ""
    ends_at_ms, length_ms = node.time_limit.ends_at_ms, node.time_limit.length_ms
    has_lasted_until_limit = node.heard_at_ms + 2 * txn.state.timing.heartbeat_ms >= ends_at_ms
    if not has_lasted_until_limit or not job.granted_at_ms < ends_at_ms <= txn.now_ms + TOLERANCE_MS:
        return ""
    work = txn.work.require(job.work)
    run_ms = ends_at_ms - job.granted_at_ms
    stops = TimeLimitStops(identify_program(txn.state, work.spec), 1, run_ms, job.peer, length_ms)
    if work.time_limit_stops and work.time_limit_stops.program == stops.program:
        longest = work.time_limit_stops if work.time_limit_stops.run_ms > run_ms else stops
        stops = replace(longest, count=work.time_limit_stops.count + 1)
    work = txn.work.change(work.work, time_limit_stops=stops)
    if has_outlasted_node(txn.state, work):
        return f"the item cannot finish within its node's time limit: {describe_stops(txn.state, work)}"
    return describe_stops(txn.state, work) or (
        f"{job.peer} reached its time limit after {_format_duration(run_ms)}, before the job finished or saved a "
        "new checkpoint"
    )


def clear_stops(txn: Txn, name: str) -> None:
    work = txn.work.require(name)
    if work.time_limit_stops:
        txn.work.put(name, replace(work, time_limit_stops=UNSET))


def find_binding_stops(state: State, item: Work) -> TimeLimitStops | None:
    """Return the stops that make an item wait for a node with more time. A change of its program ends the wait."""
    stops = item.time_limit_stops
    return stops if stops and stops.count >= MAX_STOPS and stops.program == identify_program(state, item.spec) else None


def has_outlasted_node(state: State, item: Work) -> bool:
    """Return whether an item needs more time than a new node of the kind that stopped it would have."""
    stops = find_binding_stops(state, item)
    return stops is not None and stops.run_ms * WHOLE_TIME_PERCENT >= stops.node_time_ms * 100


def find_nodes_short_of_time(state: State, item: Work) -> dict[str, str]:
    """Return the nodes that have too little time left for an item, each with the reason."""
    stops = find_binding_stops(state, item)
    if stops is None:
        return {}
    required_ms = _compute_required_time_ms(stops)
    return {
        name: f"its time limit is less than {_format_duration(required_ms)} away, and the item needs more time"
        for name, node in state.peers.items()
        if node.time_limit and node.time_limit.ends_at_ms - state.now_ms < required_ms
    }


def describe_stops(state: State, item: Work) -> str:
    """Explain why an item waits for a node with more time. Return "" if it does not."""
    stops = find_binding_stops(state, item)
    if stops is None:
        return ""
    return (
        f"{stops.count} runs reached their node's time limit without a new checkpoint, the longest after "
        f"{_format_duration(stops.run_ms)} on {stops.node}, so the item waits for a node with at least "
        f"{_format_duration(_compute_required_time_ms(stops))} left"
    )


def _compute_required_time_ms(stops: TimeLimitStops) -> int:
    return stops.run_ms * REQUIRED_TIME_PERCENT // 100


def _format_duration(duration_ms: int) -> str:
    return f"{duration_ms // 1000} s" if duration_ms < 300_000 else f"{duration_ms // 60_000} min"

"""Reads the cluster state at the consistency that a request specifies."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.operations.cluster.status import explain_replay
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.problems import Problem
from statemachine.replica import Consistency
from statemachine.state import State

#: Maximum time that one query of `read_state_per_key` spends on the state machine's thread.
SLICE_S = 0.01
#: The view that includes every write that was acknowledged before the read.
LATEST = View(consistency=Consistency.LINEARIZABLE)


def admit_local_read(call: RequestContext) -> None:
    """Raise Problem if a read could return an older state than an earlier one. Mark a response that may be old."""
    status = call.services.replica.status()
    call.may_be_stale |= status.may_be_stale
    if status.replaying:
        raise Problem("not_ready", f"{explain_replay(status)}; retry shortly, or use another node")


async def read_state[T](call: RequestContext, query: Callable[[State], T], view: View = View()) -> T:
    """Run a short, pure query on the cluster state at the consistency that `view` specifies.

    The query may run on the thread that applies Raft log entries. A Problem that it raises propagates to the caller.
    """
    services = call.services
    if view.consistency is not Consistency.LINEARIZABLE:
        admit_local_read(call)
    will_block = view.wait > 0 and view.index > services.replica.status().applied
    if will_block and services.load.waits >= services.limits.waits:
        raise Problem(
            "too_many_waits",
            f"too many blocking reads on this node ({services.load.waits}); retry later or use another node",
        )
    services.load.waits += will_block
    try:
        read = await services.replica.read(query, consistency=view.consistency, at_least=view.index, wait_s=view.wait)
    finally:
        services.load.waits -= will_block
    call.index = read.index
    return read.value


async def read_state_per_key[K, T](
    call: RequestContext, list_keys: Callable[[State], Sequence[K]], query: Callable[[State, K], T], view: View = View()
) -> list[T]:
    """Run `query` for each key that `list_keys` returns, splitting the work into several reads if it is slow.

    The result for each key comes from a single state. Every result is at least as recent as `view` requires.
    """
    monotonic_s = call.services.monotonic_s
    results: list[T] = []

    def list_keys_and_start_queries(state: State) -> Sequence[K]:
        all_keys = list_keys(state)
        query_remaining_keys(state, all_keys)
        return all_keys

    def query_remaining_keys(state: State, all_keys: Sequence[K]) -> None:
        deadline_s = monotonic_s() + SLICE_S
        for key in islice(all_keys, len(results), None):
            results.append(query(state, key))
            if monotonic_s() >= deadline_s:
                return

    keys = await read_state(call, list_keys_and_start_queries, view)
    index = call.index
    while len(results) < len(keys):
        await read_state(call, partial(query_remaining_keys, all_keys=keys))
    call.index = index
    return results


def split_into_chunks[K](keys: Sequence[K], size: int) -> list[Sequence[K]]:
    """Group keys for `read_state_per_key`, if a query for each single key would be too slow."""
    return [keys[first : first + size] for first in range(0, len(keys), size)]

"""Records the items of a sweep that fail in a row on one node, and queues such items again for another node.

A line has one attempt, and each line is another command. Its failure therefore blames its node only if the same line
then succeeds on another node. `ringrift_cluster.scheduler.failing_sweeps` decides which items are repeated. A user's
items of a template are treated like lines if they have one attempt; `program_failures` covers all other items.
"""

from __future__ import annotations

from contextlib import suppress

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.commands.failure_series import RepeatElsewhere
from statemachine.commands.work import AddWork, RetryWork
from statemachine.errors import Code, Refused
from statemachine.feature_levels import FAILURE_SERIES
from statemachine.schema.peers import FailureSeries, Peer
from statemachine.schema.work import Work, WorkStatus
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.work.manual_retries import retry_work_item

#: Maximum number of series that a node records. The series that has changed least recently is dropped.
MAX_SERIES = 16
#: After this many of its items have succeeded on other nodes, a series keeps its work type off its node.
CONCLUSIVE_SUCCESSES = 3


def find_series(node: Peer | None, spec: AddWork) -> FailureSeries | None:
    for series in (node and node.failure_series) or ():
        if (series.work_type, series.config) == (spec.work_type, spec.config):
            return series
    return None


def record_failure(txn: Txn, item: Work) -> None:
    """Record an item that has just failed permanently."""
    node = txn.peers.get(item.suspected_node)
    if node is None or not txn.cluster.supports(FAILURE_SERIES):
        return
    spec, now = item.spec, txn.now_ms
    series = find_series(node, spec) or FailureSeries(spec.work_type, spec.config, now, now, item.work)
    _store_series(txn, node, spec, replace(series, count=series.count + 1, at_ms=now, work=item.work))


def record_success(txn: Txn, item: Work, peer: str) -> None:
    """End the series of the node that has completed an item, and confirm those in which the item has failed."""
    node = txn.peers.get(peer)
    if node is not None and node.failure_series and find_series(node, item.spec):
        _store_series(txn, node, item.spec, None)
    if not item.failed_on:
        return
    for failed_node in map(txn.peers.get, dict.fromkeys(item.failed_on)):
        series = find_series(failed_node, item.spec)
        if failed_node is not None and series is not None and series.successes_elsewhere < CONCLUSIVE_SUCCESSES:
            confirmed = replace(series, successes_elsewhere=series.successes_elsewhere + 1, at_ms=txn.now_ms)
            _store_series(txn, failed_node, item.spec, confirmed)


def _store_series(txn: Txn, node: Peer, spec: AddWork, series: FailureSeries | None) -> None:
    previous = find_series(node, spec)
    records = (*(other for other in node.failure_series or () if other is not previous), *filter(None, (series,)))
    txn.peers.put(node.peer, replace(node, failure_series=records[-MAX_SERIES:] or UNSET))


@handles(RepeatElsewhere)
def repeat_items_elsewhere(txn: Txn, cmd: RepeatElsewhere) -> None:
    for name in cmd.items:
        item = txn.work.require(name)
        if item.suspected_node != cmd.peer:
            raise Refused(Code.CONFLICT, f"work item {name!r} has no open failure on {cmd.peer!r}")
        _return_item_to_queue(txn, item)
    node, spec = txn.peers.require(cmd.peer), txn.work.require(cmd.items[0]).spec
    series = find_series(node, spec)
    if series is None:
        raise Refused(Code.CONFLICT, f"the latest item of the type {spec.work_type!r} on {cmd.peer!r} has not failed")
    if not series.successes_elsewhere:
        _store_series(txn, node, spec, replace(series, trials=cmd.items, count_at_trials=series.count))
    _restore_dependents(txn, cmd.items)
    txn.emit("PeerItemsRepeated", cmd.peer, items=str(len(cmd.items)), **txn.work_event_details(spec))


def _return_item_to_queue(txn: Txn, item: Work) -> None:
    """Unlike a manual retry, this keeps `failed_on`, which bars these nodes and bounds the repetitions."""
    now, ttl_ms = txn.now_ms, item.spec.ttl_ms
    txn.work.change(
        item.work,
        status=WorkStatus.PENDING,
        attempts=0,
        ready_at_ms=now,
        expires_at_ms=ttl_ms and now + ttl_ms,
        finished_at_ms=0,
    )


def _restore_dependents(txn: Txn, names: tuple[str, ...]) -> None:
    """Queue the direct and indirect dependents that were cancelled only because these items had failed."""
    queued_names = list(names)
    for name in queued_names:
        for dependent in map(txn.work.require, sorted(txn.state.index.dependents.get(name, ()))):
            if dependent.status is WorkStatus.CANCELLED and dependent.cancelled_with_dependency:
                with suppress(Refused):  # Another dependency may have failed too.
                    retry_work_item(txn, RetryWork(dependent.work, f"its dependency {name} runs again"))
                    queued_names.append(dependent.work)

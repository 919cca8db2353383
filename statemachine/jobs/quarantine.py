"""Tracks decaying failure counts for each node, and quarantines nodes that fail too often.

- A failed job adds one to its node's count once the same work has succeeded on another node; see `program_failures`.
- A successful job halves its node's failure count.
- All counts are halved after each half-life.
- A node with too many failures or reconnections is quarantined: it gets no new jobs for twice `dead_after_ms`.
- At most half of the nodes in a hardware class are quarantined, since more would indicate a shared cause.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from statemachine import stored_texts
from statemachine.feature_levels import FAIR_QUARANTINE
from statemachine.jobs import outages
from statemachine.jobs.checkpoint_fallback import has_left_checkpoint_unchanged
from statemachine.schema.jobs import Actual, Job
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.schema.work import Work
from statemachine.settings import Timing
from statemachine.txn import Txn
from statemachine.work.gang_members import find_member_that_failed_gang

#: Error classes that either the program or one node's installation can cause. Used only without `FAIR_QUARANTINE`.
AMBIGUOUS = frozenset({"user", "no_output"})
#: Maximum number of pending items to examine. Items that have already been tried are at the front of the queue.
MAX_ITEMS = 256
#: Maximum number of recent jobs to examine per work item.
MAX_JOBS_PER_ITEM = 16


def decayed_count(count: int, since_ms: int, now_ms: int, timing: Timing) -> int:
    """Return the value of a count last written at `since_ms`, after exponential decay."""
    return count >> min((now_ms - since_ms) // timing.failure_half_life_ms, 62)


def node_failure_count(peer: Peer, now_ms: int, timing: Timing) -> int:
    """Return a node's current failure count, after decay."""
    return decayed_count(peer.failures, peer.failures_at_ms, now_ms, timing)


def is_program_probably_at_fault(txn: Txn, job: Job, error_class: str) -> bool:
    """Return whether the program probably caused a failure. Used only without `CONFIRMED_FAILURES`.

    This is the case if unfinished items of the same work type and config have failed on `poisoned_after_peers` nodes,
    or on all nodes of a smaller fleet. Without this check, a broken job template would quarantine every node. A broken
    installation causes failures on only one node, so that node is still quarantined.
    """
    if error_class == "user" and has_left_checkpoint_unchanged(txn, job):
        return True  # The checkpoint may be torn, and the item has extra jobs to find out.
    node_threshold = txn.state.limits.poisoned_after_peers
    if txn.cluster.supports(FAIR_QUARANTINE):
        failed_on = {job.peer}
        for item in (txn.work.require(job.work), *_iter_pending_items_of_same_type(txn, job)):
            failed_on |= _find_nodes_where_item_failed(txn, item)
        if len(failed_on) < 2:
            return False
        if len(failed_on) >= node_threshold:
            return True
        class_size, _ = _count_similar_and_quarantined_nodes(txn, job.peer)
        return len(failed_on) >= class_size
    if error_class not in AMBIGUOUS:
        return False
    failed_on = {job.peer, *txn.work.require(job.work).failed_on}
    for item in _iter_pending_items_of_same_type(txn, job):
        if item.error_class in AMBIGUOUS:
            failed_on.update(item.failed_on)
    alive = txn.state.index.peers_by_status[PeerStatus.ALIVE]
    return len(failed_on) >= max(2, min(node_threshold, alive))


def _iter_pending_items_of_same_type(txn: Txn, job: Job) -> Iterator[Work]:
    """Yield the first `MAX_ITEMS` pending items with the same work type and config as a job."""
    # The group exists, because the indexes list the job or its gang as live until the command commits.
    group = txn.state.index.classes[job.work_type][job.config]
    for _, _, name in islice(group.queue, MAX_ITEMS):
        yield txn.work.require(name)


def _find_nodes_where_item_failed(txn: Txn, item: Work) -> set[str]:
    """Return the nodes on which an item failed since its last manual retry, even if no attempt was counted."""
    first = max(item.grants_before, item.grants - MAX_JOBS_PER_ITEM) + 1
    first_jobs = (txn.jobs.require(f"{item.work}.{number}") for number in range(first, item.grants + 1))
    jobs = (find_member_that_failed_gang(txn.jobs.rows, job) for job in first_jobs)
    return {job.peer for job in jobs if job.actual is Actual.FAILED and job.error_class != "lost"}


def hardware_class(peer: Peer) -> str:
    """Return a node's hardware class: `gpu`, `cpu`, or "" if it is not alive, is draining or has no capacity."""
    if peer.status is not PeerStatus.ALIVE or peer.draining:
        return ""
    if peer.facts.gpus:
        return "gpu"
    return "cpu" if peer.facts.cpu_slots else ""


def _count_similar_and_quarantined_nodes(txn: Txn, name: str) -> tuple[int, int]:
    """Return the size of a node's hardware class, including the node, and how many other members are quarantined."""
    node = txn.peers.get(name)
    node_class = "gpu" if node is not None and node.facts.gpus else "cpu"
    other_nodes = [peer for key, peer in txn.state.peers.items() if key != name and hardware_class(peer) == node_class]
    return 1 + len(other_nodes), sum(1 for peer in other_nodes if peer.held_until_ms)


def count_failures_against_node(txn: Txn, peer: str, failure_count: int = 1) -> None:
    """Count failed jobs against their node, and quarantine the node if it reaches the limit."""
    node = txn.peers.get(peer)
    if node is None:
        return
    now, limits = txn.now_ms, txn.state.limits
    count = node_failure_count(node, now, txn.state.timing) + failure_count
    node = txn.peers.change(peer, failures=count, failures_at_ms=now)
    if count >= limits.failures_before_hold:
        # Halve the count, so that the node can fail a few more times before it is quarantined again.
        txn.peers.change(peer, failures=(count if failure_count == 1 else limits.failures_before_hold) // 2)
        quarantine_node(txn, node, stored_texts.NODE_FAILING.render(txn, count=count))


def halve_node_failure_count(txn: Txn, peer: str) -> None:
    """Halve the failure count of a node on which a job succeeded."""
    node = txn.peers.get(peer)
    if node is not None and node.failures:
        remaining = node_failure_count(node, txn.now_ms, txn.state.timing) >> 1
        txn.peers.change(peer, failures=remaining, failures_at_ms=txn.now_ms)


def record_node_reconnection(txn: Txn, node: Peer) -> None:
    """Count the reconnection of a suspect or dead node, and quarantine the node if it reconnects too often."""
    now, limits = txn.now_ms, txn.state.limits
    count = decayed_count(node.flaps, node.flaps_at_ms, now, txn.state.timing) + 1
    node = txn.peers.change(node.peer, flaps=count, flaps_at_ms=now)
    if count >= limits.flaps_before_hold:
        quarantine_node(txn, node, stored_texts.NODE_FLAPPING.render(txn, count=count))


def get_quarantine_duration_ms(timing: Timing) -> int:
    return 2 * timing.dead_after_ms


def quarantine_node(txn: Txn, node: Peer, reason: str) -> None:
    """Quarantine a node, so that it temporarily gets no new jobs. Its running jobs continue."""
    if txn.cluster.supports(FAIR_QUARANTINE):
        class_size, quarantined_count = _count_similar_and_quarantined_nodes(txn, node.peer)
        if 2 * (quarantined_count + 1) > class_size:
            return
    until = txn.now_ms + get_quarantine_duration_ms(txn.state.timing)
    txn.peers.change(node.peer, held_until_ms=max(until, node.held_until_ms), held_reason=reason)
    outages.record_outage(txn, node.peer, outages.WHOLE_NODE, reason, max(until, node.held_until_ms))
    txn.emit("PeerHeld", node.peer, reason=reason, until_ms=str(until))


def end_quarantine(txn: Txn, node: Peer, reason: str) -> None:
    txn.peers.change(node.peer, held_until_ms=0, held_reason="")
    outages.end_outage(txn, node.peer, outages.WHOLE_NODE)
    txn.emit("PeerUnheld", node.peer, reason=reason)

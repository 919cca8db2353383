"""Decaying failure counts of a peer, and the hold that follows from them.

a job fails on the peer            one failure more, unless the program is likely at fault (`is_widespread`)
a job succeeds on it               its failures are halved
a half-life passes                 all counts are halved
too many failures or returns       the peer is held: no new work for twice the dead time
half of its class are held         no more are held, since the cause is not the single peer
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from statemachine.schema.jobs import Actual, Job
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.schema.work import Work
from statemachine.settings import Timing
from statemachine.state import Txn

#: the feature level from which failures of any class are compared over the peers, and at most half of a class is held
COMPARE_ALL_LEVEL = 2
#: below that level: failures caused by the program or by the installation on one machine
AMBIGUOUS = frozenset({"user", "no_output"})
#: pending items that are compared; those that were tried are at the front of the queue
MAX_ITEMS = 256
#: latest attempts of one item that are compared
MAX_BINDINGS = 16


def decayed(count: int, since_ms: int, now_ms: int, timing: Timing) -> int:
    """What is left of a count that was last written at `since_ms`."""
    return count >> min((now_ms - since_ms) // timing.failure_half_life_ms, 62)


def failures(peer: Peer, now_ms: int, timing: Timing) -> int:
    """How many failures still speak against a peer."""
    return decayed(peer.failures, peer.failures_at_ms, now_ms, timing)


def is_widespread(txn: Txn, row: Job, error_class: str) -> bool:
    """Whether the program rather than the peer is at fault for a failure.

    That is so when open items of its type and config have failed on as many peers as make one item poisoned, or on all
    peers of a smaller fleet. Otherwise a broken template would hold all nodes. A broken installation shows on its own
    node only, which is then held.
    """
    most = txn.state.limits.poisoned_after_peers
    if txn.cluster.feature_level >= COMPARE_ALL_LEVEL:
        failed_on = {row.peer}
        for item in (txn.work.require(row.work), *_open_items(txn, row)):
            failed_on |= _failed_on(txn, item)
        return len(failed_on) >= max(2, most) or 1 < len(failed_on) >= _same_class(txn, row.peer)[0]
    if error_class not in AMBIGUOUS:
        return False
    failed_on = {row.peer, *txn.work.require(row.work).failed_on}
    for item in _open_items(txn, row):
        if item.error_class in AMBIGUOUS:
            failed_on.update(item.failed_on)
    alive = txn.state.index.peers_by_status[PeerStatus.ALIVE]
    return len(failed_on) >= max(2, min(most, alive))


def _open_items(txn: Txn, row: Job) -> Iterator[Work]:
    """Pending items of a job's type and config, the first ones."""
    group = txn.state.index.group(row.work_type, row.config)
    for _, _, name in islice(group.queue if group is not None else (), MAX_ITEMS):
        yield txn.work.require(name)


def _failed_on(txn: Txn, item: Work) -> set[str]:
    """Peers on which an item failed since its last new start, also where no attempt was used up."""
    first = max(item.grants_before, item.grants - MAX_BINDINGS) + 1
    jobs = (txn.jobs.require(f"{item.work}.{number}") for number in range(first, item.grants + 1))
    return {job.peer for job in jobs if job.actual is Actual.FAILED and job.error_class != "lost"}


def hardware_class(peer: Peer) -> str:
    """The work that a peer can take: `gpu`, `cpu`, or empty while it is not alive, drained or without slots."""
    if peer.status is not PeerStatus.ALIVE or peer.draining:
        return ""
    return "gpu" if peer.facts.gpus else "cpu" if peer.facts.cpu_slots else ""


def _same_class(txn: Txn, name: str) -> tuple[int, int]:
    """The number of peers of the class of this one, itself included, and how many of the others are held."""
    row = txn.peers.get(name)
    sort = "gpu" if row is not None and row.facts.gpus else "cpu"
    others = [peer for key, peer in txn.state.peers.items() if key != name and hardware_class(peer) == sort]
    return 1 + len(others), sum(1 for peer in others if peer.held_until_ms)


def count_failure(txn: Txn, peer: str) -> None:
    """Count a failed attempt against the peer it ran on."""
    row = txn.peers.get(peer)
    if row is None:
        return
    now, limits = txn.now_ms, txn.state.limits
    count = failures(row, now, txn.state.timing) + 1
    row = txn.peers.change(peer, failures=count, failures_at_ms=now)
    if count >= limits.failures_before_hold:
        # With half of the count, it may fail a few times more before it is held again.
        txn.peers.change(peer, failures=count // 2)
        hold(txn, row, f"{count} attempts failed on it lately")


def count_success(txn: Txn, peer: str) -> None:
    """Halve the failures of a peer on which a job succeeded."""
    row = txn.peers.get(peer)
    if row is not None and row.failures:
        left = failures(row, txn.now_ms, txn.state.timing) >> 1
        txn.peers.change(peer, failures=left, failures_at_ms=txn.now_ms)


def count_return(txn: Txn, row: Peer) -> None:
    """A peer that was suspected or dead is heard again."""
    now, limits = txn.now_ms, txn.state.limits
    count = decayed(row.flaps, row.flaps_at_ms, now, txn.state.timing) + 1
    row = txn.peers.change(row.peer, flaps=count, flaps_at_ms=now)
    if count >= limits.flaps_before_hold:
        hold(txn, row, f"it fell silent and came back {count} times lately")


def hold(txn: Txn, row: Peer, reason: str) -> None:
    """Give a peer no new work for some time; its running jobs go on."""
    if txn.cluster.feature_level >= COMPARE_ALL_LEVEL:
        alike, held = _same_class(txn, row.peer)
        if 2 * (held + 1) > alike:
            return
    until = txn.now_ms + 2 * txn.state.timing.dead_after_ms
    txn.peers.change(row.peer, held_until_ms=max(until, row.held_until_ms), held_reason=reason)
    txn.emit("PeerHeld", row.peer, reason=reason, until_ms=str(until))


def release(txn: Txn, row: Peer, reason: str) -> None:
    txn.peers.change(row.peer, held_until_ms=0, held_reason="")
    txn.emit("PeerUnheld", row.peer, reason=reason)

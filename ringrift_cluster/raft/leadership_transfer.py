"""Leadership transfer that works under load: pause proposals, let the target catch up, then send it `TimeoutNow`.

A voter that is not connected to a majority ignores `TimeoutNow`, because its election would only leave the cluster
without a leader. A newly added voter may not be connected yet. The leader therefore resends `TimeoutNow` and, if no
target was specified, sends it to the next voter that has caught up.

Automatic transfers are started in `voter` (when the disk is full) and in `node/leadership.py` (at shutdown).
"""

from __future__ import annotations

from ringrift_cluster.raft.algorithm_state import PendingTransferRequest, TransferCallback
from ringrift_cluster.raft.messages import TimeoutNow, TransferLeadership
from ringrift_cluster.raft.pysyncobj_adapter import LEADER
from ringrift_cluster.raft.voter_core import VoterCore

#: Number of heartbeat intervals after which a `TimeoutNow` that had no effect is sent again.
TIMEOUT_NOW_RETRY_HEARTBEATS = 2


def start_transfer(voter: VoterCore, target: str | None, timeout_s: float, done: TransferCallback) -> None:
    """Start a leadership transfer, or ask the leader to start one."""
    transfer, leader, now = voter.transfer, voter.raft.leader_id, voter.clock()
    if leader is None or leader == target:
        done(leader)
        return
    if target is not None and target not in voter.membership.voters:
        done(None)
        return
    if leader != voter.node_id:
        voter.links.send(leader, TransferLeadership(target or ""))
    elif not voter.proposals.is_paused:
        voter.proposals.is_paused = True
        transfer.target = target
        transfer.timeout_now_recipients.clear()
        transfer.next_timeout_now_at = now
        transfer.hold_until = now + voter.timing.election_min_s
    transfer.callers.append(PendingTransferRequest(now + timeout_s, done, leader))


def advance_leadership_transfer(voter: VoterCore, now: float) -> None:
    """Advance the transfer and notify the callers whose wait is over. Call this after each tick."""
    if voter.proposals.is_paused:
        send_timeout_now_when_caught_up(voter, now)
    callers = voter.transfer.callers
    if not callers:
        return
    leader = voter.raft.leader_id
    for caller in list(callers):
        leader_changed = leader is not None and leader != caller.leader_before
        if leader_changed or now >= caller.deadline:
            callers.remove(caller)
            caller.done(leader if leader_changed else None)


def send_timeout_now_when_caught_up(voter: VoterCore, now: float) -> None:
    """On the leader, send `TimeoutNow` to a voter as soon as that voter has every entry."""
    transfer, timing = voter.transfer, voter.timing
    if voter.raft.role != LEADER or now >= transfer.hold_until:
        voter.proposals.is_paused = False
        return
    if now < transfer.next_timeout_now_at:
        return
    successor = _choose_next_leader(voter)
    if successor is None:
        return
    voter.links.send(successor, TimeoutNow(voter.raft.term))
    if not transfer.timeout_now_recipients:
        # The election takes a round trip and one or two fsyncs. If this voter is still leader after that, resume
        # proposals.
        transfer.hold_until = now + timing.election_max_s
    transfer.timeout_now_recipients.append(successor)
    transfer.next_timeout_now_at = now + TIMEOUT_NOW_RETRY_HEARTBEATS * timing.heartbeat_s


def _choose_next_leader(voter: VoterCore) -> str | None:
    """Return a voter that has every entry and responded recently, preferring the fewest `TimeoutNow` attempts."""
    transfer, response_times = voter.transfer, voter.raft.last_response_times
    cutoff = max(response_times.values(), default=0.0) - 2 * voter.timing.heartbeat_s
    targets = voter.membership.other_voters if transfer.target is None else (transfer.target,)
    up_to_date = [
        name
        for name in targets
        if voter.raft.match_index.get(name) == voter.journal.last_index and response_times.get(name, 0.0) >= cutoff
    ]
    return min(up_to_date, key=lambda name: (transfer.timeout_now_recipients.count(name), name), default=None)


def fail_pending_transfer(voter: VoterCore) -> None:
    """Report a failed transfer to all waiting callers because the voter is stopping."""
    callers, voter.transfer.callers = voter.transfer.callers, []
    for caller in callers:
        caller.done(None)

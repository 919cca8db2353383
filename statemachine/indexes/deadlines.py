"""Computes the deadline at which each row must next be checked.

The deadlines in `DUE_TIMES` depend only on the row and the settings. A node's heartbeats also renew the leases of its
jobs, which `effective_deadline_ms` takes into account when the row is checked.

The deadline queue is lazy: a row whose deadline is postponed keeps its earlier position, and is rescheduled when that
check finds that it is not yet due. Rows are therefore handled in the order of their actual deadlines, whether a replica
loaded a snapshot or replayed the log.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from statemachine.feature_levels import BASE_LEVEL, STOP_BEFORE_REQUEUE
from statemachine.schema.jobs import LIVE_JOB, Actual, Desired, Job
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.schema.tables import Row
from statemachine.schema.tokens import Token
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.settings import Retention, Timing

#: Aliases for speed: each lookup of an enum member on its class costs a Python call.
_PENDING, _RUNNING = WorkStatus.PENDING, Actual.RUNNING
_ALIVE, _SUSPECT = PeerStatus.ALIVE, PeerStatus.SUSPECT

#: The table whose deadlines depend on each duration in `Timing` or `Retention`.
TABLE_BY_DURATION: Mapping[str, str] = {
    "suspect_after_ms": "peers",
    "dead_after_ms": "peers",
    "dead_peer_ms": "peers",
    "start_within_ms": "jobs",
    "work_ms": "work",
    "token_ms": "tokens",
}


def tables_with_shortened_deadlines[T: (Timing, Retention)](before: T, after: T) -> list[str]:
    """Return the tables whose deadlines may have moved earlier after a settings change."""
    shorter = (table for span, table in TABLE_BY_DURATION.items() if getattr(after, span, 0) < getattr(before, span, 0))
    return sorted(set(shorter))


def effective_deadline_ms(
    table: str, row: Row, peers: Mapping[str, Peer], timing: Timing, retention: Retention, level: int
) -> int:
    """Return a row's actual deadline, taking into account that a node's heartbeats renew the leases of its jobs."""
    if isinstance(row, Job):
        return _job_deadline_ms(row, _lease_renewed_at_ms(row, peers), timing, level)
    return DUE_TIMES[table](row, timing, retention)


def lease_end_ms(job: Job, peers: Mapping[str, Peer]) -> int:
    """Return the time on the cluster clock at which a job's lease expires."""
    return _lease_renewed_at_ms(job, peers) + job.lease_ms


def _lease_renewed_at_ms(job: Job, peers: Mapping[str, Peer]) -> int:
    peer = None if job.claim else peers.get(job.peer)
    return max(job.renewed_at_ms, peer.heard_at_ms) if peer else job.renewed_at_ms


def _job_deadline_ms(job: Job, renewed_at_ms: int, timing: Timing, level: int = BASE_LEVEL) -> int:
    if job.actual not in LIVE_JOB:
        return job.awaited_until_ms or 0
    due = renewed_at_ms + job.lease_ms
    if job.actual is _RUNNING:
        # The agent stops a job that times out. Allow one more lease period, in case the agent fails to do so.
        ends_at_ms = job.started_at_ms + job.timeout_ms
        if job.output_upload or job.returned_at_ms:
            ends_at_ms = max(ends_at_ms, job.output_upload.at_ms if job.output_upload else 0, job.returned_at_ms or 0)
        return min(due, ends_at_ms + job.lease_ms)
    # A job with a start lease is due after `start_within_ms`. Any other job may be running under its full lease.
    window_ms = max(timing.start_within_ms, job.lease_ms)
    if level >= STOP_BEFORE_REQUEUE and job.desired is Desired.STOP:
        window_ms *= 2
    waiting_since_ms = job.input_transfer.at_ms if job.input_transfer else job.granted_at_ms
    if job.returned_at_ms:
        waiting_since_ms = max(waiting_since_ms, job.returned_at_ms)
    return min(due, waiting_since_ms + window_ms)


def _work_deadline_ms(item: Work, timing: Timing, retention: Retention) -> int:
    if item.status is _PENDING:
        return item.expires_at_ms
    if item.status in LIVE_WORK or item.kept:
        return 0
    return item.finished_at_ms + retention.work_ms


def _peer_deadline_ms(peer: Peer, timing: Timing, retention: Retention) -> int:
    if peer.status is _ALIVE:
        due = peer.heard_at_ms + timing.suspect_after_ms
    elif peer.status is _SUSPECT:
        due = max(peer.heard_at_ms, peer.vouched_at_ms) + timing.dead_after_ms
    elif peer.ephemeral:
        due = peer.remove_at_ms or 0
    else:
        due = max(peer.heard_at_ms + retention.dead_peer_ms, peer.retained_until_ms or 0)
    other_deadlines = (peer.drain_deadline_ms, peer.held_until_ms, *(drain.until_ms for drain in peer.gpu_drains))
    earliest_ms = min([due, *filter(None, other_deadlines)])
    return max(earliest_ms, 1)  # 0 would mean that the node has no deadline.


def _token_deadline_ms(token: Token, timing: Timing, retention: Retention) -> int:
    return token.ended_at_ms + retention.token_ms if token.ended else token.expires_at_ms


#: For each table with deadlines, a function that returns a row's deadline in cluster clock milliseconds (0 means
#: never).
DUE_TIMES: Mapping[str, Callable[[Any, Timing, Retention], int]] = {
    "peers": _peer_deadline_ms,
    "work": _work_deadline_ms,
    "jobs": lambda row, timing, retention: _job_deadline_ms(row, row.renewed_at_ms, timing),
    "requests": lambda row, timing, retention: row.expires_at_ms,
    "tokens": _token_deadline_ms,
}

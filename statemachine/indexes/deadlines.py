"""Deadlines of rows: when the clock must check each one next.

What `DUE_TIMES` says depends on the row and the settings alone. Heartbeats of a peer also renew the leases of its jobs;
`effective_due` adds that when the row is checked. The queue is lazy: a row whose deadline moves back keeps its earlier
place, and is queued again when that check finds nothing due. So rows are handled in the order of their true deadlines,
on a replica that loaded a snapshot as on one that replayed the log.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, TypeVar

from statemachine.schema import Row
from statemachine.schema.jobs import LIVE_JOB, Actual, Desired, Job
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.schema.tokens import Token
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.settings import Retention, Timing

T = TypeVar("T", Timing, Retention)

#: looking a member up on its class costs a Python call
_PENDING, _RUNNING = WorkStatus.PENDING, Actual.RUNNING
_ALIVE, _SUSPECT = PeerStatus.ALIVE, PeerStatus.SUSPECT

#: the feature level from which a job that did not start in time is asked back before it is given away
ASKED_BACK_LEVEL = 3
#: what a span of `Timing` or `Retention` is a deadline of
SPANS: Mapping[str, str] = {
    "suspect_after_ms": "peers",
    "dead_after_ms": "peers",
    "dead_peer_ms": "peers",
    "start_within_ms": "jobs",
    "work_ms": "work",
    "token_ms": "tokens",
}


def tables_due_earlier(before: T, after: T) -> list[str]:
    """Tables whose rows may be due earlier after a change of settings."""
    shorter = (table for span, table in SPANS.items() if getattr(after, span, 0) < getattr(before, span, 0))
    return sorted(set(shorter))


def effective_due(
    table: str, row: Row, peers: Mapping[str, Peer], timing: Timing, retention: Retention, level: int
) -> int:
    """When a row must be checked, where the heartbeats of a peer renew the leases of its agent's jobs."""
    if isinstance(row, Job):
        return _job_due(row, _renewed_at_ms(row, peers), timing, level)
    return DUE_TIMES[table](row, timing, retention)


def lease_end_ms(job: Job, peers: Mapping[str, Peer]) -> int:
    """When the job's lease is over, as the cluster counts it."""
    return _renewed_at_ms(job, peers) + job.lease_ms


def _renewed_at_ms(job: Job, peers: Mapping[str, Peer]) -> int:
    peer = None if job.claim else peers.get(job.peer)
    return max(job.renewed_at_ms, peer.heard_at_ms) if peer else job.renewed_at_ms


def _job_due(row: Job, renewed_at_ms: int, timing: Timing, level: int = 1) -> int:
    if row.actual not in LIVE_JOB:
        return 0
    due = renewed_at_ms + row.lease_ms
    if row.actual is _RUNNING:
        # The agent ends an overdue job itself; this is a lease later, for an agent that did not.
        return min(due, row.started_at_ms + row.timeout_ms + row.lease_ms)
    window_ms = max(timing.start_within_ms, row.lease_ms)
    told_to_stop = level >= ASKED_BACK_LEVEL and row.desired is Desired.STOP
    return min(due, row.granted_at_ms + window_ms * (2 if told_to_stop else 1))


def _work_due(row: Work, timing: Timing, retention: Retention) -> int:
    if row.status is _PENDING:
        return row.expires_at_ms
    return 0 if row.status in LIVE_WORK or row.kept else row.finished_at_ms + retention.work_ms


def _peer_due(row: Peer, timing: Timing, retention: Retention) -> int:
    if row.status is _ALIVE:
        due = row.heard_at_ms + timing.suspect_after_ms
    elif row.status is _SUSPECT:
        due = max(row.heard_at_ms, row.vouched_at_ms) + timing.dead_after_ms
    else:
        due = row.heard_at_ms + retention.dead_peer_ms
    others = (row.drain_deadline_ms, row.held_until_ms, *(drain.until_ms for drain in row.gpu_drains))
    return max(min([due, *filter(None, others)]), 1)


def _token_due(row: Token, timing: Timing, retention: Retention) -> int:
    return row.ended_at_ms + retention.token_ms if row.ended else row.expires_at_ms


#: tables whose rows have deadlines, and when each row is due by itself, in ms of the cluster clock; 0 is never
DUE_TIMES: Mapping[str, Callable[[Any, Timing, Retention], int]] = {
    "peers": _peer_due,
    "work": _work_due,
    "jobs": lambda row, timing, retention: _job_due(row, row.renewed_at_ms, timing),
    "requests": lambda row, timing, retention: row.expires_at_ms,
    "tokens": _token_due,
}

"""Detects hung jobs by the time since their last progress.

For each successful job the longest time without progress is kept; without any progress that is its whole run. A
running job hangs when it makes no progress for three times the median of its work type and config.
"""

from __future__ import annotations

from statistics import median_high

from statemachine.schema.figures import Pace
from statemachine.schema.jobs import Job
from statemachine.state import State, Txn

#: jobs of a kind that are remembered; with fewer than the least, nothing is said about it
MAX_SILENCES = 15
MIN_SILENCES = 3
SILENCE_FACTOR = 3


def kind_of(work_type: str, config: str) -> str:
    return f"{work_type} {config}"


def record_silence(txn: Txn, job: Job) -> None:
    """Remember the longest silence of a job that succeeds now."""
    if not job.progress_at_ms:
        return  # it ended before it was reported as running
    silence = max(job.silence_ms, txn.now_ms - job.progress_at_ms)
    key = kind_of(job.work_type, job.config)
    row = txn.paces.get(key)
    if row is None:
        txn.paces.put(key, Pace(job.work_type, job.config, (silence,)))
    else:
        txn.paces.change(key, silences_ms=(*row.silences_ms, silence)[-MAX_SILENCES:])


def limit_ms(pace: Pace | None, floor_ms: int) -> int:
    """The silence after which a job of this kind hangs; 0 when too little is known of its kind."""
    if pace is None or len(pace.silences_ms) < MIN_SILENCES:
        return 0
    return max(SILENCE_FACTOR * median_high(pace.silences_ms), floor_ms)


def hang_evidence(state: State, job: Job) -> str:
    """The evidence that a running job hangs; empty when it does not, or when its node was not heard lately."""
    peer = None if job.claim else state.peers.get(job.peer)
    heard = max(job.renewed_at_ms, peer.heard_at_ms if peer else 0)
    if not job.started_at_ms or state.now_ms - heard > 2 * state.timing.heartbeat_ms:
        return ""
    # A node that comes back from silence has time to tell what its jobs did meanwhile.
    silent = state.now_ms - max(job.progress_at_ms, peer.flaps_at_ms if peer else 0)
    pace = state.paces.get(kind_of(job.work_type, job.config))
    limit = limit_ms(pace, state.timing.hung_floor_ms)
    if pace is None or not limit or silent < limit:
        return ""
    counts = ", ".join(f"{name}={n}" for name, n in sorted(job.counts.items())) or "none"
    return (
        f"it made no progress for {silent // 1000} s, and jobs of {job.work_type} {job.config or 'no config'} are "
        f"silent for {median_high(pace.silences_ms) // 1000} s in the median of the last {len(pace.silences_ms)}; "
        f"its counts: {counts}"
    )[:256]

"""Determines how long a job has run while the cluster clock stood still, or while the job was lost.

The time of a job's report does not show whether its program ended during such an outage, or outlasted it.
"""

from __future__ import annotations

from statemachine.clock import MIN_GAP_MS
from statemachine.feature_levels import REAL_TIME_COSTS
from statemachine.schema.jobs import Actual, Job
from statemachine.state import State
from statemachine.txn import Txn

#: A node that returns after a gap reports within this time which of its jobs have ended. Until then, the cost of a
#: long gap could exhaust a config's limit, although the job ended when the gap began.
REPORT_DELAY_MS = 30_000


def find_end_ms(txn: Txn, job: Job, run_ms: int = 0) -> int:
    """Return when a job that is being reported has ended. `run_ms` is the reported run time, or 0."""
    if not job.returned_at_ms or job.claim:
        return txn.now_ms
    if not run_ms:
        # As for any lost job, the time up to the return is not charged.
        return min(_get_last_start_ms(job) + txn.now_ms - job.returned_at_ms, txn.now_ms)
    exit_ms = _get_last_start_ms(job) + run_ms
    return exit_ms if exit_ms < job.returned_at_ms else txn.now_ms


def _get_last_start_ms(job: Job) -> int:
    """A report has the run time of only the last start of the job's program."""
    return job.restarts.at_ms if job.restarts else job.started_at_ms or job.granted_at_ms


def record_run_time_in_gaps(txn: Txn, job: Job, run_ms: int) -> Job:
    """Store the gap time of a job that is ending, and return the job. `run_ms` is the reported run time, or 0."""
    wall_clock = txn.state.cluster.wall_clock
    may_have_gap = run_ms or (wall_clock and wall_clock.gaps)
    if not may_have_gap or not job.started_at_ms or not txn.cluster.supports(REAL_TIME_COSTS):
        return job
    if run_ms:
        # The recorded gaps are no limit, because the report can precede the leader's record of the latest gap.
        gap_ms = min(run_ms, job.timeout_ms) - (txn.now_ms - _get_last_start_ms(job))
    else:
        gap_ms = txn.state.clock.omit_long_gaps().sum_gaps_ms(job.started_at_ms, find_end_ms(txn, job))
    return txn.jobs.change(job.job, gap_ms=gap_ms) if gap_ms >= MIN_GAP_MS else job


def measure_run_time_in_gaps(state: State, job: Job) -> int:
    """Return the gap time of a job. A running job has outlasted the gaps after which its node has reported."""
    if job.actual is not Actual.RUNNING:
        return job.gap_ms or 0
    node = state.peers.get(job.peer)
    if node is None or job.output_upload:
        return 0
    return sum(
        gap.duration_ms
        for gap in state.cost_clock.gaps
        if job.started_at_ms <= gap.at_ms < node.heard_at_ms - (REPORT_DELAY_MS if gap.is_long else 0)
    )

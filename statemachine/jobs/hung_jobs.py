"""Detects hung jobs from the time since they last reported progress.

The longest interval without progress is recorded for each successful job. If a job never reports progress, that
interval is its whole run time. A running job is considered hung if it makes no progress for three times the median
interval of its work type, config and job template. A job on a node that may be slower gets more time.
"""

from __future__ import annotations

from statistics import median_high

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.accounting.depth_scaling import count_units_per_game, read_job_depth
from statemachine.accounting.durations import MAX_NODE_SLOWDOWN, estimate_duration, measure_slowdowns_percent
from statemachine.accounting.speed_groups import find_group, find_own_group
from statemachine.accounting.speeds import job_device_name
from statemachine.feature_levels import TEMPLATE_PACES
from statemachine.jobs.timings import STEPS
from statemachine.schema.figures import ProgressGapHistory
from statemachine.schema.jobs import Job
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.work.pinned_templates import get_source_template_name

#: Maximum and minimum number of recorded intervals in a history. Below the minimum, hangs are not detected.
MAX_GAP_SAMPLES = 15
MIN_GAP_SAMPLES = 3
HANG_FACTOR = 3
NEW_NODE_HANG_FACTOR = 2 * MAX_NODE_SLOWDOWN


def _build_empty_history(state: State, job: Job) -> ProgressGapHistory:
    template = ""
    if state.cluster.supports(TEMPLATE_PACES):
        # Each code version has its own pinned copy, and a history for each copy would stay forever.
        template = get_source_template_name(state, state.work[job.work].spec.template)
    return ProgressGapHistory(job.work_type, job.config, template=template or UNSET)


def find_progress_history(state: State, job: Job) -> ProgressGapHistory | None:
    """Return the pauses of the successful jobs that are similar to this one."""
    return state.paces.get(_build_empty_history(state, job).key)


def record_longest_time_without_progress(txn: Txn, job: Job) -> None:
    """Record the longest interval without progress of a job that has just succeeded."""
    if not job.progress_at_ms:
        return  # The job finished before it was reported as running.
    longest_gap_ms = max(job.silence_ms, txn.now_ms - job.progress_at_ms)
    empty_history = _build_empty_history(txn.state, job)
    key = empty_history.key
    pace = txn.paces.get(key)
    if pace is None:
        txn.paces.put(key, replace(empty_history, silences_ms=(longest_gap_ms,)))
    else:
        txn.paces.change(key, silences_ms=(*pace.silences_ms, longest_gap_ms)[-MAX_GAP_SAMPLES:])


def hang_timeout_ms(pace: ProgressGapHistory | None, floor_ms: int) -> int:
    """Return the time without progress after which a job is considered hung, or 0 if there are too few samples."""
    if pace is None or len(pace.silences_ms) < MIN_GAP_SAMPLES:
        return 0
    return max(HANG_FACTOR * median_high(pace.silences_ms), floor_ms)


def _compute_training_allowance_ms(state: State, job: Job, pace: ProgressGapHistory) -> int:
    """Return how long a trainer may take until its first progress.

    The median lags when the cluster moves training to a slower node or adds steps, so the latest job is the reference.
    """
    row = state.timings.get(job.config)
    if row is None or row.training is None or not row.training_node or any(job.counts.values()):
        return 0
    silence_ms = pace.silences_ms[-1]
    steps = state.work[job.work].spec.params.get(STEPS, "")
    if row.training.unit == STEPS and steps.isdecimal():
        silence_ms = max(silence_ms * int(steps[:18]) // row.training.recent[-1].size, silence_ms)
    return silence_ms * (HANG_FACTOR if job.peer == row.training_node else NEW_NODE_HANG_FACTOR)


def _compute_playing_allowance_ms(state: State, job: Job, pace: ProgressGapHistory) -> int:
    """Return how long self-play or a match may be silent on its node. The median is mostly that of the fast nodes."""
    row = state.timings.get(job.config)
    if row is None or not row.speed_groups:
        return 0
    median_ms = median_high(pace.silences_ms)
    group = find_own_group(row, job_device_name(state, job.peer, job.gpus, job.claim), job.peer)
    # After the fast nodes have left, only a job that may finish can correct their median.
    if group is None or state.work[job.work].error_class == "hung":
        return NEW_NODE_HANG_FACTOR * median_ms
    silence_ms = median_ms * measure_slowdowns_percent(row)[group] // 100
    if job.work_type == "selfplay":
        # Jobs that are sized by duration take no longer on a slow node.
        silence_ms = min(silence_ms, max(sample.run_ms for sample in row.selfplay[group].recent))
    return HANG_FACTOR * silence_ms


def compute_slow_node_allowance_ms(state: State, job: Job) -> int:
    """Return how long a job may be silent because its node may be slower than those of the earlier jobs."""
    pace = find_progress_history(state, job)
    if pace is not None and job.work_type == "training":
        return _compute_training_allowance_ms(state, job, pace)
    if pace is not None and job.work_type in ("selfplay", "evaluation", "audit"):
        return _compute_playing_allowance_ms(state, job, pace)
    return 0


def compute_search_allowance_ms(state: State, job: Job) -> int:
    """Return how long self-play of a varying depth may be silent. Its concurrent games can all end with the job."""
    row = state.timings.get(job.config)
    if job.work_type != "selfplay" or row is None or not row.simulations:
        return 0
    timing = row.selfplay.get(find_group(row, job_device_name(state, job.peer, job.gpus, job.claim), job.peer))
    config = state.config(job.config)
    games = job.games or (config.selfplay.games_per_job if config else 0)
    size = games * count_units_per_game(row, read_job_depth(state, job))
    return HANG_FACTOR * estimate_duration(timing).estimate_duration_ms(size) if timing else 0


def explain_if_hung(state: State, job: Job) -> str:
    """Explain why a running job is considered hung. Return "" if it is not, or if its node has no recent heartbeat."""
    if job.rank:
        return ""  # Only rank 0 of a gang reports progress.
    if job.output_upload:
        return ""  # The program has ended, and the node limits its wait for the upload.
    if state.work[job.work].is_ad_hoc:
        return ""  # Earlier commands say nothing about how long this one should take.
    peer = None if job.claim else state.peers.get(job.peer)
    last_contact_ms = max(job.renewed_at_ms, peer.heard_at_ms if peer else 0)
    if not job.started_at_ms or state.now_ms - last_contact_ms > 2 * state.timing.heartbeat_ms:
        return ""
    # Give a node that has just reconnected time to report the progress of its jobs.
    stalled_ms = state.now_ms - max(job.progress_at_ms, peer.flaps_at_ms if peer else 0)
    pace = find_progress_history(state, job)
    limit = hang_timeout_ms(pace, state.timing.hung_floor_ms)
    if pace is None or not limit or stalled_ms < max(limit, compute_search_allowance_ms(state, job)):
        return ""
    if stalled_ms < compute_slow_node_allowance_ms(state, job):
        return ""
    counts = ", ".join(f"{name}={n}" for name, n in sorted(job.counts.items())) or "none"
    return (
        f"no progress for {stalled_ms // 1000} s; in the last {len(pace.silences_ms)} {job.work_type} jobs "
        f"({job.config or 'no config'}), the longest pause had a median of {median_high(pace.silences_ms) // 1000} s; "
        f"progress counters: {counts}"
    )[:256]

"""Finds the jobs that the pipeline waits for, and that take much longer than their predecessors.

The estimates follow the recent jobs, so a program that has become slower everywhere is late only once or twice.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from statistics import median_high, median_low
from typing import NamedTuple

from ringrift_cluster.scheduler.node_judgement import NodeJudge
from ringrift_cluster.scheduler.reservation_offers import is_preemptible
from ringrift_cluster.scheduler.training_affinity import DOWNLOAD_BYTES_PER_MS
from statemachine.accounting.durations import MAX_NODE_SLOWDOWN, estimate_duration, measure_slowdowns_percent
from statemachine.accounting.speed_groups import find_own_group
from statemachine.accounting.speeds import CPU_DEVICE, get_params_with_job_game_count
from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands.origins import Purpose
from statemachine.jobs.timings import GAMES, STEPS
from statemachine.origins import get_item_origin
from statemachine.schema.jobs import Desired, Job
from statemachine.schema.timings import JobSample, PipelineTimings, Timing
from statemachine.schema.work import LIVE_WORK, Work
from statemachine.state import State
from statemachine.work.overlaps import may_run_twice
from statemachine.work.project_versions import describe_build_job_waits_for

#: A job is late when it has taken this multiple of its expected duration, and at least `MIN_DELAY_MS` more.
LATE_FACTOR = 3
MIN_DELAY_MS = 60_000
#: The median of this many training jobs predicts the next one, so one slow job does not make its machine look normal.
TRAINING_SAMPLES = 3
_AWAITED_MATCHES = frozenset({Purpose.BASELINE_CHECK, Purpose.GATING})


class LateJob(NamedTuple):
    job: Job
    elapsed_ms: int
    expected_ms: int


def iter_late_jobs(state: State) -> Iterator[LateJob]:
    """Yield the late jobs on reliable nodes that have not been replaced."""
    for job_ids in state.index.live_jobs.values():
        for job in map(state.jobs.__getitem__, job_ids):
            if job.work_type == "selfplay" or job.config not in state.timings:
                continue
            # Once a program runs, a replacement cannot make up for the time that its inputs have taken.
            elapsed_ms = state.now_ms - (job.started_at_ms or job.granted_at_ms)
            if elapsed_ms < MIN_DELAY_MS or not _is_under_way(state, job):
                continue
            expected_ms = estimate_job_duration_ms(state, job)
            if expected_ms and elapsed_ms >= max(LATE_FACTOR * expected_ms, expected_ms + MIN_DELAY_MS):
                yield LateJob(job, elapsed_ms, expected_ms)


def _is_under_way(state: State, job: Job) -> bool:
    item = state.work[job.work]
    if job.replaced or job.claim or job.rank or job.desired is not Desired.RUN or item.status not in LIVE_WORK:
        return False
    if not may_run_twice(item) or not is_node_reliable(state.peers[job.peer]):
        return False
    # Any other node would have to build the same code.
    return not describe_build_job_waits_for(state, job)


def estimate_job_duration_ms(state: State, job: Job) -> int:
    """Return the duration of a job on its node, including transfers, or 0 if there is no estimate."""
    item, row = state.work[job.work], state.timings[job.config]
    purpose = get_item_origin(item).purpose
    if purpose is Purpose.TRAINING and row.training is not None:
        return _estimate_training_ms(state, row, row.training, item, job)
    if purpose in _AWAITED_MATCHES and row.matches is not None:
        games = _parse_size(get_params_with_job_game_count(item, job).get(GAMES, ""))
        program_ms = max(_scale_durations_ms(row.matches, row.matches.recent, games))
        slowdown = _measure_slowdown(state, row, job.peer) or MAX_NODE_SLOWDOWN
        return _estimate_transfers_ms(row.matches) + int(program_ms * slowdown)
    return 0


def _estimate_training_ms(state: State, row: PipelineTimings, timing: Timing, item: Work, job: Job) -> int:
    """The timing covers the stages before and after training too, so it is an upper bound for each of them."""
    files = [state.artifacts[digest] for digest in item.reads if digest in state.artifacts]
    size = _parse_size(item.spec.params.get(STEPS, ""))
    if timing.unit == GAMES:
        size = sum(file.counts.get(GAMES, 0) for file in files if file.kind == GAMES)
    program_ms = median_high(_scale_durations_ms(timing, timing.recent[-TRAINING_SAMPLES:], size))
    transfers_ms = max(_estimate_transfers_ms(timing), row.training_upload_ms or 0)
    if job.peer == row.training_node:
        return transfers_ms + program_ms
    download_ms = sum(file.size_bytes for file in files) // DOWNLOAD_BYTES_PER_MS
    slowdown = _measure_slowdown(state, row, job.peer) or MAX_NODE_SLOWDOWN
    return download_ms + transfers_ms + int(program_ms * slowdown)


def _parse_size(text: str) -> int:
    return int(text[:18]) if text.isdecimal() else 0


def _scale_durations_ms(timing: Timing, samples: Sequence[JobSample], size: int) -> Iterator[int]:
    """Yield the duration of each sample, if it had been enlarged to `size`."""
    estimate = estimate_duration(timing)
    return (
        sample.run_ms + (sample.load_ms or 0) + max(size - sample.size, 0) * estimate.work_ms // estimate.size
        for sample in samples
    )


def _estimate_transfers_ms(timing: Timing) -> int:
    return median_low(sample.prepare_ms for sample in timing.recent)


def _measure_slowdown(state: State, row: PipelineTimings, node: str) -> float:
    """Return how many times as long a node takes for self-play as the fastest node, or 0 if that is unknown."""
    devices = (*(gpu.name for gpu in state.peers[node].facts.gpus), CPU_DEVICE)
    groups = list(filter(None, (find_own_group(row, device, node) for device in devices)))
    return max(map(measure_slowdowns_percent(row).__getitem__, groups), default=0) / 100


def has_node_for_replacement(state: State, job: Job) -> bool:
    """Return whether another usable node has room for a job's item, at least after its self-play has stopped."""
    judge = NodeJudge()
    for name in state.peers.keys() - {job.peer}:
        jobs = map(state.jobs.__getitem__, state.index.live_jobs_of(name))
        staying_jobs = [other for other in jobs if not (is_preemptible(other) and state.timing.yield_after_ms)]
        if judge.is_node_usable(state, name, state.work[job.work], staying_jobs):
            return True
    return False

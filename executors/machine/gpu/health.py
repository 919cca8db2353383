"""Detects suspect GPUs.

A suspect GPU is drained temporarily, while the other GPUs of its node stay in service:

    cause           the GPU is drained
    XID error       immediately, unless a GPU keeps working after that XID (see `xids`)
    slow clocks     after hardware throttling in several consecutive scans
    job failures    after jobs of several consecutive work items failed on it with CUDA errors, if no job succeeded
                    in between and the programs are not at fault (see `find_gpus_causing_failures`)

CUDA often fails for a minute after a boot, so a drain for job failures is brief at first, and doubles until a job
succeeds.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from executors.machine.gpu import xids
from executors.machine.gpu.nvml import GpuReading
from executors.machine.gpu.xids import DrainDuration
from statemachine.commands.peers import DrainGpu
from statemachine.schema.jobs import Actual, Job
from statemachine.state import State
from statemachine.types import Gpu

#: Number of consecutive scans with hardware throttling after which a GPU is suspect.
SLOW_SCANS = 5
#: Number of distinct work items that must fail consecutively with CUDA errors before a GPU can be suspect.
MIN_FAILED_ITEMS = 3
#: Maximum number of failures recorded per GPU, and of recent cluster jobs that they are compared with.
MAX_FAILURES = 16
MAX_JOBS = 5_000
FIRST_FAILURE_DRAIN_MS = 120_000
MAX_DRAIN_REASON_CHARS = 256


class SuspectedGpuFault(NamedTuple):
    """The reason why a GPU is suspect, and whether the GPU stays drained until an operator lifts the drain."""

    reason: str
    until_lifted: bool = False
    #: The duration of the drain, if it should be shorter than `timing.gpu_suspect_ms`.
    max_drain_ms: int | None = None


class GpuFailure(NamedTuple):
    """A job that failed with a CUDA error: its work item, its template, and when it was assigned (cluster time)."""

    work: str
    template: str
    granted_at_ms: int


def find_gpus_causing_failures(state: State, peer: str, failed: Mapping[str, Collection[GpuFailure]]) -> dict[str, str]:
    """Return the GPUs of a node that caused their consecutive job failures, as a mapping from UUID to reason.

    The decision depends on how the same programs have fared on other GPUs since the first failure:

        result on other GPUs                       failed on this GPU   at fault
        a program succeeded or reported progress   any programs         the GPU
        a program also failed                      any programs         the programs
        no results                                 several programs     the GPU
        no results                                 one program          undecided
    """
    jobs = list(islice(reversed(state.jobs.values()), MAX_JOBS)) if failed else []
    blamed = {}
    for uuid, failures in failed.items():
        templates = {failure.template for failure in failures}
        since_ms = min(failure.granted_at_ms for failure in failures)
        other_gpu_jobs = (job for job in jobs if job.gpus and (job.peer != peer or uuid not in job.gpus))
        worked_elsewhere, failed_elsewhere = _summarize_outcomes_on_other_gpus(
            state, other_gpu_jobs, templates, since_ms
        )
        if worked_elsewhere or (not failed_elsewhere and len(templates) > 1):
            items = ", ".join(failure.work for failure in failures)
            blamed[uuid] = f"cuda: jobs of {len(failures)} consecutive work items failed on this GPU: {items}"[:256]
    return blamed


def _summarize_outcomes_on_other_gpus(
    state: State, jobs: Iterable[Job], templates: Collection[str], since_ms: int
) -> tuple[bool, bool]:
    """Return whether any job with one of `templates` worked, and whether any failed, among jobs since `since_ms`."""
    any_worked = any_failed = False
    for job in jobs:
        item = state.work.get(job.work) if job.granted_at_ms >= since_ms else None
        if item is None or item.spec.template not in templates:
            continue
        failed = job.actual is Actual.FAILED
        any_worked = any_worked or job.actual is Actual.SUCCEEDED or (not failed and any(job.counts.values()))
        any_failed = any_failed or (failed and job.error_class in ("cuda", "user"))
    return any_worked, any_failed


class SuspectGpuTracker:
    """Collects evidence of GPU faults. `suspicions` holds the GPUs that should be drained, by UUID."""

    def __init__(self) -> None:
        self.suspicions: dict[str, SuspectedGpuFault] = {}
        self._throttled_scans: dict[str, int] = {}
        self._failed: dict[str, dict[str, GpuFailure]] = {}
        #: The drains for job failures since the last successful job of each GPU.
        self._drain_counts: Counter[str] = Counter()

    def record_xid_event(self, uuid: str, xid: int) -> None:
        advice = xids.get_advice_for_xid_error(xid)
        is_already_drained_until_lifted = uuid in self.suspicions and self.suspicions[uuid].until_lifted
        if advice.drain is not DrainDuration.NONE and not is_already_drained_until_lifted:
            reason = f"xid {xid}: the driver reported a critical error; NVIDIA recommends: {advice.text}"
            self.suspicions[uuid] = SuspectedGpuFault(reason, advice.drain is DrainDuration.UNTIL_LIFTED)

    def record_clock_throttling(self, uuid: str, slowdown: str) -> None:
        """Record the clock state from one scan. `slowdown` is empty if the GPU is not throttled."""
        self._throttled_scans[uuid] = self._throttled_scans.get(uuid, 0) + 1 if slowdown else 0
        if self._throttled_scans[uuid] >= SLOW_SCANS:
            self._throttled_scans[uuid] = 0
            self.suspicions.setdefault(uuid, SuspectedGpuFault(f"slow: {slowdown} in {SLOW_SCANS} consecutive scans"))

    def record_job_outcome(self, job: Job, template: str, *, succeeded: bool, has_cuda_error: bool) -> None:
        """Record a job's outcome for its GPUs. `has_cuda_error` does not include running out of memory."""
        for uuid in job.gpus:
            if succeeded:
                self._failed.pop(uuid, None)
                self._drain_counts.pop(uuid, None)
            elif has_cuda_error:
                failures = self._failed.setdefault(uuid, {})
                if len(failures) < MAX_FAILURES:
                    failures.setdefault(job.work, GpuFailure(job.work, template, job.granted_at_ms))

    def list_repeated_failures_by_gpu(self) -> dict[str, tuple[GpuFailure, ...]]:
        """Return the GPUs with enough consecutive failures to be checked by `find_gpus_causing_failures`."""
        return {u: tuple(items.values()) for u, items in self._failed.items() if len(items) >= MIN_FAILED_ITEMS}

    def mark_gpus_suspect(self, devices: Mapping[str, str]) -> None:
        """Mark GPUs as suspect and clear their recorded failures, so that the failures are not counted again."""
        for uuid, reason in devices.items():
            self._failed.pop(uuid, None)
            drain_ms = FIRST_FAILURE_DRAIN_MS << self._drain_counts[uuid]
            self._drain_counts[uuid] += 1
            self.suspicions.setdefault(uuid, SuspectedGpuFault(reason, max_drain_ms=drain_ms))

    def build_drains(self, peer: str, longest_ms: int) -> list[DrainGpu]:
        drains = []
        for uuid, suspicion in self.suspicions.items():
            reason, for_ms = suspicion.reason, min(suspicion.max_drain_ms or longest_ms, longest_ms)
            if suspicion.until_lifted:
                reason, for_ms = f"{reason}; then run `ringrift-node nodes gpus undrain {peer} {uuid}`", 0
                if len(reason) > MAX_DRAIN_REASON_CHARS:
                    reason = f"{suspicion.reason}; then run `ringrift-node nodes gpus undrain NODE GPU`"
            drains.append(DrainGpu(peer, uuid, True, reason, for_ms, is_automatic=True))
        return drains

    def clear_suspicion(self, uuid: str) -> None:
        """Stop tracking a suspect GPU that the cluster has drained or no longer lists."""
        self.suspicions.pop(uuid, None)


@dataclass(frozen=True, slots=True)
class GpuTelemetry:
    """All measurements of one GPU, for the /metrics endpoint."""

    gpu: Gpu
    reading: GpuReading | None
    #: GPU memory used by programs outside the cluster.
    foreign_bytes: int
    #: Whether the GPU memory of a finished job has yet to be released.
    settling: bool
    #: GPU memory used by each job, where known.
    jobs: Mapping[str, int] = field(default_factory=dict)

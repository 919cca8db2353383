"""Detects suspect GPUs and measures the GPU memory used by programs outside the cluster. The only I/O is reading /proc.

A suspect GPU is drained temporarily, while the other GPUs of its node stay in service:

    cause           the GPU is drained
    XID error       immediately, unless a GPU keeps working after that XID (see `xids`)
    slow clocks     after hardware throttling in several consecutive scans
    job failures    after jobs of several consecutive work items failed on it with CUDA errors, if no job succeeded
                    in between and the programs are not at fault (see `find_gpus_causing_failures`)

A GPU's used memory consists of the cluster's jobs, external programs, and memory that the driver attributes to no
process. While a job holds the GPU, unattributed memory counts as that job's, because NVML may list no processes in a
container. Otherwise it counts as external if it exceeds the normal driver overhead.

In a container, NVML reports host PIDs, which cannot be looked up. A process that is seen on the GPU while no job holds
the GPU is then treated as external until the process exits.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

import psutil
from msgspec.structs import replace

from executors.machine.gpu import xids
from executors.machine.gpu.nvml import GpuReading
from executors.machine.gpu.xids import DrainDuration
from executors.machine.host import GIB
from executors.process import control as process_control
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
#: GPU memory that driver contexts may occupy even when no program is running.
DRIVER_BYTES = 1 * GIB
#: The kernel's fixed name for the initial PID namespace.
INITIAL_PID_NAMESPACE = "pid:[4026531836]"
#: Rounding steps for reported values. A value is reported again only when it moves by more than half a step.
FOREIGN_STEP_BYTES = 1 * GIB
BUSY_STEP_PERCENT = 25
TEMPERATURE_STEP_C = 10


class SuspectedGpuFault(NamedTuple):
    """The reason why a GPU is suspect, and whether the GPU stays drained until an operator lifts the drain."""

    reason: str
    until_lifted: bool = False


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
            self.suspicions.setdefault(uuid, SuspectedGpuFault(reason))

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


def compute_external_gpu_memory(reading: GpuReading, is_ours: Callable[[int], bool], busy: bool) -> int:
    """Return the GPU memory used by programs outside the cluster. `busy` means that a cluster job holds the GPU."""
    attributed = sum(used or 0 for _, used in reading.processes)
    foreign = sum(used or 0 for pid, used in reading.processes if not is_ours(pid))
    unattributed = reading.used_bytes - attributed
    if not busy and unattributed > DRIVER_BYTES:
        foreign += unattributed
    return foreign


class ExternalGpuProcessTracker:
    """Tracks the host PIDs of external programs on each GPU when the node runs in a container."""

    def __init__(self) -> None:
        self._external_pids: dict[str, frozenset[int]] = {}

    def update_external_pids(self, uuid: str, reading: GpuReading, busy: bool) -> frozenset[int]:
        """Record a scan and return the external PIDs. `busy` means that a job holds the GPU or has just finished."""
        pids = frozenset(pid for pid, _ in reading.processes)
        if busy:
            pids &= self._external_pids.get(uuid, frozenset())
        self._external_pids[uuid] = pids
        return pids


def is_in_container() -> bool:
    """Return whether this process runs in a separate PID namespace."""
    try:
        return Path("/proc/self/ns/pid").readlink().name != INITIAL_PID_NAMESPACE
    except OSError:
        return False


def compute_gpu_memory_by_job(
    reading: GpuReading, foreign: int, holders: Collection[str], job_of: Callable[[int], str]
) -> dict[str, int]:
    """Return the GPU memory used by each job, or an empty dict if unknown. `holders` are the jobs that hold the GPU."""
    bytes_by_job: Counter[str] = Counter()
    for pid, used in reading.processes:
        if used and (job := job_of(pid)):
            bytes_by_job[job] += used
    if not bytes_by_job and len(holders) == 1:
        # No process could be mapped to a job, as in a container. Attribute all non-external memory to the only job.
        return {job: max(reading.used_bytes - foreign, 0) for job in holders}
    return dict(bytes_by_job)


def find_job_of_process(pid: int, jobs_dir: Path) -> str:
    """Return the ID of the job that a process belongs to, or an empty string.

    The job is identified by a directory under `jobs_dir` in the environment of the process or one of its ancestors.
    """
    prefixes = tuple(f"{name}={jobs_dir}/".encode() for name in ("RINGRIFT_JOB_DIR", process_control.SHIM_VARIABLE))
    try:
        lineage = [pid, *(parent.pid for parent in psutil.Process(pid).parents())]
    except psutil.Error:
        return ""
    for ancestor_pid in lineage:
        try:
            environment = Path(f"/proc/{ancestor_pid}/environ").read_bytes()
        except OSError:
            continue
        for entry in environment.split(b"\0"):
            if entry.startswith(prefixes):
                folder = entry.partition(b"=")[2][len(os.fsencode(jobs_dir)) + 1 :].partition(b"/")[0]
                return unquote(os.fsdecode(folder)).rpartition("-")[0]
    return ""


def round_with_hysteresis(last: int, now: int, step: int, *, up: bool = True) -> int:
    """Return `last` if `now` is within half a step of it, otherwise `now` rounded up or down to a whole `step`."""
    if abs(now - last) <= step // 2:
        return last
    if up:
        return -(-now // step) * step
    return now // step * step


def build_gpu_report(gpu: Gpu, reading: GpuReading | None, foreign: int, before: Gpu | None) -> Gpu:
    """Return the GPU record to report to the cluster, with rounded measurements. `before` is the previous report."""
    last = before or Gpu(uuid=gpu.uuid)
    if reading is None:
        return gpu
    return replace(
        gpu,
        foreign_bytes=min(round_with_hysteresis(last.foreign_bytes, foreign, FOREIGN_STEP_BYTES), gpu.memory_bytes),
        busy_percent=round_with_hysteresis(last.busy_percent, reading.utilization_percent or 0, BUSY_STEP_PERCENT),
        temperature_c=round_with_hysteresis(last.temperature_c, reading.temperature_c or 0, TEMPERATURE_STEP_C),
    )

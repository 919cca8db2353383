"""Suspect GPUs, and GPU memory that programs outside the cluster use. Pure but for /proc.

A suspect GPU is drained for a while, without the others of its node:

    suspect for          when
    an XID               at once, unless the GPU works on after it (`xids`)
    slow clocks          the hardware slowed it down at several scans in a row
    failures             jobs of several items in a row failed on it with CUDA errors, none succeeded in between, and
                         the programs are not to blame (`devices_to_blame`)

    memory in use = our jobs + foreign programs + what the driver assigns to no process

The last part belongs to our job while one has the GPU, since in a container NVML may show no process. Otherwise it is
foreign, above what drivers keep for themselves. In a container NVML reports pids of the host, which cannot be looked
up. There a program is foreign, until it ends, when it was on the GPU while no job of ours had it.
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
from executors.machine.gpu.xids import DrainSpan
from executors.machine.host import GIB
from executors.process import control as process_control
from statemachine.schema.jobs import Actual, Job
from statemachine.state import State
from statemachine.types import Gpu

#: scans in a row at which the hardware slowed a GPU down
SLOW_SCANS = 5
#: different items in a row that failed on a GPU with CUDA errors
FAILED_ITEMS = 3
#: how many failures of one GPU are compared, with how many of the newest jobs of the cluster
MAX_FAILURES = 16
MAX_JOBS = 5_000
#: memory that may be in use although no program is (driver contexts)
DRIVER_BYTES = 1 * GIB
#: the kernel's fixed name of the initial pid namespace
INITIAL_PID_NAMESPACE = "pid:[4026531836]"
#: steps in which values are reported: a value is sent again when it is more than half a step away
FOREIGN_STEP_BYTES = 1 * GIB
BUSY_STEP_PERCENT = 25
HEAT_STEP_C = 10


class Doubt(NamedTuple):
    """Why a GPU is suspect, and whether it stays out of service until somebody has looked after it."""

    reason: str
    until_lifted: bool = False


class GpuFailure(NamedTuple):
    """A job that failed with a CUDA error: its item, its template, and when it was assigned (cluster time)."""

    work: str
    template: str
    granted_at_ms: int


def devices_to_blame(state: State, peer: str, failed: Mapping[str, Collection[GpuFailure]]) -> dict[str, str]:
    """GPUs of a peer, rather than the programs, that are to blame for failures in a row; UUID to reason.

    since the first of these failures, on other GPUs         here              to blame
    one of the programs succeeded or counted something       any               the device
    one of them failed as well                               any               the programs
    nothing is known                                         several programs  the device
    nothing is known                                         one program       none yet
    """
    jobs = list(islice(reversed(state.jobs.values()), MAX_JOBS)) if failed else []
    blamed = {}
    for uuid, failures in failed.items():
        templates = {failure.template for failure in failures}
        since_ms = min(failure.granted_at_ms for failure in failures)
        others = (job for job in jobs if job.gpus and (job.peer != peer or uuid not in job.gpus))
        works, fails = _results_elsewhere(state, others, templates, since_ms)
        if works or (not fails and len(templates) > 1):
            items = ", ".join(failure.work for failure in failures)
            blamed[uuid] = f"cuda: jobs of {len(failures)} items in a row failed on it, {items}"[:256]
    return blamed


def _results_elsewhere(
    state: State, jobs: Iterable[Job], templates: Collection[str], since_ms: int
) -> tuple[bool, bool]:
    """Whether one of the programs worked, and whether one failed, in jobs assigned since then."""
    works = fails = False
    for job in jobs:
        item = state.work.get(job.work) if job.granted_at_ms >= since_ms else None
        if item is None or item.spec.template not in templates:
            continue
        failed = job.actual is Actual.FAILED
        works = works or job.actual is Actual.SUCCEEDED or (not failed and any(job.counts.values()))
        fails = fails or (failed and job.error_class in ("cuda", "user"))
    return works, fails


class SuspectGpus:
    """Collects what makes GPUs suspect. `doubts` has those to be drained, by UUID."""

    def __init__(self) -> None:
        self.doubts: dict[str, Doubt] = {}
        self._slow: dict[str, int] = {}
        self._failed: dict[str, dict[str, GpuFailure]] = {}

    def event(self, uuid: str, xid: int) -> None:
        found = xids.advice(xid)
        if found.drain is not DrainSpan.NONE and not (uuid in self.doubts and self.doubts[uuid].until_lifted):
            reason = f"xid {xid}: the driver reported a critical error; NVIDIA says: {found.text}"
            self.doubts[uuid] = Doubt(reason, found.drain is DrainSpan.UNTIL_LIFTED)

    def clocks(self, uuid: str, slowdown: str) -> None:
        """Count one scan; `slowdown` is empty when nothing slows the GPU down."""
        self._slow[uuid] = self._slow.get(uuid, 0) + 1 if slowdown else 0
        if self._slow[uuid] >= SLOW_SCANS:
            self._slow[uuid] = 0
            self.doubts.setdefault(uuid, Doubt(f"slow: {slowdown} at {SLOW_SCANS} scans in a row"))

    def ended(self, job: Job, template: str, *, succeeded: bool, over_cuda: bool) -> None:
        """A job ended on its GPUs; `over_cuda`: it failed with a CUDA error other than lack of memory."""
        for uuid in job.gpus:
            if succeeded:
                self._failed.pop(uuid, None)
            elif over_cuda:
                failures = self._failed.setdefault(uuid, {})
                if len(failures) < MAX_FAILURES:
                    failures.setdefault(job.work, GpuFailure(job.work, template, job.granted_at_ms))

    def to_compare(self) -> dict[str, tuple[GpuFailure, ...]]:
        """GPUs on which enough items failed in a row, for `devices_to_blame`."""
        return {u: tuple(items.values()) for u, items in self._failed.items() if len(items) >= FAILED_ITEMS}

    def blame(self, devices: Mapping[str, str]) -> None:
        """Make GPUs suspect; their failures are not counted again."""
        for uuid, reason in devices.items():
            self._failed.pop(uuid, None)
            self.doubts.setdefault(uuid, Doubt(reason))

    def drained(self, uuid: str) -> None:
        """The cluster has drained the GPU, or does not know it any more."""
        self.doubts.pop(uuid, None)


@dataclass(frozen=True, slots=True)
class Telemetry:
    """One device in full, for /metrics."""

    gpu: Gpu
    reading: GpuReading | None
    #: memory of programs outside the cluster
    foreign_bytes: int
    #: the memory of an ended job is not free yet
    settling: bool
    #: memory by job, where that is known
    jobs: Mapping[str, int] = field(default_factory=dict)


def foreign_memory(reading: GpuReading, is_ours: Callable[[int], bool], busy: bool) -> int:
    """GPU memory that programs outside the cluster use. `busy`: a job of ours has the GPU."""
    named = sum(used or 0 for _, used in reading.processes)
    foreign = sum(used or 0 for pid, used in reading.processes if not is_ours(pid))
    unnamed = reading.used_bytes - named
    if not busy and unnamed > DRIVER_BYTES:
        foreign += unnamed
    return foreign


class ForeignPrograms:
    """Foreign programs on each GPU, inside a container, by their pids on the host."""

    def __init__(self) -> None:
        self._known: dict[str, frozenset[int]] = {}

    def seen(self, uuid: str, reading: GpuReading, busy: bool) -> frozenset[int]:
        """The foreign programs of one scan. `busy`: a job of ours has the GPU, or has just ended."""
        there = frozenset(pid for pid, _ in reading.processes)
        self._known[uuid] = there & self._known.get(uuid, frozenset()) if busy else there
        return self._known[uuid]


def in_container() -> bool:
    """Whether this process has a pid namespace of its own."""
    try:
        return Path("/proc/self/ns/pid").readlink().name != INITIAL_PID_NAMESPACE
    except OSError:
        return False


def memory_of_jobs(
    reading: GpuReading, foreign: int, holders: Collection[str], job_of: Callable[[int], str]
) -> dict[str, int]:
    """GPU memory by job; empty where nobody can tell. `holders` are the jobs that have the GPU."""
    found: Counter[str] = Counter()
    for pid, used in reading.processes:
        if used and (job := job_of(pid)):
            found[job] += used
    if not found and len(holders) == 1:
        # Such as in a container: all that is no stranger's is its own.
        return {job: max(reading.used_bytes - foreign, 0) for job in holders}
    return dict(found)


def job_of(pid: int, jobs_dir: Path) -> str:
    """The job of a process: it or an ancestor has a job directory in `jobs_dir` in its environment; else empty."""
    marks = tuple(f"{name}={jobs_dir}/".encode() for name in ("RINGRIFT_JOB_DIR", process_control.SHIM_VARIABLE))
    try:
        lineage = [pid, *(parent.pid for parent in psutil.Process(pid).parents())]
    except psutil.Error:
        return ""
    for number in lineage:
        try:
            environment = Path(f"/proc/{number}/environ").read_bytes()
        except OSError:
            continue
        for entry in environment.split(b"\0"):
            if entry.startswith(marks):
                folder = entry.partition(b"=")[2][len(os.fsencode(jobs_dir)) + 1 :].partition(b"/")[0]
                return unquote(os.fsdecode(folder)).rpartition("-")[0]
    return ""


def round_to_step(last: int, now: int, step: int, *, up: bool = True) -> int:
    """The last reported value while `now` is within half a step of it, else the next step up (or down)."""
    if abs(now - last) <= step // 2:
        return last
    return -(-now // step) * step if up else now // step * step


def reported_gpu(gpu: Gpu, reading: GpuReading | None, foreign: int, before: Gpu | None) -> Gpu:
    """A GPU as the cluster gets it; `before` is what it got last."""
    last = before or Gpu(uuid=gpu.uuid)
    if reading is None:
        return gpu
    return replace(
        gpu,
        foreign_bytes=min(round_to_step(last.foreign_bytes, foreign, FOREIGN_STEP_BYTES), gpu.memory_bytes),
        busy_percent=round_to_step(last.busy_percent, reading.utilization_percent or 0, BUSY_STEP_PERCENT),
        temperature_c=round_to_step(last.temperature_c, reading.temperature_c or 0, HEAT_STEP_C),
    )

"""Scans an agent's GPUs, keeps jobs off those that are not ready, and asks the cluster to drain suspect GPUs.

After a job finishes, its GPU is not reused until its memory is free (see `gpu.memory_tracker`). No job starts on a
suspect GPU while the request to drain it is pending.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Collection, Mapping
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from executors.agent.resources import NodeResources
from executors.agent.runtime_state import AgentRuntimeState
from executors.machine.gpu import memory_use, reports
from executors.machine.gpu.health import GpuTelemetry, SuspectGpuTracker, find_gpus_causing_failures
from executors.machine.gpu.memory_tracker import GpuMemoryTracker
from executors.machine.gpu.memory_use import ExternalGpuMemory
from executors.machine.gpu.nvml import GpuScanner, GpuScanResult
from executors.packages.torch_installation import GpuDriver
from statemachine.types import Gpu, GpuSharing

log = logging.getLogger(__name__)


class _Observation(NamedTuple):
    scan: GpuScanResult
    measured_s: float
    #: The job of each listed process that belongs to a current or finished job.
    job_by_pid: Mapping[int, str]


class GpuMonitor:
    """Watches the GPUs of one agent's machine."""

    def __init__(self, resources: NodeResources, runtime: AgentRuntimeState, scanner: GpuScanner) -> None:
        self.suspects = SuspectGpuTracker()
        self.last_scan = GpuScanResult()
        #: Telemetry of all GPUs as of the last scan, for /metrics.
        self.telemetry: tuple[GpuTelemetry, ...] = ()
        #: The GPUs that drive a desktop or are in exclusive compute mode, by UUID.
        self.gpu_sharing: dict[str, GpuSharing] = {}
        self._resources = resources
        self._runtime = runtime
        self._scanner = scanner
        #: The scanner does not support concurrent calls.
        self._scan_lock = asyncio.Lock()
        self._next_scan_s = 0.0
        #: The GPU of an Apple machine, which NVML does not detect.
        self._metal: tuple[Gpu, ...] = ()
        #: The last reported state of each GPU, by UUID.
        self._reported: dict[str, Gpu] = {}
        create_tracker = partial(GpuMemoryTracker, in_container=memory_use.is_in_container())
        self._trackers: defaultdict[str, GpuMemoryTracker] = defaultdict(create_tracker)

    @property
    def unavailable_gpus(self) -> frozenset[str]:
        """The GPUs on which no job may start: their memory is not yet free, or they are suspect but not yet drained."""
        return self._list_settling_gpus() | frozenset(self.suspects.suspicions)

    @property
    def single_process_gpus(self) -> frozenset[str]:
        """The GPUs in exclusive compute mode."""
        return frozenset(uuid for uuid, sharing in self.gpu_sharing.items() if sharing.single_process)

    def list_gpu_reports(self) -> tuple[Gpu, ...]:
        """Return the GPUs of the last scan as the cluster should see them."""
        gpus = (self._reported[gpu.uuid] for gpu in self.last_scan.gpus)
        return tuple(replace(gpu, fault=gpu.fault or self._trackers[gpu.uuid].fault) for gpu in gpus)

    def scan_at_startup(self, metal: tuple[Gpu, ...]) -> None:
        """Scan the GPUs for the first time. Blocking."""
        self._metal = metal
        observation = self._observe_gpus()
        # Jobs of the previous agent may be running on any GPU, so this scan must not become a baseline.
        self.record_job_started_on_gpus([gpu.uuid for gpu in observation.scan.gpus])
        self._apply_observation(observation, frozenset(), {})
        self._trackers.clear()
        self._next_scan_s = 0.0
        if absent_reason := self.last_scan.absent:
            level = logging.WARNING if self.last_scan.gpus else logging.INFO
            log.log(level, "event=no_gpus reason=%s", absent_reason)

    async def scan_if_due(self, jobs_by_gpu: Mapping[str, Collection[str]]) -> None:
        """Scan the GPUs if the interval has elapsed or a GPU's memory has yet to be freed."""
        async with self._scan_lock:
            if self._list_settling_gpus() or self._resources.clock.boot_s() >= self._next_scan_s:
                await self._scan_gpus(jobs_by_gpu)

    async def prepare_gpus_for_job(self, gpus: Collection[str], jobs_by_gpu: Mapping[str, Collection[str]]) -> None:
        """Measure the baseline of the GPUs that are idle, and record that a job starts on all of `gpus`."""
        async with self._scan_lock:
            if any(self._trackers[uuid].is_idle for uuid in gpus):
                await self._scan_gpus(jobs_by_gpu)
            self.record_job_started_on_gpus(gpus)

    def describe_driver(self) -> GpuDriver:
        scan = self.last_scan
        return (
            GpuDriver(scan.cuda, ",".join(gpu.part_of or gpu.uuid for gpu in scan.gpus)) if scan.gpus else GpuDriver()
        )

    def record_job_started_on_gpus(self, gpus: Collection[str]) -> None:
        for uuid in gpus:
            self._trackers[uuid].record_job_start()

    def record_job_ended_on_gpus(self, gpus: Collection[str]) -> None:
        """Record that the last job on these GPUs has finished. The GPUs are reused once their memory is free."""
        for uuid in gpus:
            self._trackers[uuid].record_last_job_end(self._resources.clock.boot_s())

    def _list_settling_gpus(self) -> frozenset[str]:
        return frozenset(uuid for uuid, tracker in self._trackers.items() if tracker.is_settling)

    async def _scan_gpus(self, jobs_by_gpu: Mapping[str, Collection[str]]) -> None:
        # A scan says nothing about the memory of a job that ends while the scan is in progress.
        settling_gpus = self._list_settling_gpus()
        observation = await self._resources.run_in_disk_pool(self._observe_gpus)
        self._apply_observation(observation, settling_gpus, jobs_by_gpu)

    def _observe_gpus(self) -> _Observation:
        """Query the driver, and find the jobs of the processes that it lists. Blocking."""
        started_s = self._resources.clock.boot_s()
        scan = self._scanner.scan()
        if not scan.gpus:
            scan = GpuScanResult(self._metal, absent=scan.absent)
        jobs_dir = self._resources.data_dir / "jobs"
        pids = {pid for reading in (scan.readings or {}).values() for pid, _ in reading.processes}
        job_by_pid = {pid: job for pid in pids if (job := memory_use.find_job_of_process(pid, jobs_dir))}
        return _Observation(scan, started_s - scan.age_s, job_by_pid)

    def _apply_observation(
        self, observation: _Observation, settling_gpus: frozenset[str], jobs_by_gpu: Mapping[str, Collection[str]]
    ) -> None:
        scan, job_by_pid = observation.scan, observation.job_by_pid
        reported, gpu_sharing, telemetry = {}, {}, []
        for gpu in scan.gpus:
            tracker = self._trackers[gpu.uuid]
            reading = (scan.readings or {}).get(gpu.uuid)
            external = ExternalGpuMemory()
            memory_by_job: dict[str, int] = {}
            if reading is not None:
                job_pids = [pid for pid, _ in reading.processes if pid in job_by_pid]
                if gpu.uuid in settling_gpus:
                    tracker.check_memory_release(reading, job_pids, observation.measured_s)
                external = tracker.attribute_memory(reading, job_pids)
                if not tracker.is_idle:
                    holders = jobs_by_gpu.get(gpu.uuid, ())
                    memory_by_job = memory_use.compute_gpu_memory_by_job(
                        reading, external.total_bytes, holders, job_by_pid
                    )
                self.suspects.record_clock_throttling(gpu.uuid, reading.slowdown)
            elif gpu.uuid in settling_gpus and not gpu.fault:
                tracker.stop_waiting()  # Without a memory reading, there is nothing to wait for.
            reported[gpu.uuid] = reports.build_gpu_report(gpu, reading, external, self._reported.get(gpu.uuid))
            if reading is not None:
                gpu_sharing[gpu.uuid] = reports.build_gpu_sharing_report(reported[gpu.uuid], reading, external)
            telemetry.append(GpuTelemetry(gpu, reading, external.total_bytes, tracker.is_settling, memory_by_job))
        for device, xid in scan.xids:
            for gpu in scan.gpus:
                if device in (gpu.uuid, gpu.part_of):
                    self.suspects.record_xid_event(gpu.uuid, xid)
        for uuid in settling_gpus - reported.keys():
            del self._trackers[uuid]  # The device was removed.
        self.last_scan = scan
        self.telemetry = tuple(telemetry)
        self.gpu_sharing = {uuid: sharing for uuid, sharing in gpu_sharing.items() if sharing != GpuSharing()}
        self._reported = reported
        self._next_scan_s = self._resources.clock.boot_s() + self._resources.options.gpu_scan_every_s

    async def drain_suspect_gpus(self) -> None:
        """Ask the cluster to drain suspect GPUs. Raises ReplicaError."""
        if failed := self.suspects.list_repeated_failures_by_gpu():
            blamed = await self._resources.replica.read(
                partial(find_gpus_causing_failures, peer=self._resources.peer, failed=failed)
            )
            self.suspects.mark_gpus_suspect(blamed)
        if not self.suspects.suspicions:
            return
        drains = self.suspects.build_drains(self._resources.peer, self._runtime.timing.gpu_suspect_ms)
        await self._resources.replica.propose(drains)
        for drain in drains:
            log.warning("event=gpu_drained gpu=%s for_ms=%d reason=%s", drain.gpu, drain.for_ms, drain.reason)
            self.suspects.clear_suspicion(drain.gpu)

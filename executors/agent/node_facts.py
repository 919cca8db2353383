"""Periodic work of an agent: facts of the node, GPUs between jobs, old files.

A GPU whose job has ended is not used again before NVML shows that its memory is free. When that takes too long, the GPU
is reported with a fault until it is. A suspect GPU is not used again before the cluster has drained it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from executors.agent.context import AgentContext
from executors.jobs.job_dir import sweep_checkpoints
from executors.jobs.logs import Logs
from executors.machine import host
from executors.machine.gpu import health
from executors.machine.gpu.health import SuspectGpus, Telemetry, devices_to_blame
from executors.machine.gpu.nvml import GpuReading, Scan, Scanner
from statemachine.commands.peers import DrainGpu
from statemachine.replica import ReplicaError
from statemachine.types import Gpu, MachineLoad, PeerFacts

log = logging.getLogger(__name__)

#: GPU memory that may stay in use after a job (driver contexts of other programs)
GPU_SLACK_BYTES = 512 * 1024 * 1024
GPU_SETTLE_S = 30.0
SWEEP_EVERY_S = 60.0
LOAD_EVERY_S = 60.0
#: a step in which the load is reported, so that it is sent seldom
CPU_STEP_PERCENT = 20


class NodeFacts:
    """One for an agent. `facts` and `sweep` are called every few seconds."""

    def __init__(
        self, context: AgentContext, gpus: Scanner, held_gpus: Callable[[], Mapping[str, Collection[str]]]
    ) -> None:
        """`held_gpus` returns the GPUs that jobs of this node have, with these jobs."""
        self.suspects = SuspectGpus()
        #: all GPUs as of the last scan, for /metrics
        self.telemetry: tuple[Telemetry, ...] = ()
        self._held_gpus = held_gpus
        #: the GPU of an Apple machine, which NVML does not know
        self._metal: tuple[Gpu, ...] = ()
        #: each GPU as it was last reported
        self._reported: dict[str, Gpu] = {}
        self._disk_free_bytes = 0
        #: CPU and RAM as they were last reported, and when they were measured
        self.load: MachineLoad | None = None
        self._loaded_s = 0.0
        self._context = context
        self._gpus = gpus
        self._low_disk = ""
        self._base = PeerFacts()
        self._scan = Scan()
        self._scanned_s = 0.0
        self._swept_s = 0.0
        #: memory in use while no job of ours had the GPU
        self._idle_bytes: dict[str, int] = {}
        #: None: the pids of the driver are those of this process's namespace
        self._foreign_programs = health.ForeignPrograms() if health.in_container() else None
        #: GPUs whose memory is not free since their job ended, and when that was
        self._settling: dict[str, float] = {}
        #: those of them whose time was over when the last scan began; only a scan can show that memory is not free
        self._overdue: frozenset[str] = frozenset()

    @property
    def unsettled(self) -> frozenset[str]:
        """GPUs on which nothing may start: their memory is not free yet, or they are suspect and not drained yet."""
        return frozenset(self._settling) | frozenset(self.suspects.doubts)

    def first_facts(self) -> PeerFacts:
        """The facts to join with, after a first scan of the GPUs. Blocks."""
        facts, options = self._context.driver.facts(), self._context.options
        self._base = PeerFacts(
            hostname=facts.hostname,
            platform=facts.platform,
            release=options.release,
            cpu_cores=facts.cpu_cores,
            cpu_slots=self._slots(facts.cpu_cores),
            ram_bytes=facts.ram_bytes,
            disk_bytes=facts.disk_bytes,
            labels=options.labels,
            store_bytes=self._context.blobs.quota_bytes,
            feature_level=options.feature_level,
        )
        self._metal = () if options.gpu_grant.is_empty else facts.metal
        self._scan_gpus(frozenset(), None)
        if self._scan.absent:
            log.log(logging.WARNING if self._scan.gpus else logging.INFO, "event=no_gpus reason=%s", self._scan.absent)
        return self._facts()

    def _slots(self, cores: int) -> int:
        options = self._context.options
        if options.cpu_slots is not None:
            return options.cpu_slots
        # The cores reserved for the node count against its CPU quota.
        return max(cores - options.reserve_cpus, 1) if self._context.cpus else cores

    async def facts(self) -> PeerFacts:
        """The present facts. Scans the GPUs when it is time, or while their memory should become free."""
        now, settling = self._context.clock.boot_s(), dict(self._settling)
        self._overdue = frozenset(uuid for uuid, since in settling.items() if now - since >= GPU_SETTLE_S)
        if settling or now - self._scanned_s >= self._context.options.gpu_scan_every_s:
            await self._context.on_disk(self._scan_gpus, frozenset(settling), self._held_gpus())
        return await self._context.on_disk(self._facts)

    def ended(self, gpus: Collection[str]) -> None:
        """The last job on these GPUs has ended; they are used again when their memory is free."""
        for uuid in gpus:
            self._settling.setdefault(uuid, self._context.clock.boot_s())

    def _facts(self) -> PeerFacts:
        floor, disks, was_low = self._context.options.disk_floor, self._context.driver.disks(), bool(self._low_disk)
        shortages = (floor.shortage(disk.free_bytes, disk.total_bytes, was_low) for disk in disks)
        self._low_disk = next(filter(None, shortages), "")
        if bool(self._low_disk) != was_low:
            log.warning("event=disk_low peer=%s detail=%s", self._context.peer, self._low_disk or "there is room again")
        # Without the figures, since every changed byte would be a new fact to send.
        not_ready = self._low_disk.partition(":")[0]
        self._measure_load()
        step = max(self._base.disk_bytes // 50, host.GIB)
        self._disk_free_bytes = health.round_to_step(self._disk_free_bytes, floor.above(disks[0]), step, up=False)
        return replace(
            self._base,
            gpus=tuple(self._with_fault(self._reported.get(gpu.uuid, gpu)) for gpu in self._scan.gpus),
            gpu_driver=self._scan.driver,
            cuda=self._scan.cuda,
            disk_free_bytes=self._disk_free_bytes,
            not_ready=not_ready,
        )

    def _measure_load(self) -> None:
        """Measure CPU and RAM when it is time. Releases below feature level 2 could not read them."""
        now, state = self._context.clock.boot_s(), self._context.replica.live_state()
        if now - self._loaded_s < LOAD_EVERY_S or state is None or state.cluster.feature_level < 2:
            return
        self._loaded_s = now
        load = self._context.driver.load()
        if load is not None:
            busy, free, step = round(load.cpu_busy_percent), load.ram_free_bytes, max(self._base.ram_bytes // 20, 1)
            last = self.load or MachineLoad(0, 0)
            self.load = MachineLoad(
                health.round_to_step(last.cpu_busy_percent, busy, CPU_STEP_PERCENT),
                health.round_to_step(last.ram_free_bytes, free, step, up=False),
            )

    def _with_fault(self, gpu: Gpu) -> Gpu:
        if gpu.fault or not self._is_late(gpu.uuid):
            return gpu
        return replace(gpu, fault="memory: what an ended job used has not come back")

    def _scan_gpus(self, settling: frozenset[str], held: Mapping[str, Collection[str]] | None) -> None:
        """Scan the GPUs; blocks on the driver. `held` are those of our jobs, None when that is not known yet."""
        scan = self._gpus.scan()
        if not scan.gpus:
            scan = Scan(self._metal, absent=scan.absent)
        self._scan, self._scanned_s = scan, self._context.clock.boot_s()
        readings = scan.readings or {}
        seen = []
        for gpu in scan.gpus:
            reading = readings.get(gpu.uuid)
            busy = held is None or gpu.uuid in held or gpu.uuid in settling
            foreign = self._foreign_bytes(gpu.uuid, reading, busy) if reading else 0
            self._reported[gpu.uuid] = health.reported_gpu(gpu, reading, foreign, self._reported.get(gpu.uuid))
            if reading is not None:
                self._settle(gpu.uuid, reading.used_bytes - foreign, gpu.uuid in settling)
                self.suspects.clocks(gpu.uuid, reading.slowdown)
            elif gpu.uuid in settling and not gpu.fault:
                self._settling.pop(gpu.uuid, None)  # without a reading there is nothing to wait for
            jobs = self._memory_of_jobs(reading, foreign, (held or {}).get(gpu.uuid, ())) if reading else {}
            seen.append(Telemetry(gpu, reading, foreign, gpu.uuid in self._settling, jobs))
        for device, xid in scan.xids:
            for gpu in scan.gpus:
                if device in (gpu.uuid, gpu.part_of):
                    self.suspects.event(gpu.uuid, xid)
        known = {gpu.uuid for gpu in scan.gpus}
        for uuid in settling - known:
            self._settling.pop(uuid, None)  # the device was removed; stop tracking it
        self._reported = {uuid: gpu for uuid, gpu in self._reported.items() if uuid in known}
        self.telemetry = tuple(seen)

    def _memory_of_jobs(self, reading: GpuReading, foreign: int, holders: Collection[str]) -> dict[str, int]:
        """GPU memory by job. The driver's pids mean nothing in a container."""
        jobs, known = self._context.data_dir / "jobs", self._foreign_programs is None
        return health.memory_of_jobs(
            reading, foreign, holders, lambda pid: health.job_of(pid, jobs) if known and holders else ""
        )

    def _foreign_bytes(self, uuid: str, reading: GpuReading, busy: bool) -> int:
        """GPU memory of other programs. `busy`: a job of ours has the GPU, or its memory is not free yet."""
        jobs = self._context.data_dir / "jobs"
        if self._foreign_programs is None:
            return health.foreign_memory(reading, lambda pid: bool(health.job_of(pid, jobs)), busy)
        # No process of an ended job lives that long: what remains was started by others during the job.
        foreign = self._foreign_programs.seen(uuid, reading, busy and not self._is_late(uuid))
        return health.foreign_memory(reading, lambda pid: pid not in foreign, busy)

    def _is_late(self, uuid: str) -> bool:
        """Whether the memory of an ended job should be free by now and is not."""
        return uuid in self._overdue and uuid in self._settling

    def _settle(self, uuid: str, ours: int, settling: bool) -> None:
        """Note the memory in use on a GPU; it is free when that is as low as before the job."""
        if not settling:
            self._idle_bytes[uuid] = min(ours, self._idle_bytes.get(uuid, ours))
        elif ours <= self._idle_bytes.get(uuid, 0) + GPU_SLACK_BYTES:
            self._settling.pop(uuid, None)

    async def sweep(self, logs: Logs, held: Sequence[tuple[str, Path]]) -> None:
        """Have suspect GPUs drained, and from time to time delete old job directories and checkpoints.

        `held` has the items and directories of jobs that are not over.
        """
        context, options = self._context, self._context.options
        now = context.clock.boot_s()
        try:
            await self._drain_suspects()
            if now - self._swept_s < SWEEP_EVERY_S:
                return
            self._swept_s = now
            works, folders = [work for work, _ in held], [folder for _, folder in held]
            old = await context.on_disk(logs.sweep, folders, options.logs_kept_s, options.logs_kept_bytes)
            old += await context.on_disk(sweep_checkpoints, context.data_dir, works, options.checkpoints_kept_s)
            if context.projects is not None:
                await context.projects.delete_unused(0.0 if self._low_disk else options.checkpoints_kept_s)
        except (ReplicaError, OSError) as error:
            log.warning("event=maintenance_waits error=%s", error)
            return
        if old:
            log.info("event=old_files_deleted folders=%d", len(old))

    async def _drain_suspects(self) -> None:
        """Have the cluster drain suspect GPUs."""
        if failed := self.suspects.to_compare():
            blamed = await self._context.read(partial(devices_to_blame, peer=self._context.peer, failed=failed))
            self.suspects.blame(blamed)
        if not self.suspects.doubts:
            return
        while_ms = self._context.timing.gpu_suspect_ms
        drains = [
            DrainGpu(self._context.peer, uuid, True, doubt.reason, 0 if doubt.until_lifted else while_ms)
            for uuid, doubt in self.suspects.doubts.items()
        ]
        await self._context.propose(drains)
        for drain in drains:
            log.warning("event=gpu_drained gpu=%s for_ms=%d reason=%s", drain.gpu, drain.for_ms, drain.reason)
            self.suspects.drained(drain.gpu)

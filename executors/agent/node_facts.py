"""Measures the resources of an agent's machine, and deletes its old files."""

from __future__ import annotations

import logging
import math
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from msgspec.structs import replace

from executors.agent.gpu_monitor import GpuMonitor
from executors.agent.resources import NodeResources
from executors.jobs.job_dir import delete_stale_checkpoints
from executors.jobs.logs import JobLogReader
from executors.machine.disk_floor import round_free_bytes
from executors.machine.gang_network import find_interface_address
from executors.machine.gpu.reports import round_with_hysteresis
from executors.process import job_cache
from statemachine.replica import ReplicaError
from statemachine.types import Gpu, MachineLoad, PeerFacts
from statemachine.work.gang_members import NETWORK_LABEL

log = logging.getLogger(__name__)

SWEEP_EVERY_S = 60.0
LOAD_EVERY_S = 60.0
#: CPU load is rounded to this step, so that changes are sent less often.
CPU_STEP_PERCENT = 5


class NodeFactsCollector:
    """Measures the resources of one agent's machine. The agent calls it every few seconds."""

    def __init__(self, resources: NodeResources, gpus: GpuMonitor) -> None:
        self._disk_free_bytes = 0
        #: The last reported CPU and RAM load, and the time at which it was measured.
        self.load: MachineLoad | None = None
        self._load_measured_s = -math.inf
        #: The use of the disk that holds the job directories, as `df` prints it.
        self.disk_percent = 0
        self._resources = resources
        self._gpus = gpus
        self._low_disk = ""
        self._has_gang_address = True
        self._base = PeerFacts()
        self._last_cleanup_s = 0.0

    def measure_initial_facts(self) -> PeerFacts:
        """Scan the GPUs for the first time, and return the node facts to send when joining the cluster. Blocking."""
        facts, options = self._resources.driver.read_host_facts(), self._resources.options
        self._base = PeerFacts(
            hostname=facts.hostname,
            platform=facts.platform,
            release=options.release,
            cpu_cores=facts.cpu_cores,
            cpu_slots=self._count_cpu_slots(facts.cpu_cores),
            ram_bytes=self._limit_memory(facts.ram_bytes),
            disk_bytes=facts.disk_bytes,
            labels=options.labels,
            store_bytes=self._resources.store.blobs.quota_bytes,
            feature_level=options.feature_level,
        )
        self._gpus.scan_at_startup(() if options.gpu_grant.is_empty else facts.metal)
        return self._build_node_facts(self._gpus.list_gpu_reports())

    def _count_cpu_slots(self, cores: int) -> int:
        options = self._resources.options
        if options.cpu_slots is not None:
            return options.cpu_slots
        # The cores reserved for the node count against its CPU quota.
        return max(cores - options.reserve_cpus, 1) if self._resources.cpus else cores

    def _limit_memory(self, size_bytes: int) -> int:
        return min(size_bytes, self._resources.options.ram_bytes or size_bytes)

    async def collect_facts(self, jobs_by_gpu: Mapping[str, Collection[str]]) -> PeerFacts:
        """Return the current node facts. Scan the GPUs if a scan is due or a GPU's memory has yet to be freed."""
        await self._gpus.scan_if_due(jobs_by_gpu)
        # The initial facts have no load, because CPU utilization needs an interval.
        await self._resources.run_in_disk_pool(self._measure_load)
        return await self._resources.run_in_disk_pool(self._build_node_facts, self._gpus.list_gpu_reports())

    def _build_node_facts(self, gpus: tuple[Gpu, ...]) -> PeerFacts:
        floor = self._resources.options.disk_floor
        disks = self._resources.driver.measure_disk_space()
        was_low = bool(self._low_disk)
        shortages = (floor.describe_disk_shortage(disk.free_bytes, disk.total_bytes, was_low) for disk in disks)
        self._low_disk = next(filter(None, shortages), "")
        if bool(self._low_disk) != was_low:
            log.warning(
                "event=disk_low peer=%s detail=%s", self._resources.peer, self._low_disk or "disk space recovered"
            )
        # Omit the byte counts, because every change in free space would otherwise have to be sent to the cluster.
        not_ready = self._low_disk.partition(":")[0]
        self.disk_percent = disks[0].used_percent
        room_bytes = floor.compute_free_bytes_above_threshold(disks[0])
        if not self._resources.identity.store_peer:
            protected_bytes = self._resources.store.blobs.reservations.protected_bytes
            room_bytes = min(room_bytes, max(disks[0].free_bytes - protected_bytes, 0))
        self._disk_free_bytes = round_free_bytes(self._disk_free_bytes, room_bytes, self._base.disk_bytes)
        return replace(
            self._base,
            gpus=gpus,
            gpu_driver=self._gpus.last_scan.driver,
            cuda=self._gpus.last_scan.cuda,
            disk_free_bytes=self._disk_free_bytes,
            not_ready=not_ready,
            labels=(*self._base.labels, *self._build_gang_network_labels()),
        )

    def _build_gang_network_labels(self) -> tuple[str, ...]:
        """Announce the gang network only while its interface has an address. An overlay network may come up late."""
        options = self._resources.options
        if not options.gang_network:
            return ()
        had_address = self._has_gang_address
        self._has_gang_address = bool(find_interface_address(options.gang_interface))
        if had_address and not self._has_gang_address:
            log.warning(
                "event=gang_interface_down interface=%s detail=%s",
                options.gang_interface,
                "the interface is missing or has no IPv4 address, so the node joins no gangs; check gang_interface",
            )
        return (NETWORK_LABEL + options.gang_network,) if self._has_gang_address else ()

    def _measure_load(self) -> None:
        """Measure the CPU and RAM load if due."""
        now = self._resources.clock.boot_s()
        if now - self._load_measured_s < LOAD_EVERY_S:
            return
        self._load_measured_s = now
        load = self._resources.driver.measure_load()
        if load is not None:
            # A cgroup's limit can change at any time, and the free memory refers to the current limit.
            self._base = replace(
                self._base, ram_bytes=self._limit_memory(self._resources.driver.read_host_facts().ram_bytes)
            )
            cpu_percent = round(load.cpu_busy_percent)
            step = max(self._base.ram_bytes // 20, 1)
            previous_load = self.load or MachineLoad(0, 0)
            self.load = MachineLoad(
                round_with_hysteresis(previous_load.cpu_busy_percent, cpu_percent, CPU_STEP_PERCENT),
                round_with_hysteresis(
                    previous_load.ram_free_bytes, self._limit_memory(load.ram_free_bytes), step, up=False
                ),
            )

    async def drain_suspect_gpus_and_delete_old_files(
        self, logs: JobLogReader, held: Sequence[tuple[str, Path]]
    ) -> None:
        """Ask the cluster to drain suspect GPUs, and periodically delete old job directories, checkpoints and caches.

        `held` lists the work ID and directory of each unfinished job.
        """
        resources, options = self._resources, self._resources.options
        now = resources.clock.boot_s()
        try:
            await self._gpus.drain_suspect_gpus()
            if now - self._last_cleanup_s < SWEEP_EVERY_S:
                return
            self._last_cleanup_s = now
            work_ids, folders = [work for work, _ in held], [folder for _, folder in held]
            deleted = await resources.run_in_disk_pool(
                logs.delete_old_job_directories, folders, options.log_retention_s, options.max_total_log_bytes
            )
            deleted += await resources.run_in_disk_pool(
                delete_stale_checkpoints, resources.data_dir, work_ids, options.checkpoint_retention_s
            )
            if resources.store.caches is not None:
                await resources.run_in_disk_pool(self._delete_old_caches, resources.store.caches.caches_dir)
            if resources.store.projects is not None:
                # A build costs more to repeat than a cache, so keep the builds if the caches have freed enough space.
                is_disk_low = await resources.run_in_disk_pool(self._is_disk_still_low)
                await resources.store.projects.delete_unused_builds(
                    0.0 if is_disk_low else options.checkpoint_retention_s
                )
        except (ReplicaError, OSError) as error:
            log.warning("event=maintenance_waits error=%s", error)
            return
        if deleted:
            log.info("event=old_files_deleted folders=%d", len(deleted))

    def _delete_old_caches(self, caches_dir: Path) -> None:
        """Delete the expired job caches, and further unused caches while the disk is low. Blocking."""
        cutoff_s = self._resources.clock.wall_ms() / 1000 - self._resources.options.checkpoint_retention_s
        job_cache.delete_expired_caches(caches_dir, cutoff_s)
        job_cache.delete_caches_while(caches_dir, self._is_disk_still_low)

    def _is_disk_still_low(self) -> bool:
        """Return whether a disk that was low at the last measurement is low now. Blocking."""
        if not self._low_disk:
            return False
        floor = self._resources.options.disk_floor
        disks = self._resources.driver.measure_disk_space()
        return any(floor.describe_disk_shortage(disk.free_bytes, disk.total_bytes, was_low=True) for disk in disks)

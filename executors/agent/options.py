"""`AgentOptions`: the configuration of a node's agent."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.gpu.grant import GpuAllowlist
from executors.machine.host import GIB
from executors.machine.preemption_notice import PreemptionNoticePoller
from executors.storage.fetch import FetchTimeouts
from statemachine.feature_levels import BASE_LEVEL


@dataclass(frozen=True, slots=True)
class AgentOptions:
    """Operator-configurable options of a node's agent. Durations are in seconds and sizes in bytes."""

    #: Number of CPU slots to offer. None means one slot per core that jobs may use.
    cpu_slots: int | None = None
    #: Upper limit of the memory that the node offers. 0 means all memory that its processes may use.
    ram_bytes: int = 0
    #: Number of cores that jobs may not use, so that jobs cannot delay a voter's own work.
    reserve_cpus: int = 0
    labels: tuple[str, ...] = ()
    #: The private network on which the node can join gangs, and its network interface. Empty if it joins none.
    gang_network: str = ""
    gang_interface: str = ""
    #: Whether the node's disk may disappear at any time.
    ephemeral: bool = False
    #: Wall-clock time from which the node accepts no new jobs because its time limit is near. 0 means no limit.
    last_start_ms: int = 0
    #: Wall-clock time at which the node stops its jobs because of its time limit. 0 means no limit.
    stop_jobs_at_ms: int = 0
    release: str = ""
    #: Highest feature level that this release supports.
    feature_level: int = BASE_LEVEL
    #: Maximum number of concurrent job shims. 0 means twice the number of CPU slots and GPUs, but at least 32.
    max_processes: int = 0
    starts_per_s: float = 1000.0
    progress_every_s: float = 30.0
    tick_s: float = 1.0
    upkeep_every_s: float = 5.0
    #: Delay before the self-check is repeated after a failed check or a failed job. 0 disables the self-check.
    self_check_every_s: float = 0.0
    gpu_scan_every_s: float = 60.0
    #: The GPUs of this machine that the node may offer to the cluster.
    gpu_grant: GpuAllowlist = field(default_factory=GpuAllowlist)
    #: A shim kills its job this long before the lease expires.
    margin_s: float = 5.0
    disk_floor: FreeSpaceThreshold = field(default_factory=FreeSpaceThreshold)
    #: Size of the file that the node deletes in order to start on a full disk. 0 means no such file.
    spare_bytes: int = 0
    max_log_bytes: int = 16 * 1024 * 1024
    #: File with secret environment variables for job processes.
    program_env_file: Path | None = None
    log_retention_s: float = 3 * 86_400.0
    max_total_log_bytes: int = 4 * GIB
    #: Retention period for the checkpoints of work items that did not complete on this node, and for unused project
    #: builds and job caches.
    checkpoint_retention_s: float = 7 * 86_400.0
    #: Age at which a file is deleted if the cluster state does not reference it.
    blob_min_age_s: float = 900.0
    #: Combined bandwidth limit for the file transfers that this node initiates. 0 means unlimited.
    transfer_bytes_per_s: float = 0.0
    #: Maximum read rate for verifying the checksums of stored files.
    scrub_bytes_per_s: float = 20_000_000.0
    #: A file that was used within this period is not evicted.
    evict_min_age_s: float = 60.0
    #: Interval between storage maintenance checks.
    storage_every_s: float = 5.0
    #: The source of preemption notices for this machine, and its polling interval.
    notice: PreemptionNoticePoller = field(default_factory=PreemptionNoticePoller)
    notice_every_s: float = 5.0
    fetch_timeouts: FetchTimeouts = field(default_factory=FetchTimeouts)
    request_timeout_s: float = 10.0

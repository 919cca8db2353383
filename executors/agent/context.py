"""The state shared by an agent's jobs and tasks (`AgentContext`), and the agent's configuration (`AgentOptions`)."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass, field
from pathlib import Path
from typing import ParamSpec, TypeVar

from executors.agent.node_programs import ProgramFailureTracker
from executors.agent.project_builds import ProjectBuildCache
from executors.agent.state_db import StateDb, StateDbError
from executors.drivers.base import Driver
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.gpu.grant import GpuAllowlist
from executors.machine.host import GIB, Clock
from executors.machine.preemption_notice import PreemptionNoticePoller
from executors.storage.fetch import ArtifactDownloader, FetchTimeouts
from executors.storage.store import BlobStore
from executors.threads import run_in_thread_pool
from statemachine import queries
from statemachine.commands import Command, encode_command
from statemachine.errors import Result
from statemachine.feature_levels import BASE_LEVEL
from statemachine.queries import ResolvedInput
from statemachine.replica import Replica
from statemachine.settings import Timing
from statemachine.state import State

log = logging.getLogger(__name__)
P = ParamSpec("P")
T = TypeVar("T")

#: Maximum number of commands in one proposal.
BATCH = 200


@dataclass
class AgentContext:
    """The state shared by the jobs and tasks of one agent. Use it only from the agent's event loop."""

    #: Name of the node or SSH host that the agent manages.
    peer: str
    options: AgentOptions
    replica: Replica
    clock: Clock
    state_db: StateDb
    blobs: BlobStore
    #: Thread pool for hashing and large file operations.
    disk: Executor
    #: Thread pool used only to start processes, so that a job start never waits for a large file operation.
    starts: Executor
    data_dir: Path
    #: Driver for the machine on which the jobs run.
    driver: Driver
    #: Triggers the agent's next reconciliation pass.
    wake: Callable[[], None]
    transfers: ArtifactDownloader
    #: Called after a checkpoint has been registered.
    saved: Callable[[], None] = lambda: None
    #: Called with the GPUs of a job whose process has exited.
    freed: Callable[[Collection[str]], None] = lambda gpus: None
    #: CPU cores that jobs may use. Empty means all cores.
    cpus: tuple[int, ...] = ()
    #: Called with the digests of files that the cluster has just registered as stored on this node.
    made: Callable[[Iterable[str]], None] = lambda digests: None
    #: Built code versions of projects, or None if this machine cannot build them.
    projects: ProjectBuildCache | None = None
    #: Tracks the templates and code versions that cannot run on this node.
    programs: ProgramFailureTracker = field(default_factory=ProgramFailureTracker)
    timing: Timing = field(default_factory=Timing)
    #: Time at which the last acknowledged heartbeat was sent. Every lease is measured from this time.
    last_heartbeat_s: float = 0.0
    #: The provider's preemption notice, or empty if there is none.
    notice: str = ""
    #: Job counters since the agent started.
    started: int = 0
    restarted: int = 0
    completed: int = 0
    failed: int = 0

    @property
    def boot_id(self) -> str:
        return self.driver.boot_id

    @property
    def feature_level(self) -> int:
        """The cluster's feature level, or 1 if it is not known yet."""
        state = self.replica.live_state()
        return state.cluster.feature_level if state is not None else BASE_LEVEL

    async def run_in_disk_pool(self, call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        return await run_in_thread_pool(self.disk, call, *args, **kwargs)

    async def read(self, query: Callable[[State], T]) -> T:
        """Run a short, side-effect-free query on the cluster state and return its value. Raises ReplicaError."""
        return (await self.replica.read(query)).value

    async def resolve_file_holders(self, digest: str) -> ResolvedInput:
        """Look up the nodes that currently store a file. Raises ReplicaError."""
        return await self.read(lambda state: queries.resolve_input(state, "", digest))

    async def propose(self, commands: Sequence[Command]) -> tuple[Result, ...]:
        """Commit commands in order in one proposal, and return one result per command. Raises ReplicaError."""
        return (await self.replica.propose([encode_command(command) for command in commands])).results

    async def propose_all(self, commands: Sequence[Command]) -> list[Result]:
        """Commit commands in order, in batches of `BATCH`, and return one result per command. Raises ReplicaError."""
        results: list[Result] = []
        for start in range(0, len(commands), BATCH):
            results += await self.propose(commands[start : start + BATCH])
        return results

    def note(self, write: Callable[[str, int], None], key: tuple[str, int]) -> None:
        """Make a best-effort write to the state database. A failure is only logged: the record just saves work after a
        restart.
        """
        try:
            write(*key)
        except StateDbError as error:
            log.error("event=state_db_write_failed job=%s fence=%d error=%s", *key, error)


@dataclass(frozen=True, slots=True)
class AgentOptions:
    """Operator-configurable options of a node's agent. Durations are in seconds and sizes in bytes."""

    #: Number of CPU slots to offer. None means one slot per core that jobs may use.
    cpu_slots: int | None = None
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
    release: str = ""
    #: Highest feature level that this release supports.
    feature_level: int = BASE_LEVEL
    #: Maximum number of concurrent job shims. 0 means twice the number of CPU slots and GPUs, but at least 32.
    max_processes: int = 0
    starts_per_s: float = 50.0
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
    max_log_bytes: int = 16 * 1024 * 1024
    #: File with secret environment variables for job processes.
    program_env_file: Path | None = None
    logs_kept_s: float = 3 * 86_400.0
    logs_kept_bytes: int = 4 * GIB
    #: Retention period for the checkpoints of work items that did not complete on this node.
    checkpoints_kept_s: float = 7 * 86_400.0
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
    patience: FetchTimeouts = field(default_factory=FetchTimeouts)
    request_timeout_s: float = 10.0

"""`AgentContext`: what the jobs and loops of one agent share. `AgentOptions`: what an operator may choose."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass, field
from pathlib import Path
from typing import ParamSpec, TypeVar

from executors.agent.node_programs import NodePrograms
from executors.agent.project_builds import ProjectBuilds
from executors.agent.state_db import StateDb, StateDbError
from executors.drivers.base import Driver
from executors.machine.disk_floor import DiskFloor
from executors.machine.gpu.grant import GpuGrant
from executors.machine.host import GIB, Clock
from executors.machine.preemption_notice import PreemptionNotice
from executors.storage.fetch import FetchTimeouts, Transfers
from executors.storage.store import BlobStore
from executors.threads import on_thread
from statemachine import queries
from statemachine.commands import Command, encode_command
from statemachine.errors import Result
from statemachine.queries import ResolvedInput
from statemachine.replica import Replica
from statemachine.settings import Timing
from statemachine.state import State

log = logging.getLogger(__name__)
P = ParamSpec("P")
T = TypeVar("T")

#: the most commands in one proposal
BATCH = 200


@dataclass
class AgentContext:
    """One for an agent. Belongs to the agent's event loop."""

    #: the name of the node or SSH host that it speaks for
    peer: str
    options: AgentOptions
    replica: Replica
    clock: Clock
    state_db: StateDb
    blobs: BlobStore
    #: threads for hashing and large files
    disk: Executor
    #: threads that only start processes, so that a start never waits for a large file
    starts: Executor
    data_dir: Path
    #: the machine on which the jobs run
    driver: Driver
    #: starts the next pass of the agent
    wake: Callable[[], None]
    transfers: Transfers
    #: called when a checkpoint has been registered
    saved: Callable[[], None] = lambda: None
    #: called with the GPUs on which a program has ended
    freed: Callable[[Collection[str]], None] = lambda gpus: None
    #: cores that programs may use; empty: any
    cpus: tuple[int, ...] = ()
    #: called with the files that the log now says this peer holds
    made: Callable[[Iterable[str]], None] = lambda digests: None
    #: versions of projects; None where they cannot be built
    projects: ProjectBuilds | None = None
    #: what this node knows of programs
    programs: NodePrograms = field(default_factory=NodePrograms)
    timing: Timing = field(default_factory=Timing)
    #: when the last acknowledged heartbeat was sent; every lease is counted from it
    heard_s: float = 0.0
    #: the provider's notice that it takes the machine away; empty while there is none
    notice: str = ""
    #: jobs since the start of the agent
    started: int = 0
    restarted: int = 0
    completed: int = 0
    failed: int = 0

    @property
    def boot_id(self) -> str:
        return self.driver.boot_id

    @property
    def feature_level(self) -> int:
        """That of the cluster; 1 while it is not known."""
        state = self.replica.live_state()
        return state.cluster.feature_level if state is not None else 1

    async def on_disk(self, call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        return await on_thread(self.disk, call, *args, **kwargs)

    async def read(self, query: Callable[[State], T]) -> T:
        """A short pure query's value. Raises ReplicaError."""
        return (await self.replica.read(query)).value

    async def resolved(self, digest: str) -> ResolvedInput:
        """The present holders of a file. Raises ReplicaError."""
        return await self.read(lambda state: queries.resolve(state, "", digest))

    async def propose(self, commands: Sequence[Command]) -> tuple[Result, ...]:
        """Commit commands together, in order; one result each. Raises ReplicaError."""
        return (await self.replica.propose([encode_command(command) for command in commands])).results

    async def propose_all(self, commands: Sequence[Command]) -> list[Result]:
        """Commit commands in order, a batch in a proposal; one result each. Raises ReplicaError."""
        results: list[Result] = []
        for at in range(0, len(commands), BATCH):
            results += await self.propose(commands[at : at + BATCH])
        return results

    def note(self, write: Callable[[str, int], None], key: tuple[str, int]) -> None:
        """Write something to the state database that saves work after a restart but may be missing."""
        try:
            write(*key)
        except StateDbError as error:
            log.error("event=state_db_write_failed job=%s fence=%d error=%s", *key, error)


@dataclass(frozen=True, slots=True)
class AgentOptions:
    """What an operator may choose for the agent of a node. Spans in seconds, sizes in bytes."""

    #: CPU slots offered; None is one for each core that jobs may use
    cpu_slots: int | None = None
    #: cores that jobs may not use, so that a voter's own work does not wait for theirs
    reserve_cpus: int = 0
    labels: tuple[str, ...] = ()
    release: str = ""
    #: the newest feature level that this release can apply
    feature_level: int = 1
    #: at most this many shims at a time; 0 is twice the slots and GPUs, at least 32
    max_processes: int = 0
    starts_per_s: float = 50.0
    progress_every_s: float = 30.0
    tick_s: float = 1.0
    upkeep_every_s: float = 5.0
    #: how soon the self-check is repeated after it or a job has failed; 0 disables the self-check
    self_check_every_s: float = 0.0
    gpu_scan_every_s: float = 60.0
    #: the GPUs of this machine that the node may offer
    gpu_grant: GpuGrant = field(default_factory=GpuGrant)
    #: shims kill this long before a lease is over
    margin_s: float = 5.0
    disk_floor: DiskFloor = field(default_factory=DiskFloor)
    max_log_bytes: int = 16 * 1024 * 1024
    #: has the secrets that programs need
    program_env_file: Path | None = None
    logs_kept_s: float = 3 * 86_400.0
    logs_kept_bytes: int = 4 * GIB
    #: checkpoints of items that did not complete here
    checkpoints_kept_s: float = 7 * 86_400.0
    #: a file that no row names is deleted at this age
    blob_min_age_s: float = 900.0
    #: bytes a second of all files that the node fetches and sends on its own account; 0 is no bound
    transfer_bytes_per_s: float = 0.0
    #: bytes a second that the check of stored files may read
    scrub_bytes_per_s: float = 20_000_000.0
    #: a file that was used within this time is not evicted
    evict_min_age_s: float = 60.0
    #: how often the stored files are looked after, at most
    storage_every_s: float = 5.0
    #: whether the machine is about to be taken away, and how often that is asked
    notice: PreemptionNotice = field(default_factory=PreemptionNotice)
    notice_every_s: float = 5.0
    patience: FetchTimeouts = field(default_factory=FetchTimeouts)
    request_timeout_s: float = 10.0

"""`NodeResources`: the identity, files, thread pools and connections that an agent uses for its whole life."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import httpx

from executors.agent.artifacts.cache_usage import JobCacheUsage
from executors.agent.artifacts.node_store import NodeStore
from executors.agent.failing_caches import FailingCaches
from executors.agent.options import AgentOptions
from executors.agent.program_secrets import ProgramSecrets
from executors.agent.project_builds import ProjectBuildCache
from executors.agent.replica_client import ReplicaClient
from executors.agent.state_db import StateDb
from executors.drivers.base import Driver
from executors.drivers.local import LocalDriver
from executors.machine import host
from executors.machine.host import Clock
from executors.process import job_cache
from executors.storage.addresses import is_address_usable
from executors.storage.fetch import ArtifactDownloader, ObjectStore
from executors.storage.limits import RateLimiter
from executors.storage.node_watch import NodeWatch
from executors.storage.ownership import StoreOwnership
from executors.storage.store import BlobStore
from statemachine.replica import STALE_VIEW_MS, Replica


@dataclass(frozen=True, slots=True)
class NodeIdentity:
    """The name, address and role under which a node or SSH host joins a cluster."""

    peer: str
    address: str
    role: str
    #: Empty if the node does not know its cluster.
    cluster_id: str = ""
    #: For an SSH host, the name of the gateway node whose artifact store keeps its files. Empty for a node.
    store_peer: str = ""


@dataclass(frozen=True, slots=True)
class NodeResources:
    """The fixed resources of one agent. Create them with `open_node_resources`."""

    identity: NodeIdentity
    options: AgentOptions
    data_dir: Path
    replica: ReplicaClient
    secrets: ProgramSecrets
    clock: Clock
    store: NodeStore
    state_db: StateDb
    failing_caches: FailingCaches
    #: Driver for the machine on which the jobs run.
    driver: Driver
    #: Thread pool used only to start processes, so that a job start never waits for a large file operation.
    start_pool: Executor
    #: CPU cores that jobs may use. Empty means all cores.
    cpus: tuple[int, ...]
    #: The HTTP client that the agent must close, or None if the client belongs to the caller.
    owned_http_client: httpx.AsyncClient | None

    @property
    def peer(self) -> str:
        """The name of the node or SSH host that the agent manages."""
        return self.identity.peer

    @property
    def boot_id(self) -> str:
        return self.driver.boot_id

    async def run_in_disk_pool[**P, T](self, call: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        return await self.store.run_in_disk_pool(call, *args, **kwargs)

    def shut_down_thread_pools(self) -> None:
        """Wait for the thread pools to finish their work, then shut them down. Blocking."""
        if self.store.blobs.pool is self.store.disk_pool:
            self.store.blobs.pool = None  # The artifact store may outlive the agent.
        self.start_pool.shutdown()
        self.store.disk_pool.shutdown()


def open_node_resources(
    identity: NodeIdentity,
    replica: Replica,
    data_dir: Path,
    options: AgentOptions,
    *,
    blobs: BlobStore | None = None,
    http: httpx.AsyncClient | None = None,
    object_store: ObjectStore | None = None,
    driver: Driver | None = None,
    clock: Clock | None = None,
    boot_id: str = "",
) -> NodeResources:
    """Open the resources for one agent, which closes them when it stops. Raises StateDbError and OSError.

    `blobs` is the artifact store, shared with the handler of GET /artifacts/DIGEST. `http` must carry the node's
    credentials. `object_store` is an object store that this node can access. Jobs run on this machine unless `driver`
    runs them elsewhere.
    """
    clock = clock or host.HostClock()
    blobs = blobs or BlobStore(data_dir / "artifacts")
    state_db = _open_state_db(data_dir, identity, blobs)
    (data_dir / "jobs").mkdir(parents=True, exist_ok=True)
    disk_pool = ThreadPoolExecutor(4, "agent-disk")
    start_pool = ThreadPoolExecutor(2, "agent-starts")
    projects = caches = None
    if driver is None:
        driver = LocalDriver(data_dir, disk_pool, start_pool, boot_id, blobs.working_copies)
        caches = JobCacheUsage(data_dir / job_cache.CACHES_DIR, disk_pool, clock)
        projects = ProjectBuildCache(
            data_dir / "projects",
            disk=disk_pool,
            clock=clock,
            boot_id=driver.boot_id,
            disk_floor=options.disk_floor,
            program_env_file=options.program_env_file,
        )
    owned_http_client = None
    if http is None:
        http = owned_http_client = httpx.AsyncClient(timeout=httpx.Timeout(30.0, connect=5.0), trust_env=False)
    limiter = RateLimiter(options.transfer_bytes_per_s)
    transfers = ArtifactDownloader(
        blobs,
        http,
        identity.peer,
        limiter,
        object_store=object_store,
        timeouts=options.fetch_timeouts,
        node_watch=NodeWatch(replica.live_state, lambda: replica.status().contact_age_ms > STALE_VIEW_MS),
        is_address_usable=lambda address: is_address_usable(replica.live_state(), address),
    )
    if blobs.pool is None:
        blobs.pool = disk_pool
    return NodeResources(
        identity=identity,
        options=options,
        data_dir=data_dir,
        replica=ReplicaClient(replica),
        secrets=ProgramSecrets(replica),
        clock=clock,
        store=NodeStore(identity.peer, blobs, transfers, disk_pool, options, projects, caches),
        state_db=state_db,
        failing_caches=FailingCaches(data_dir, caches.caches_dir if caches else None),
        driver=driver,
        start_pool=start_pool,
        cpus=host.list_cpu_cores_for_jobs(options.reserve_cpus),
        owned_http_client=owned_http_client,
    )


def _open_state_db(data_dir: Path, identity: NodeIdentity, blobs: BlobStore) -> StateDb:
    """Open the state database and record the node's cluster in it. Raises StateDbError and OSError."""
    state_db = StateDb(data_dir / "ledger.sqlite")
    if identity.cluster_id:
        if not identity.store_peer:
            # `set_cluster` overwrites the only record of which cluster an earlier release stored its files for.
            StoreOwnership(blobs).record_owner_before_joining_cluster(state_db.cluster_id, identity.cluster_id)
        state_db.set_cluster(identity.cluster_id)
    return state_db

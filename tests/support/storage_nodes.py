"""Several nodes' stores on one state machine: real files, real HTTP on loopback, one process and one event loop."""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import uvicorn

from executors.agent.artifacts.node_store import NodeStore
from executors.agent.artifacts.service import StorageService
from executors.agent.options import AgentOptions
from executors.agent.replica_client import ReplicaClient
from executors.jobs.logs import JobLogReader
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.host import HostClock
from executors.storage.download import Download
from executors.storage.fetch import ArtifactDownloader, FetchTimeouts, NotInObjectStore, ObjectStore
from executors.storage.store import BlobStore
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import NodeFileServices, NodeProcessControl, Services
from ringrift_cluster.protocol.status import AgentStatus
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.peers import JoinPeer
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.queries import ResolvedInput, resolve_input
from statemachine.schema.artifacts import Artifact
from statemachine.types import PeerFacts
from tests.ringrift_cluster.api.conftest import DirectHeartbeats
from tests.support.extensions import EXTENSION_PARTS
from tests.support.memory_cluster import MemoryCluster
from tests.support.memory_replica import MemoryReplica
from tests.support.waiting import wait_until_async

EAGER = AgentOptions(
    disk_floor=FreeSpaceThreshold(0.0, 0),
    storage_every_s=0.02,
    scrub_bytes_per_s=0.0,
    blob_min_age_s=3600.0,
    evict_min_age_s=0.0,
    fetch_timeouts=FetchTimeouts(unreachable_s=5.0, busy_s=140.0, pause_s=0.02),
)
#: Artifact settings with short intervals. Fill in `push_after_ms` with the `%` operator.
RULES = '{"collect_ms": 50, "manifest_age_ms": 100, "push_after_ms": %d}'


async def resume_download(store: ObjectStore, digest: str, target: Path, size_bytes: int) -> bool:
    """Resume a partial download from an object store. Return False if the object does not exist."""
    try:
        await Download(target, size_bytes, asyncio.to_thread).download_remaining_bytes(partial(store.open, digest))
    except NotInObjectStore:
        return False
    return True


class StorageSite:
    """The nodes of one test."""

    def __init__(self, root: Path, url: str, http: httpx.AsyncClient, pool: ThreadPoolExecutor) -> None:
        self.root = root
        self.url = url
        self.http = http
        self.pool = pool
        self.cluster = MemoryCluster(clock=HostClock())
        self.nodes: dict[str, StorageNode] = {}

    def node(
        self,
        name: str,
        *labels: str,
        quota_bytes: int = 0,
        reachable: bool = True,
        role: str = "follower",
        options: AgentOptions = EAGER,
        object_store: ObjectStore | None = None,
    ) -> StorageNode:
        """Add a node, optionally with object store access. An unreachable node only connects outward."""
        address = f"{self.url}/{name}" if reachable else "http://127.0.0.1:1"
        facts = PeerFacts(
            cpu_slots=4,
            labels=(*labels, *([object_store.name] if object_store else [])),
            store_bytes=quota_bytes,
            feature_level=SUPPORTED_FEATURE_LEVEL,
        )
        self.cluster.apply_commands(JoinPeer(name, 1, f"boot-{name}", role, address, facts))
        made = self.nodes[name] = StorageNode(self, name, quota_bytes, options, object_store)
        return made

    def artifact_row(self, digest: str) -> Artifact:
        return self.cluster.state.artifacts[digest]

    def store_nodes(self, digest: str) -> tuple[tuple[str, str], ...]:
        """Return the nodes that can fetch a file from an object store."""
        return resolve_input(self.cluster.state, "", digest).store_nodes

    def set_artifact_rules(self, text: str) -> None:
        self.cluster.apply_commands(ChangeSetting("artifacts", text))

    async def wait_until_downloads_are_counted(self) -> None:
        """Wait until no node is sending a file. A sender updates `sent_bytes` after the receiver has the last byte."""
        gates = [node.services.files.gate for node in self.nodes.values()]
        await wait_until_async(lambda: not any(gate.active_upload_count for gate in gates))

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        _, name, path = scope["path"].split("/", 2)
        await self.nodes[name].app({**scope, "path": f"/{path}"}, receive, send)


class StorageNode:
    def __init__(
        self, site: StorageSite, name: str, quota_bytes: int, options: AgentOptions, object_store: ObjectStore | None
    ) -> None:
        self.site = site
        self.name = name
        self.blobs = BlobStore(site.root / name, site.pool, quota_bytes, options.disk_floor.compute_min_free_bytes)
        self.transfers = ArtifactDownloader(
            self.blobs,
            site.http,
            name,
            object_store=object_store,
            timeouts=options.fetch_timeouts,
            rng=random.Random(f"transfers of {name}"),
        )
        self.replica_client = ReplicaClient(site.cluster)
        store = self.store = NodeStore(name, self.blobs, self.transfers, site.pool, options)
        self.storage = StorageService(store, self.replica_client, HostClock(), random.Random(f"storage of {name}"))
        replica = MemoryReplica(name)
        replica.machine = site.cluster.machine
        self.services = Services(
            replica=replica,
            extensions=EXTENSION_PARTS,
            heartbeats=DirectHeartbeats(replica),
            agent=lambda: AgentStatus(healthy=True),
            files=NodeFileServices(self.blobs, JobLogReader(site.root / name), storage=lambda: self.storage),
            process=NodeProcessControl(lambda order: None),
        )
        self.app = create_app(self.services)

    def create_artifact(self, data: bytes, kind: str = "games") -> str:
        """Create a file that this node produced and stores."""
        digest = self.blobs.add(data)
        self.site.cluster.apply_commands(RegisterArtifact(digest, len(data), kind, "square8_2p", self.name))
        return digest

    async def fetch(self, digest: str) -> Path:
        async def again() -> ResolvedInput:
            return resolve_input(self.site.cluster.state, "", digest)

        return await self.transfers.fetch(await again(), again)


class StaleCluster(MemoryCluster):
    """A stale view of the cluster: proposals are applied, but reads return the state from before any file existed."""

    def __init__(self, cluster: MemoryCluster, peer: str, rules: str) -> None:
        super().__init__()
        row = cluster.state.peers[peer]
        join = JoinPeer(peer, row.incarnation, f"boot-{peer}", "follower", row.address, row.facts)
        self.apply_commands(join, ChangeSetting("artifacts", rules))
        self.propose = cluster.propose  # type: ignore[method-assign]


@asynccontextmanager
async def serve_storage_nodes(root: Path) -> AsyncIterator[StorageSite]:
    """Serve the nodes of a test below http://127.0.0.1:PORT/NAME until the block ends."""
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(4) as pool:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        limits = httpx.Limits(max_connections=400, max_keepalive_connections=100)
        async with httpx.AsyncClient(timeout=10.0, limits=limits) as http:
            made = StorageSite(root, url, http, pool)
            config = uvicorn.Config(made, log_config=None, lifespan="off", timeout_graceful_shutdown=1)
            server = uvicorn.Server(config)
            serving = asyncio.create_task(server.serve(sockets=[listener]))
            try:
                yield made
            finally:
                await http.aclose()
                server.should_exit = True
                await serving


def run_storage_test(root: Path, test: Callable[[StorageSite], Awaitable[None]], seconds: float = 40) -> None:
    """Run `test` against a new site of storage nodes, and fail if it takes longer than `seconds`."""

    async def serve_and_test() -> None:
        async with serve_storage_nodes(root) as site:
            await asyncio.wait_for(test(site), seconds)

    asyncio.run(serve_and_test())


class InProcessNetwork(httpx.AsyncBaseTransport):
    """Carries the requests between the nodes of a site without sockets, and records them."""

    def __init__(self) -> None:
        self.site: StorageSite | None = None
        #: The method and the path of each request, including those to unreachable nodes.
        self.requests: list[tuple[str, str]] = []
        #: Called before each request. A response that it returns replaces the node's.
        self.intercept: Callable[[httpx.Request], Awaitable[httpx.Response | None]] | None = None

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        assert self.site is not None
        self.requests.append((request.method, request.url.path))
        if request.url.host != "site":
            raise httpx.ConnectError("the node is behind NAT")
        response = await self.intercept(request) if self.intercept is not None else None
        return response or await httpx.ASGITransport(self.site).handle_async_request(request)

    def count_requests(self, method: str) -> int:
        return sum(method == sent_method for sent_method, _ in self.requests)


@asynccontextmanager
async def connect_storage_nodes(root: Path) -> AsyncIterator[tuple[StorageSite, InProcessNetwork]]:
    """Like `serve_storage_nodes`, but faster, because no server runs."""
    network = InProcessNetwork()
    with ThreadPoolExecutor(4) as pool:
        async with httpx.AsyncClient(transport=network) as http:
            network.site = StorageSite(root, "http://site", http, pool)
            yield network.site, network


@asynccontextmanager
async def run_storage_maintenance(*nodes: StorageNode) -> AsyncIterator[None]:
    """Run the storage maintenance of these nodes until the block exits."""
    tasks = [asyncio.create_task(node.storage.run()) for node in nodes]
    try:
        yield
        assert not any(task.done() for task in tasks), [task.exception() for task in tasks if task.done()]
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

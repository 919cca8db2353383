"""Voters without Raft and an in-memory network, for testing followers. Any host can be taken down."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from executors.jobs.logs import JobLogReader
from executors.storage.store import BlobStore
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import InterNodeConnections, NodeFileServices, NodeProcessControl, Services
from ringrift_cluster.monitoring.history_store import HistoryStore
from ringrift_cluster.protocol.status import AgentStatus
from ringrift_cluster.raft.entry_buffer import AppliedEntry, EntryBuffer
from ringrift_cluster.replication import protocol
from ringrift_cluster.replication.server import ReplicationApp
from statemachine.entries import encode_entry, replace_commands
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.machine import StateMachine
from statemachine.replica import CommittedProposal
from statemachine.snapshot_format import build_header, freeze_state, write
from statemachine.types import Beat
from tests.support.extensions import EXTENSION_PARTS
from tests.support.memory_replica import MemoryReplica
from tests.support.streaming_transport import Pipe, Streaming


@dataclass(frozen=True)
class FakeSnapshotFile:
    path: Path


class FakeVoter(MemoryReplica):
    """A voter that applies entries at once, keeps a feed window and writes snapshots. `follow` shares a log."""

    def __init__(
        self, node_id: str, directory: Path, *, keep: int = 1000, level: int = SUPPORTED_FEATURE_LEVEL
    ) -> None:
        self.directory = directory
        self.window = EntryBuffer(keep, 1 << 30)
        self.snapshots = 0
        self.beats: list[Beat] = []
        self.followers: list[FakeVoter] = []
        #: The number of Raft indexes without an application entry, as left by no-ops.
        self.gap = 0
        # Last, because raising the level commits an entry to the log stream.
        super().__init__(node_id, level=level)

    def commit(self, commands: Sequence[bytes]) -> CommittedProposal:
        self.proposed += commands
        index = self.machine.index + 1 + self.gap
        self.gap = 0
        self._elapsed_ms += 1
        entry = encode_entry(1, self._elapsed_ms, commands)
        results = self.take(index, entry)
        for other in self.followers:
            other.take(index, entry)
        return CommittedProposal(index, self.reported_status.term, results)

    def pass_time(self, seconds: int) -> None:
        """Advance the cluster clock, with one entry per second."""
        for _ in range(seconds):
            self._elapsed_ms += 1000
            self.commit([])

    def take(self, index: int, entry: bytes) -> tuple[Any, ...]:
        results = self.machine.apply(index, self.reported_status.term, entry)
        public_entry = replace_commands(entry, self.machine.concealed_commands)
        self.window.append(AppliedEntry(index, self.reported_status.term, public_entry, self.machine.chain))
        self.window.notify_subscribers()
        if self._grown is not None:
            self._grown.set()
            self._grown = None
        return tuple(results)

    def adopt(self, machine: StateMachine) -> None:
        self.machine = machine
        self.window.reset_to_snapshot(machine.index)

    def applied_entries_after(self, index: int, limit: int = 1000) -> Sequence[AppliedEntry] | None:
        return self.window.entries_after(index, limit)

    def subscribe(self, wake: Callable[[], None]) -> int:
        return self.window.subscribe(wake)

    def unsubscribe(self, ticket: int) -> None:
        self.window.unsubscribe(ticket)

    async def snapshot_file(self, max_behind: int = 5_000) -> FakeSnapshotFile:
        self.snapshots += 1
        path = self.directory / f"{self.reported_status.node_id}-{self.machine.index}.snap"
        frozen = freeze_state(self.machine)
        with path.open("wb") as out:
            write(frozen, build_header(frozen, self.reported_status.cluster_id, self.reported_status.voters), out)
        frozen.release()
        return FakeSnapshotFile(path)

    async def record(self, beat: Beat) -> int:
        self.beats.append(beat)
        return self.commit(()).index


class FakeNetwork(httpx.AsyncBaseTransport):
    """Routes requests to applications by host. Hosts in `down` refuse connections; `cut` truncates responses."""

    def __init__(self) -> None:
        self.apps: dict[str, Streaming] = {}
        self.down: set[str] = set()
        #: Hosts that receive requests but whose responses are lost.
        self.deaf: set[str] = set()
        self.cut: dict[str, int] = {}
        self.requests: list[httpx.Request] = []
        #: Hosts that do not respond until their event is set.
        self.held: dict[str, asyncio.Event] = {}
        #: the feed's streams, which end when their host goes down
        self._streams: dict[str, list[Pipe]] = {}

    def take_down(self, *hosts: str) -> None:
        """Take the hosts down and interrupt their open streams."""
        self.down.update(hosts)
        for host in hosts:
            for pipe in self._streams.pop(host, []):
                pipe.end(httpx.ReadError(f"{host} went down"))

    def add(self, host: str, app: Any) -> None:
        self.apps[host] = Streaming(app)

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        host = request.url.host
        self.requests.append(request)
        if host in self.down:
            raise httpx.ConnectError(f"{host} is down", request=request)
        if host in self.held:
            await self.held[host].wait()
        response = await self.apps[host].handle_async_request(request)
        if request.url.path == protocol.ENTRIES and isinstance(response.stream, Pipe):
            self._streams.setdefault(host, []).append(response.stream)
            return response
        if host in self.deaf:
            raise httpx.ReadError(f"{host} fell silent", request=request)
        if host in self.cut:
            body = await response.aread()
            return httpx.Response(
                response.status_code, headers=response.headers, stream=_Cut(body, self.cut.pop(host), request)
            )
        return response


class _Cut(httpx.AsyncByteStream):
    def __init__(self, body: bytes, after: int, request: httpx.Request) -> None:
        self._body, self._after, self._request = body, after, request

    async def __aiter__(self) -> AsyncIterator[bytes]:
        yield self._body[: self._after]
        if self._after < len(self._body):
            raise httpx.ReadError("the connection broke", request=self._request)


class LazyApp:
    """An application that is created on its first request, because creation is slow."""

    def __init__(self, make: Callable[[], Any]) -> None:
        self._make = make
        self._app: Any = None

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        if self._app is None:
            self._app = self._make()
        await self._app(scope, receive, send)


def build_services(replica: FakeVoter, urls: dict[str, str], *, token: str | None = None) -> Services:
    """Build the services that a node passes to its HTTP application."""
    return Services(
        replica=replica,
        extensions=EXTENSION_PARTS,
        heartbeats=replica,
        agent=lambda: AgentStatus(True),
        voters=urls,
        history=HistoryStore(replica.directory / "history.sqlite"),
        token=token,
        files=NodeFileServices(BlobStore(replica.directory / "blobs"), JobLogReader(replica.directory)),
        process=NodeProcessControl(lambda order: None),
        links=InterNodeConnections(feed=ReplicationApp(replica, keepalive_interval_s=0.05)),
    )


class FakeVoterGroup:
    """Three voters that share one log on an in-memory network. Voter `a` is the leader."""

    def __init__(
        self, directory: Path, *, keep: int = 1000, token: str | None = None, level: int = SUPPORTED_FEATURE_LEVEL
    ) -> None:
        self.net = FakeNetwork()
        self.voters = {name: FakeVoter(name, directory, keep=keep, level=level) for name in ("a", "b", "c")}
        self.leader = self.voters["a"]
        self.leader.followers = [self.voters["b"], self.voters["c"]]
        self.urls = {name: f"http://{name}:8770" for name in self.voters}
        for name, voter in self.voters.items():
            if voter is not self.leader:
                voter.override_status(leader_id="a", role="voter")
                voter.propose = self.leader.propose  # type: ignore[method-assign]
            self.net.add(name, LazyApp(lambda voter=voter: create_app(build_services(voter, self.urls, token=token))))

    def http(self) -> httpx.AsyncClient:
        return httpx.AsyncClient(transport=self.net)

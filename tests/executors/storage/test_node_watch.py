"""Transfers avoid and leave a frozen node, although its connections stay open."""

from __future__ import annotations

import asyncio
import hashlib
from pathlib import Path

import httpx
import pytest

from executors.storage import node_watch
from executors.storage.batches import fetch_small_files
from executors.storage.fetch import ArtifactDownloader, FetchFailed
from executors.storage.store import BlobStore
from executors.storage.upload import Uploader, UploadFailed
from executors.storage.upload_failures import FAILING_AFTER_S
from statemachine.artifacts.replication import PlannedCopy
from statemachine.commands.peers import ReportPeerConnection
from statemachine.queries import ResolvedInput
from tests.support.state_machine import given, join_node

DATA = b"games"
DIGEST = hashlib.sha256(DATA).hexdigest()
HOLDERS = (("a", "http://a"), ("b", "http://b"))


class Network:
    """Two holders. The first holder that gets a request freezes, and then becomes suspect."""

    def __init__(self, root: Path) -> None:
        self.cluster = given(join_node("a"), join_node("b"))
        self.hosts: list[str] = []
        http = httpx.AsyncClient(transport=httpx.MockTransport(self._respond))
        watch = node_watch.NodeWatch(lambda: self.cluster.state)
        self.transfers = ArtifactDownloader(BlobStore(root), http, "me", node_watch=watch)

    def make_suspect(self, name: str) -> None:
        self.cluster.advance_time(self.cluster.state.timing.suspect_after_ms, beating={"a", "b"} - {name})

    async def _respond(self, request: httpx.Request) -> httpx.Response:
        self.hosts.append(request.url.host)
        if request.url.host == self.hosts[0]:
            self.make_suspect(request.url.host)
            await asyncio.Event().wait()
        return httpx.Response(200, stream=httpx.ByteStream(DATA))


@pytest.fixture
def network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Network:
    monkeypatch.setattr(node_watch, "CHECK_INTERVAL_S", 0.001)
    return Network(tmp_path)


async def test_a_download_leaves_a_frozen_holder_and_then_tries_it_last(network: Network) -> None:
    path = await network.transfers.fetch_file_without_retry(DIGEST, len(DATA), HOLDERS)
    assert path.read_bytes() == DATA
    frozen, healthy = network.hosts
    path.unlink()
    network.transfers.backoff.clear()
    await network.transfers.fetch_file_without_retry(DIGEST, len(DATA), HOLDERS)
    assert network.hosts == [frozen, healthy, healthy]


async def test_a_batch_and_a_single_download_leave_the_only_holder(network: Network) -> None:
    assert await fetch_small_files(network.transfers, [ResolvedInput("", DIGEST, len(DATA), HOLDERS[:1])]) == set()
    with pytest.raises(FetchFailed) as failure:
        await network.transfers.fetch_file_without_retry(DIGEST, len(DATA), HOLDERS[:1])
    assert failure.value.unreachable


async def test_an_upload_leaves_a_frozen_target(network: Network) -> None:
    blobs = network.transfers.blobs
    copy = PlannedCopy(blobs.add(DATA), len(DATA), "model", *HOLDERS[0], sources=())
    with pytest.raises(UploadFailed):
        await Uploader(network.transfers).send(blobs.path_for_digest(DIGEST), copy)


@pytest.mark.parametrize("lost_node", ["target", "sender", "neither"])
async def test_only_failures_between_reachable_nodes_count_as_failing_uploads(tmp_path: Path, lost_node: str) -> None:
    def refuse_connection(request: httpx.Request) -> httpx.Response:
        raise httpx.ConnectError("refused")

    cluster, now_s, is_outage = given(join_node("a")), 0.0, False
    watch = node_watch.NodeWatch(lambda: cluster.state, lambda: is_outage and lost_node == "sender")
    http = httpx.AsyncClient(transport=httpx.MockTransport(refuse_connection))
    transfers = ArtifactDownloader(BlobStore(tmp_path), http, "me", node_watch=watch)
    transfers.clock_s = lambda: now_s
    copy = PlannedCopy(transfers.blobs.add(DATA), len(DATA), "model", *HOLDERS[0], sources=())
    # Two uploads fail during the outage, and one fails just afterwards.
    for is_outage in (True, True, False):
        cluster.apply_steps(ReportPeerConnection("a", 1, disconnected=is_outage and lost_node == "target"))
        now_s += FAILING_AFTER_S
        with pytest.raises(UploadFailed):
            await Uploader(transfers).send(transfers.blobs.path_for_digest(DIGEST), copy)
    assert list(transfers.find_failing_uploads()) == (["a"] if lost_node == "neither" else [])


@pytest.mark.parametrize("lost_node", ["target", "sender"])
def test_an_outage_without_an_upload_ends_the_failures(tmp_path: Path, lost_node: str) -> None:
    cluster, is_outage = given(join_node("a")), False
    watch = node_watch.NodeWatch(lambda: cluster.state, lambda: is_outage and lost_node == "sender")
    transfers = ArtifactDownloader(BlobStore(tmp_path), httpx.AsyncClient(), "me", node_watch=watch)
    transfers.clock_s = lambda: FAILING_AFTER_S
    for failure_s in (0, FAILING_AFTER_S):
        transfers.upload_failures.record_failure("a", "refused", failure_s)
    assert list(transfers.find_failing_uploads()) == ["a"]
    for is_outage in (True, False):
        cluster.apply_steps(ReportPeerConnection("a", 1, disconnected=is_outage and lost_node == "target"))
        assert not transfers.find_failing_uploads()


async def test_a_suspect_node_is_left_only_when_it_is_silent(network: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_watch, "CHECK_INTERVAL_S", 0)  # One check per iteration of the event loop.
    network.make_suspect("a")
    watch, chunks = network.transfers.node_watch, []

    async def receive_chunks_and_hang() -> None:
        async with watch.abort_if_lost("a"):
            for number in range(10):
                watch.record_chunk("a")
                await asyncio.sleep(0)
                chunks.append(number)
            await asyncio.Event().wait()

    with pytest.raises(httpx.ReadTimeout):
        await asyncio.create_task(receive_chunks_and_hang())
    assert len(chunks) == 10

"""Transfers keep only a few chunks in memory, and a holder does not push a file that its target is fetching."""

from __future__ import annotations

import asyncio
import gc
import os
import random
import tracemalloc
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest

from executors.storage import download, upload, upload_progress
from executors.storage.download import OffsetStream
from executors.storage.limits import RateLimiter
from executors.storage.upload import Uploader, UploadFailed
from executors.types import FETCHED_BYTES_HEADER
from ringrift_cluster.api import file_arrival
from ringrift_cluster.client import AsyncClient, Client, Unavailable
from ringrift_cluster.client.operations import files
from ringrift_cluster.client.session import HttpReply, Session, Wait
from statemachine.artifacts.replication import PlannedCopy
from tests.support.storage_nodes import StorageSite, connect_storage_nodes
from tests.support.waiting import wait_until_async

CHUNK_BYTES = 256 * 1024
DATA = random.Random(1).randbytes(8 * CHUNK_BYTES)


class Transfer:
    """A file on the node `holder`, which is to be copied to the node `target`."""

    def __init__(self, site: StorageSite) -> None:
        self.holder, self.target = site.node("holder"), site.node("target")
        self.digest = self.holder.create_artifact(DATA)
        self.path = self.holder.blobs.path_for_digest(self.digest)
        self.url = f"{site.url}/target"
        self.fetched_path = self.target.blobs.partial / f"fetch-{self.digest}"
        #: The methods of the requests that the target has answered.
        self.methods: list[str] = []
        app = self.target.app

        async def record_request(scope: Any, receive: Any, send: Any) -> None:
            await app(scope, receive, send)
            self.methods.append(scope["method"])

        self.target.app = record_request  # type: ignore[assignment]

    async def push(self, *, wait_for_fetch: bool = True) -> upload.UploadOutcome:
        copy = PlannedCopy(self.digest, len(DATA), "games", "target", self.url, sources=())
        return await Uploader(self.holder.transfers).send(self.path, copy, wait_for_fetch=wait_for_fetch)

    @asynccontextmanager
    async def hold_fetch(self, *, fails: bool = False) -> AsyncIterator[None]:
        """Let the target fetch half of the file before the block, and end its fetch after the block."""
        may_end = asyncio.Event()

        async def stream_halves() -> AsyncIterator[bytes]:
            yield DATA[: len(DATA) // 2]
            await may_end.wait()
            if fails:
                raise httpx.ReadError("disconnected")
            yield DATA[len(DATA) // 2 :]

        @asynccontextmanager
        async def open_source(*arguments: object) -> AsyncIterator[OffsetStream]:
            yield 0, stream_halves()

        transfers = self.target.transfers
        transfers._request_file_from_holder = open_source  # type: ignore[method-assign,assignment]
        fetch = asyncio.create_task(transfers.fetch_file_without_retry(self.digest, len(DATA), [("holder", "unused")]))
        await wait_until_async(lambda: self.target.services.files.uploads.count_fetched_bytes(self.digest))
        yield
        may_end.set()
        await asyncio.gather(fetch, return_exceptions=fails)

    def is_stored(self) -> bool:
        return self.target.blobs.path_for_digest(self.digest).read_bytes() == DATA


@pytest.fixture
async def transfer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Transfer]:
    monkeypatch.setattr(upload, "CHUNK_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(upload, "READ_BYTES", CHUNK_BYTES // 2)
    monkeypatch.setattr(upload, "FETCH_POLL_S", 0.001)
    monkeypatch.setattr(upload, "STALLED_FETCH_S", 3600.0)
    monkeypatch.setattr(download, "WRITE_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(files, "PIECE_BYTES", CHUNK_BYTES)
    site = StorageSite(tmp_path, "http://site", None, None)  # type: ignore[arg-type]
    async with httpx.AsyncClient(transport=httpx.ASGITransport(site)) as site.http:
        yield Transfer(site)


@contextmanager
def assert_chunks_are_freed_without_gc() -> Iterator[None]:
    gc.disable()
    tracemalloc.start()
    try:
        yield
        kept_bytes = sum(trace.size for trace in tracemalloc.take_snapshot().traces if trace.size >= CHUNK_BYTES // 2)
    finally:
        tracemalloc.stop()
        gc.enable()
    assert kept_bytes <= 2 * CHUNK_BYTES


async def test_a_push_frees_its_chunks_and_respects_the_bandwidth_limit(transfer: Transfer) -> None:
    class CountingLimiter(RateLimiter):
        async def wait_for_bandwidth(self, size_bytes: int) -> None:
            limited_sizes.append(size_bytes)

    limited_sizes: list[int] = []
    transfer.holder.transfers.limiter = CountingLimiter()
    with assert_chunks_are_freed_without_gc():
        await transfer.push()
    assert transfer.is_stored()
    assert sum(limited_sizes) == len(DATA)


@pytest.mark.parametrize("is_async", [True, False])
async def test_a_client_frees_the_chunks_of_an_upload(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_async: bool
) -> None:
    def answer(request: httpx.Request) -> httpx.Response:
        received_sizes.append(len(request.content))
        body = b'{"digest": "d", "size_bytes": 1, "new": true, "index": 1}'
        if sum(received_sizes) < len(DATA):
            body = b'{"received_bytes": %d, "stored": false}' % sum(received_sizes)
        return httpx.Response(201 if sum(received_sizes) == len(DATA) else 202, stream=httpx.ByteStream(body))

    monkeypatch.setattr(files, "PIECE_BYTES", CHUNK_BYTES)
    received_sizes: list[int] = []
    path, transport = tmp_path / "model", httpx.MockTransport(answer)
    path.write_bytes(DATA)
    async with AsyncClient("http://node", transport=transport) as async_client:
        with Client("http://node", transport=transport) as client, assert_chunks_are_freed_without_gc():
            assert (await async_client.upload(path) if is_async else client.upload(path)) == "d"
    assert sum(received_sizes) == len(DATA)


async def test_a_file_of_another_node_is_served_without_a_retry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(file_arrival, "FETCH_WAIT_S", 3600.0)
    async with connect_storage_nodes(tmp_path) as (site, _):
        site.node("asked")
        digest = site.node("holder").create_artifact(DATA)
        response = await site.http.get(f"{site.url}/asked/artifacts/{digest}?bring=true")
    assert (response.status_code, response.content) == (200, DATA)


async def test_an_unfinished_fetch_names_the_holder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_arrival, "FETCH_WAIT_S", 0)
    async with connect_storage_nodes(tmp_path) as (site, _):
        site.node("asked").storage.start_fetch_for_client = lambda digest: None  # type: ignore[method-assign]
        digest = site.node("silent-holder").create_artifact(DATA)
        response = await site.http.get(f"{site.url}/asked/artifacts/{digest}?bring=true")
    assert response.status_code == 503
    assert "silent-holder" in response.json()["detail"]


async def test_a_node_reports_the_progress_of_a_fetch_to_a_client(
    transfer: Transfer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(file_arrival, "FETCH_WAIT_S", 0)
    transfer.target.storage.start_fetch_for_client = lambda digest: None  # type: ignore[method-assign]
    async with transfer.hold_fetch():
        response = await transfer.holder.site.http.get(f"{transfer.url}/artifacts/{transfer.digest}?bring=true")
    assert response.status_code == 503
    assert 0 < int(response.headers[FETCHED_BYTES_HEADER]) <= len(DATA) // 2


@pytest.mark.parametrize("asked_node", ["storage", "other"])
async def test_a_node_reports_the_progress_of_an_upload_from_behind_nat(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, asked_node: str
) -> None:
    async def stream_chunk() -> AsyncIterator[bytes]:
        yield DATA[:CHUNK_BYTES]

    monkeypatch.setattr(upload_progress, "ACTIVE_UPLOAD_S", 3600.0)
    monkeypatch.setattr(file_arrival, "FETCH_WAIT_S", 0)
    async with connect_storage_nodes(tmp_path) as (site, _):
        storage = site.node("storage", "storage")
        site.node("other")
        digest = site.node("nat", reachable=False).create_artifact(DATA)
        await storage.services.files.uploads.receive_chunk(digest, "nat", 0, len(DATA), stream_chunk())
        response = await site.http.get(f"{site.url}/{asked_node}/artifacts/{digest}?bring=true")
        await asyncio.gather(*site.nodes[asked_node].storage._client_fetches.values())
    assert (response.status_code, int(response.headers[FETCHED_BYTES_HEADER])) == (503, CHUNK_BYTES)


@pytest.mark.parametrize("quota_bytes", [0, 1])
async def test_a_failed_fetch_for_a_client_is_no_error_of_the_node(tmp_path: Path, quota_bytes: int) -> None:
    async with connect_storage_nodes(tmp_path) as (site, _):
        node = site.node("node", quota_bytes=quota_bytes)
        digest = site.node("nat", reachable=False).create_artifact(DATA)
        node.storage.start_fetch_for_client(digest)
        await asyncio.gather(*node.storage._client_fetches.values())
    assert (node.blobs.digests(), node.storage.status().last_error) == (set(), "")


@pytest.mark.parametrize(
    ("read_position", "expected_end_s"),
    [
        (lambda now_s: 0, 30),
        (lambda now_s: min(now_s, 600), 630),
        (lambda now_s: now_s if now_s < 600 else min(now_s - 599, 300), 930),
        (lambda now_s: min(now_s % 25 + 1, 15), 118),
    ],
    ids=["no transfer", "one transfer", "upload and download", "endless restarts"],
)
def test_a_client_waits_as_long_as_the_fetch_of_its_node_advances(
    read_position: Callable[[float], float], expected_end_s: int
) -> None:
    now_s = 0.0
    flow = Session("http://node", retry_s=30.0, clock=lambda: now_s).send_request("GET", "/artifacts/digest")

    def run_flow() -> None:
        nonlocal now_s
        step = next(flow)
        while now_s < 2 * expected_end_s:
            if isinstance(step, Wait):
                now_s += step.seconds
                step = flow.send(None)
            else:
                headers = {FETCHED_BYTES_HEADER: str(int(read_position(now_s)))}
                step = flow.send(HttpReply(503, headers, b'{"code": "saturated", "status": 503}'))

    with pytest.raises(Unavailable):
        run_flow()
    assert now_s == pytest.approx(expected_end_s, abs=10)


async def test_the_push_of_a_truncated_file_fails(transfer: Transfer) -> None:
    transfer.path.chmod(0o644)
    os.truncate(transfer.path, CHUNK_BYTES + 1)
    with pytest.raises(UploadFailed):
        await transfer.push()
    assert transfer.target.blobs.path(transfer.digest) is None


@pytest.mark.parametrize("fetch_fails", [False, True])
async def test_a_push_waits_for_the_fetch_of_its_target(transfer: Transfer, fetch_fails: bool) -> None:
    async with transfer.hold_fetch(fails=fetch_fails):
        push = asyncio.create_task(transfer.push())
        await wait_until_async(lambda: len(transfer.methods) >= 3)
        assert set(transfer.methods) == {"GET"}
    assert await push is (upload.UploadOutcome.SENT if fetch_fails else upload.UploadOutcome.PRESENT)
    assert transfer.is_stored()
    assert ("PUT" in transfer.methods) == fetch_fails


async def test_a_push_pauses_for_a_fetch_that_starts_later(transfer: Transfer) -> None:
    class BlockingLimiter(RateLimiter):
        async def wait_for_bandwidth(self, size_bytes: int) -> None:
            await is_fetching.wait()

    is_fetching = asyncio.Event()
    transfer.holder.transfers.limiter = BlockingLimiter()
    push = asyncio.create_task(transfer.push())
    await wait_until_async(lambda: transfer.methods)
    async with transfer.hold_fetch():
        is_fetching.set()
        await wait_until_async(lambda: len(transfer.methods) >= 4)
    assert await push is upload.UploadOutcome.PRESENT
    assert transfer.methods.count("PUT") == 1


@pytest.mark.parametrize("is_stalled", [True, False])
async def test_a_push_does_not_wait_for_a_stalled_fetch_or_if_it_is_urgent(
    transfer: Transfer, is_stalled: bool
) -> None:
    async with transfer.hold_fetch():
        if is_stalled:
            await wait_until_async(lambda: transfer.fetched_path.stat().st_size == len(DATA) // 2)
            os.utime(transfer.fetched_path, (0, 0))
        await transfer.push(wait_for_fetch=is_stalled)
        assert transfer.is_stored()

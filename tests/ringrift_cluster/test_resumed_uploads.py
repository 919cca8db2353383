"""Clients and nodes continue an upload after a failure, and give up if it cannot advance."""

from __future__ import annotations

import asyncio
import hashlib
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import httpx
import pytest

from executors.backoff import Backoff
from executors.storage import upload, upload_protocol
from executors.storage.upload import UploadBusy, Uploader, UploadFailed
from executors.storage.upload_protocol import NO_RESPONSE, UploadCursor, UploadProgress
from ringrift_cluster.client import AsyncClient, ClientError, Invalid
from ringrift_cluster.client.operations import files
from statemachine.artifacts.replication import PlannedCopy
from tests.support.messages import mentions
from tests.support.storage_nodes import InProcessNetwork, StorageSite, connect_storage_nodes

CHUNK_BYTES = 1_000
DATA = random.Random(1).randbytes(3_500)
DIGEST = hashlib.sha256(DATA).hexdigest()
SENDERS = pytest.mark.parametrize("sender", ["client", "node"])


async def stream_bytes(data: bytes) -> AsyncIterator[bytes]:
    yield data


class Scene:
    """A file that is uploaded to the node `a`. A test replaces `handle_chunk` to inject failures."""

    def __init__(self, site: StorageSite, network: InProcessNetwork) -> None:
        self.site = site
        self.network = network
        self.target = site.node("a")
        self.receiver = self.target.services.files.uploads
        self.path = site.root / "games"
        self.path.write_bytes(DATA)
        #: The offset of each chunk that was sent.
        self.offsets: list[int] = []
        self.handle_chunk: Callable[[httpx.Request], Awaitable[httpx.Response]] = self.deliver
        network.intercept = self.intercept

    async def intercept(self, request: httpx.Request) -> httpx.Response | None:
        if request.method != "PUT":
            return None
        await request.aread()
        first_byte = request.headers["content-range"].removeprefix("bytes ").removeprefix("*/").partition("-")[0]
        self.offsets.append(int(first_byte))
        return await self.handle_chunk(request)

    async def deliver(self, request: httpx.Request) -> httpx.Response:
        return await httpx.ASGITransport(self.site).handle_async_request(request)

    async def deliver_without_overlap(self, request: httpx.Request) -> httpx.Response:
        """Respond like a node of release 0.6, which accepts a chunk only at the end of its partial file."""
        if self.offsets[-1] != self.receiver.count_received_bytes(DIGEST, ""):
            return httpx.Response(409, json={"code": "out_of_step", "status": 409})
        return await self.deliver(request)

    async def store_part(self, data: bytes, start: int = 0) -> None:
        await self.receiver.receive_chunk(DIGEST, "", start, 2 * len(DATA), stream_bytes(data))

    def connect(self, nodes: str = "a", retry_s: float = 0.0) -> AsyncClient:
        addresses = [f"{self.site.url}/{name}" for name in nodes]
        return AsyncClient(addresses, transport=self.network, retry_s=retry_s)

    async def send(self, sender: str) -> None:
        if sender == "client":
            assert await self.connect().upload(self.path) == DIGEST
            assert self.site.artifact_row(DIGEST).holders == ("a",)
        else:
            copy = PlannedCopy(DIGEST, len(DATA), "games", "a", f"{self.site.url}/a", sources=())
            await Uploader(self.target.transfers).send(self.path, copy, staged=True)
        assert self.target.blobs.path_for_digest(DIGEST).read_bytes() == DATA


@pytest.fixture
async def scene(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Scene]:
    monkeypatch.setattr(upload, "CHUNK_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(files, "PIECE_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(upload_protocol, "BACKOFF", Backoff(0.0, 0.0))
    async with connect_storage_nodes(tmp_path) as (site, network):
        yield Scene(site, network)


@SENDERS
async def test_an_upload_advances_although_every_chunk_is_cut(scene: Scene, sender: str) -> None:
    async def cut_chunk(request: httpx.Request) -> httpx.Response:
        if not request.content:
            return await scene.deliver(request)
        await scene.store_part(request.content[:350], scene.offsets[-1])
        raise httpx.WriteError("cut")

    scene.handle_chunk = cut_chunk
    await scene.send(sender)
    assert scene.offsets == list(range(0, 3_501, 350))


@SENDERS
@pytest.mark.parametrize("is_released_node", [False, True])
@pytest.mark.parametrize("part", [DATA[:2_200], bytes(2_200), DATA + b"x"], ids=["intact", "corrupt", "too long"])
async def test_a_repeated_upload_uses_only_an_intact_partial_file(
    scene: Scene, sender: str, part: bytes, is_released_node: bool
) -> None:
    if is_released_node:
        scene.handle_chunk = scene.deliver_without_overlap
    await scene.store_part(part)
    await scene.send(sender)
    has_restarted = CHUNK_BYTES in scene.offsets
    assert has_restarted != DATA.startswith(part)


async def test_games_are_new_once_although_the_last_response_is_lost(scene: Scene) -> None:
    async def lose_last_response(request: httpx.Request) -> httpx.Response:
        response = await scene.deliver(request)
        if response.status_code == 201 and request.content:
            raise httpx.ReadError("cut")
        return response

    scene.handle_chunk = lose_last_response
    results = [await scene.connect().add_games(scene.path, "hex8_2p", 7) for _ in range(2)]
    assert [stored.new for stored in results] == [True, False]
    assert scene.site.artifact_row(DIGEST).counts == {"games": 7}


@pytest.mark.parametrize(("is_node_lost", "holder"), [(False, "a"), (True, "b")])
async def test_a_client_changes_the_node_only_if_that_node_is_lost(
    scene: Scene, is_node_lost: bool, holder: str
) -> None:
    async def fail_third_request(request: httpx.Request) -> None:
        number = len(scene.network.requests)
        if request.url.path.startswith("/a/") and (number == 3 or (number > 3 and is_node_lost)):
            raise httpx.ReadError("cut")

    scene.site.node("b")
    scene.network.intercept = fail_third_request
    await scene.connect("ab", retry_s=3_600.0).upload(scene.path)
    assert scene.site.artifact_row(DIGEST).holders == (holder,)


@SENDERS
@pytest.mark.parametrize(
    ("status", "code", "attempts"),
    [(429, "busy", 4), (422, "digest_mismatch", 2), (507, "no_room", 1), (409, "conflict", 1), (202, "", 1)],
)
async def test_an_upload_without_progress_ends(
    scene: Scene, sender: str, status: int, code: str, attempts: int
) -> None:
    async def refuse(request: httpx.Request) -> httpx.Response:
        body = {"code": code, "status": status} if code else {"received_bytes": 0, "stored": False}
        return httpx.Response(status, json=body)

    scene.handle_chunk = refuse
    with pytest.raises((ClientError, UploadFailed)):
        await scene.send(sender)
    assert len(scene.offsets) == attempts


def test_a_receiver_that_keeps_losing_its_file_is_retried_for_a_limited_time() -> None:
    now_s = 0.0
    cursor = UploadCursor(100, 10, lambda: now_s, retry_s=30.0)
    cursor.record_progress("a", UploadProgress(10, False))
    while now_s < 60 and (pause_s := cursor.record_failure(NO_RESPONSE, "")) is not None:
        assert cursor.should_keep_receiver() == (now_s <= 15)
        now_s += pause_s
        cursor.record_progress("a", UploadProgress(0, False))
        cursor.record_progress("a", UploadProgress(10, False))
    assert 30 <= now_s <= 32


@pytest.mark.parametrize("content", [DATA[:1_500], DATA + b"x", DATA[::-1]], ids=["shorter", "longer", "rewritten"])
async def test_a_file_that_changes_is_named_and_not_stored(scene: Scene, content: bytes) -> None:
    async def change_file(request: httpx.Request) -> httpx.Response:
        scene.path.write_bytes(content)
        return await scene.deliver(request)

    scene.handle_chunk = change_file
    with pytest.raises(Invalid) as raised:
        await scene.send("client")
    assert mentions(str(raised.value), str(scene.path))
    assert (scene.offsets.count(0), scene.target.blobs.digests()) == (1, set())


async def test_a_sender_with_fixed_offsets_can_repeat_its_upload(scene: Scene) -> None:
    await scene.store_part(DATA[:1_700])
    statuses = []
    for start in range(0, len(DATA), CHUNK_BYTES):
        chunk = DATA[start : start + CHUNK_BYTES]
        headers = {"content-range": f"bytes {start}-{start + len(chunk) - 1}/{len(DATA)}"}
        url = f"{scene.site.url}/a/artifacts/{DIGEST}?kind=file"
        response = await scene.site.http.put(url, content=chunk, headers=headers)
        statuses.append(response.status_code)
    assert statuses == [202, 202, 202, 201]


async def test_only_a_silent_request_gives_way_to_a_new_one(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    async def stream_and_hang() -> AsyncIterator[bytes]:
        yield DATA[:300]
        is_hanging.set()
        await asyncio.Event().wait()

    is_hanging = asyncio.Event()
    half_open = asyncio.create_task(scene.receiver.receive_chunk(DIGEST, "", 0, len(DATA), stream_and_hang()))
    await is_hanging.wait()
    monkeypatch.setattr(upload, "SILENT_REQUEST_S", 3_600.0)
    with pytest.raises(ClientError):
        await scene.send("client")
    assert not half_open.done()

    monkeypatch.setattr(upload, "SILENT_REQUEST_S", 0.0)
    assert await scene.connect(retry_s=60.0).upload(scene.path) == DIGEST
    with pytest.raises(UploadBusy):
        await half_open

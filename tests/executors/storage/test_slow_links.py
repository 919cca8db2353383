"""A transfer continues while it advances, and ends when it stalls. The links and the time are simulated."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import pytest

from executors.storage.download import write_stream_chunks
from executors.storage.fetch import ArtifactDownloader, FetchFailed, FetchTimeouts
from executors.storage.limits import PeerBackoff
from executors.storage.store import BlobStore
from executors.storage.upload import STALLED_FETCH_S, Uploader, UploadFailed, UploadOutcome
from statemachine.artifacts.replication import PlannedCopy
from statemachine.queries import ResolvedInput


class SlowUplink(httpx.AsyncBaseTransport):
    """Applies the write timeout to each piece of a request body, as httpx does."""

    def __init__(self, bytes_per_s: int) -> None:
        self._bytes_per_s = bytes_per_s

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        assert isinstance(request.stream, httpx.AsyncByteStream)
        async for piece in request.stream:
            if len(piece) > self._bytes_per_s * request.extensions["timeout"]["write"]:
                raise httpx.WriteTimeout("")
        return httpx.Response(200, json={"received_bytes": 0, "stored": request.method == "PUT"})


@pytest.mark.parametrize("bytes_per_s", [0, 10_000])
async def test_an_upload_fails_only_if_it_stalls(tmp_path: Path, bytes_per_s: int) -> None:
    blobs = BlobStore(tmp_path)
    copy = PlannedCopy(blobs.add(bytes(2_000_000)), 2_000_000, "model", "voter", "http://voter", ())
    async with httpx.AsyncClient(transport=SlowUplink(bytes_per_s), timeout=30) as http:
        uploader = Uploader(ArtifactDownloader(blobs, http))
        with contextlib.nullcontext() if bytes_per_s else pytest.raises(UploadFailed):
            assert await uploader.send(blobs.path_for_digest(copy.digest), copy) is UploadOutcome.SENT


async def test_the_partial_file_of_a_slow_transfer_grows_before_it_counts_as_stalled() -> None:
    now_s = 0.0
    writes: list[bytearray] = []

    async def receive_slowly() -> AsyncIterator[bytes]:
        nonlocal now_s
        for _ in range(3):
            now_s += STALLED_FETCH_S / 2
            yield b"x"

    await write_stream_chunks(receive_slowly(), writes.append, asyncio.to_thread, clock_s=lambda: now_s)
    assert writes == [b"x"] * 3


@pytest.mark.parametrize("stalls", [False, True])
async def test_a_download_survives_any_number_of_interruptions_while_it_advances(tmp_path: Path, stalls: bool) -> None:
    content, now_s = bytes(range(20)), 0.0
    file = ResolvedInput("", hashlib.sha256(content).hexdigest(), len(content), (("voter", "http://voter"),))

    async def send_one_byte(offset: int) -> AsyncIterator[bytes]:
        if not stalls or offset < 10:
            yield content[offset : offset + 1]
        raise httpx.ReadError("")

    def respond(request: httpx.Request) -> httpx.Response:
        offset = int(request.headers.get("range", "0").removeprefix("bytes=").rstrip("-"))
        return httpx.Response(206, headers={"content-range": f"bytes {offset}-"}, content=send_one_byte(offset))

    async def refresh_holders() -> ResolvedInput:
        nonlocal now_s
        now_s += 10
        return file

    async with httpx.AsyncClient(transport=httpx.MockTransport(respond)) as http:
        downloader = ArtifactDownloader(
            BlobStore(tmp_path),
            http,
            backoff=PeerBackoff(lambda: now_s),
            timeouts=FetchTimeouts(pause_s=0),
            clock_s=lambda: now_s,
        )
        with pytest.raises(FetchFailed) if stalls else contextlib.nullcontext():
            assert (await downloader.fetch(file, refresh_holders)).read_bytes() == content

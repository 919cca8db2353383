"""A voter without Raft, its feed, and followers that only read the stream."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Any

import httpx

from ringrift_cluster.replication import protocol
from ringrift_cluster.replication.broadcast import TOKEN_VALID
from ringrift_cluster.replication.protocol import StreamBatch
from ringrift_cluster.replication.server import ReplicationApp
from statemachine.commands import encode_command
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.feature_levels import BASE_LEVEL, SUPPORTED_FEATURE_LEVEL
from tests.support.fake_voters import FakeVoter
from tests.support.follower_replica import encode_add_work
from tests.support.streaming_transport import Pipe, Streaming

ZERO = "00" * 32


class FeedStream:
    """The messages of one stream, read on demand."""

    def __init__(self, chunks: AsyncIterator[bytes], pipe: Pipe) -> None:
        self._chunks = chunks
        self._messages = protocol.MessageDecoder()
        self._ready: list[StreamBatch] = []
        self.pipe = pipe

    async def read_batch(self) -> StreamBatch:
        while not self._ready:
            async with asyncio.timeout(10.0):
                self._ready = self._messages.decode_batches(await anext(self._chunks))
        return self._ready.pop(0)

    async def read_until(self, holds: Callable[[StreamBatch], bool]) -> StreamBatch:
        """Return the next message that satisfies the predicate."""
        while not holds(batch := await self.read_batch()):
            pass
        return batch

    async def read_entry_indexes(self, count: int) -> list[int]:
        """Return the indexes of the next `count` entries."""
        found: list[int] = []
        while len(found) < count:
            found += [frame.index for frame in (await self.read_batch()).frames]
        return found

    async def read_remaining_batches(self) -> list[StreamBatch]:
        """Return all remaining messages until the voter closes the stream."""
        found = []
        while True:
            try:
                found.append(await self.read_batch())
            except StopAsyncIteration:
                return found


class FeedServer:
    """A voter, its feed router, and helpers that send feed requests."""

    def __init__(self, directory: Path, **options: Any) -> None:
        # The log starts empty, and `commit` raises the feature level, so the nth work item has the index n.
        self.voter = FakeVoter("a", directory, keep=options.pop("keep", 1000), level=BASE_LEVEL)
        self.router = ReplicationApp(self.voter, **options)
        #: Whether the clients' token is valid.
        self.is_token_valid = True
        self._app = Streaming(self._admitting)
        self.http = httpx.AsyncClient(transport=self._app, base_url="http://a")

    async def _admitting(self, scope: Any, receive: Any, send: Any) -> None:
        scope["extensions"][TOKEN_VALID] = lambda: self.is_token_valid
        await self.router(scope, receive, send)

    def commit(self, *names: str) -> None:
        for name in names:
            commands = [encode_add_work(name)]
            if self.voter.machine.index == 0:
                commands.insert(0, encode_command(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL)))
            self.voter.commit(commands)

    def chain_at(self, index: int) -> str:
        (found,) = [a for a in self.voter.window.entries_after(index - 1) or [] if a.index == index]
        return found.chain.hex()

    async def request_entries(self, after: int = 0, chain: str = ZERO, **more: Any) -> httpx.Response:
        return await self.http.get("/feed/entries", params={"after": after, "chain": chain, **more})

    async def fetch_batch(self, after: int = 0, chain: str = ZERO) -> StreamBatch:
        """Request a stream of zero duration and return its only message."""
        response = await self.request_entries(after, chain)
        assert response.status_code == 200, response.text
        (batch,) = protocol.MessageDecoder().decode_batches(response.content)
        return batch

    @asynccontextmanager
    async def open_stream(
        self, after: int = 0, chain: str = ZERO, seconds: float = 60.0, cluster: str = ""
    ) -> AsyncIterator[FeedStream]:
        params: dict[str, str | float] = {"after": after, "chain": chain, "seconds": seconds, "cluster": cluster}
        async with self.http.stream("GET", "/feed/entries", params=params) as response:
            assert response.status_code == 200, await response.aread()
            pipe = self._app.pipes[-1]
            async with aclosing(response.aiter_raw()) as chunks:
                yield FeedStream(chunks, pipe)

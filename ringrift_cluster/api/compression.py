"""Compresses large responses with gzip for clients that accept it.

Small responses, live streams and artifacts are never compressed, because that would only delay them.
"""

from __future__ import annotations

import asyncio

from starlette.middleware.gzip import GZipMiddleware
from starlette.responses import Response, StreamingResponse
from starlette.types import Message, Receive, Scope, Send

#: Smaller bodies fit into the first TCP round trip anyway.
MIN_BYTES = 8 * 1024
#: The fastest level. The API's JSON is so repetitive that higher levels save little more.
COMPRESSION_LEVEL = 1


class CompressibleResponse(Response):
    """A response whose body is compressed if it is large and the client accepts gzip."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await GZipMiddleware(super().__call__, MIN_BYTES, COMPRESSION_LEVEL)(scope, receive, send)


class CompressibleStream(CompressibleResponse, StreamingResponse):
    """A large response that is produced in parts."""

    async def stream_response(self, send: Send) -> None:
        async def send_and_yield(message: Message) -> None:
            await send(message)
            # Sending does not suspend while the socket has room, so let other requests run between the parts.
            await asyncio.sleep(0)

        await super().stream_response(send_and_yield)

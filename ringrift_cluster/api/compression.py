"""Compresses large responses with gzip for clients that accept it.

Small responses, live streams and artifacts are never compressed, because that would only delay them.
"""

from __future__ import annotations

import asyncio
import re
import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import aclosing
from typing import cast

from starlette.responses import Response, StreamingResponse

from ringrift_cluster.api.call import RequestContext

#: Smaller bodies fit into the first TCP round trip anyway.
MIN_BYTES = 8 * 1024
#: Larger bodies are compressed in a thread, so that they do not block heartbeats.
THREAD_BYTES = 128 * 1024
HEADERS = {"content-encoding": "gzip", "vary": "accept-encoding"}
#: The fastest level. The API's JSON is so repetitive that higher levels save little more.
COMPRESSION_LEVEL = 1
_GZIP_FORMAT = 16 + zlib.MAX_WBITS
_ZERO_WEIGHT = re.compile(r"q=0(\.0*)?")


def accepts_gzip(call: RequestContext) -> bool:
    """Return whether the request's Accept-Encoding header allows gzip."""
    entries = call.header(b"accept-encoding").lower().replace(" ", "").split(",")
    weights = {name: weight for name, _, weight in (entry.partition(";") for entry in entries)}
    return not _ZERO_WEIGHT.fullmatch(weights.get("gzip", weights.get("*", "q=0")))


async def build_compressible_response(
    call: RequestContext, body: bytes, media_type: str, status: int = 200
) -> Response:
    """Return a response with the body, which is compressed if it is large and the client accepts gzip."""
    if len(body) < MIN_BYTES:
        return Response(body, status, media_type=media_type)
    if not accepts_gzip(call):
        return Response(body, status, {"vary": HEADERS["vary"]}, media_type)
    if len(body) < THREAD_BYTES:
        return Response(zlib.compress(body, COMPRESSION_LEVEL, _GZIP_FORMAT), status, HEADERS, media_type)
    return Response(
        await asyncio.to_thread(zlib.compress, body, COMPRESSION_LEVEL, _GZIP_FORMAT), status, HEADERS, media_type
    )


def build_compressible_stream(
    call: RequestContext, parts: AsyncIterator[bytes], media_type: str, headers: Mapping[str, str] | None = None
) -> StreamingResponse:
    """Return a large response that is produced in parts. Do not use it for live streams, because gzip buffers data."""
    if accepts_gzip(call):
        return StreamingResponse(
            _gzip_stream_chunks(parts), headers={**(headers or {}), **HEADERS}, media_type=media_type
        )
    return StreamingResponse(parts, headers=headers, media_type=media_type)


async def _gzip_stream_chunks(parts: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    compressor = zlib.compressobj(COMPRESSION_LEVEL, wbits=_GZIP_FORMAT)
    async with aclosing(cast(AsyncGenerator[bytes], parts)):
        async for part in parts:
            if compressed := compressor.compress(part):
                yield compressed
                # Sending does not suspend while the socket has room, so let other requests run between the parts.
                await asyncio.sleep(0)
    yield compressor.flush()

"""A transport that joins the small writes of one event loop iteration."""

from __future__ import annotations

import asyncio
from typing import Any

#: Buffered writes are flushed immediately when they reach this size.
FLUSH_THRESHOLD_BYTES = 16 * 1024


class WriteCoalescingTransport:
    """An asyncio transport that buffers small writes until the end of the current event loop iteration.

    uvicorn writes the headers and the body of a response separately. Without buffering, that costs two system calls,
    two packets and two client wakeups.
    """

    def __init__(self, transport: asyncio.Transport, loop: asyncio.AbstractEventLoop) -> None:
        self._transport = transport
        self._loop = loop
        self._parts: list[bytes] = []
        self._bytes = 0

    def write(self, data: bytes) -> None:
        if not self._parts:
            self._loop.call_soon(self._flush_buffered_writes)
        self._parts.append(data)
        self._bytes += len(data)
        if self._bytes >= FLUSH_THRESHOLD_BYTES:
            self._flush_buffered_writes()

    def write_now(self, data: bytes) -> None:
        """Write `data` after the buffered writes, without waiting for the end of the iteration."""
        if self._parts:
            self._flush_buffered_writes()
        self._transport.write(data)

    def _flush_buffered_writes(self) -> None:
        parts, self._parts, self._bytes = self._parts, [], 0
        if parts:
            self._transport.write(b"".join(parts))

    def write_eof(self) -> None:
        self._flush_buffered_writes()
        self._transport.write_eof()

    def close(self) -> None:
        self._flush_buffered_writes()
        self._transport.close()

    def abort(self) -> None:
        self._parts.clear()
        self._transport.abort()

    def is_closing(self) -> bool:
        return self._transport.is_closing()

    def get_write_buffer_size(self) -> int:
        return self._transport.get_write_buffer_size() + self._bytes

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

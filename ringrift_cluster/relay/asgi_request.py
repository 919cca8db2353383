"""Sends an in-process request to this node's ASGI application and streams the response.

httpx's ASGITransport is unsuitable because it buffers the whole response, which prevents following job logs.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Any, Self

from ringrift_cluster.relay.protocol import CHUNK_BYTES, KEEPALIVE_INTERVAL_S, ResponseHead, TunnelRequest

log = logging.getLogger("ringrift.relay")

#: An ASGI application.
AsgiApp = Callable[[Any, Any, Any], Awaitable[None]]

#: ASGI scope key for the caller identity that the voter verified. Requests from a socket cannot set this key.
RELAYED_CALLER = "ringrift.vouched"
#: Maximum number of unread ASGI messages from the application.
_QUEUE_SIZE = 2


class IncompleteResponse(Exception):  # noqa: N818 - describes a condition
    """The application stopped before completing its response."""


class AsgiRequest:
    """Async context manager for one request. On exit, it signals a client disconnect and cancels the handler."""

    def __init__(self, app: AsgiApp, request: TunnelRequest) -> None:
        self._app = app
        self._request = request
        self._messages: asyncio.Queue[dict[str, Any] | None] = asyncio.Queue(_QUEUE_SIZE)
        self._body_read = False
        self._disconnected = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        self._task = asyncio.create_task(self._run_application(), name="relayed")
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Disconnect from the application, whether or not the response is complete."""
        task = self._task
        assert task is not None
        self._disconnected.set()
        task.cancel()
        await asyncio.wait([task])
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("event=relayed_request_failed path=%s", self._request.path, exc_info=error)

    async def read_response_head(self) -> ResponseHead:
        """Wait for the response status and media type. Raises IncompleteResponse."""
        start = await self._messages.get()
        if start is None or start["type"] != "http.response.start":
            raise IncompleteResponse(f"the handler for {self._request.path} did not send a response")
        headers = {name.lower(): value for name, value in start["headers"]}
        return ResponseHead(start["status"], headers.get(b"content-type", b"").decode("latin-1"))

    async def stream_body_chunks(self) -> AsyncGenerator[bytes]:
        """Yield the body in chunks of bounded size, or an empty chunk after an idle interval.

        Raises IncompleteResponse.
        """
        while True:
            try:
                async with asyncio.timeout(KEEPALIVE_INTERVAL_S):
                    message = await self._messages.get()
            except TimeoutError:
                yield b""
                continue
            if message is None:
                raise IncompleteResponse(f"the response to {self._request.path} was interrupted")
            body = message.get("body", b"")
            if not body:
                yield b""
            for start in range(0, len(body), CHUNK_BYTES):
                yield bytes(body[start : start + CHUNK_BYTES])
            if not message.get("more_body", False):
                return

    async def _run_application(self) -> None:
        request = self._request
        scope = {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.3"},
            "http_version": "1.1",
            "method": request.method,
            "scheme": "http",
            "path": request.path,
            "raw_path": request.path.encode(),
            "query_string": request.query.encode(),
            "root_path": "",
            "headers": [(b"content-type", b"application/json")],
            "client": ("relay", 0),
            "server": None,
            RELAYED_CALLER: request.caller,
        }
        try:
            await self._app(scope, self._receive, self._messages.put)
        finally:
            if not self._disconnected.is_set():
                await self._messages.put(None)

    async def _receive(self) -> dict[str, Any]:
        if not self._body_read:
            self._body_read = True
            return {"type": "http.request", "body": self._request.body, "more_body": False}
        await self._disconnected.wait()
        return {"type": "http.disconnect"}

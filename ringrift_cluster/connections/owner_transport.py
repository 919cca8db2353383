"""An httpx transport that keeps requests away from the other Unix users of this machine."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import anyio.to_thread
import httpx

from ringrift_cluster.connections.local_token import find_local_authorization
from ringrift_cluster.connections.peer_user import can_identify_peers, check_server_user


class OwnerOnlyTransport(httpx.AsyncBaseTransport):
    """Checks the server's user on each new unencrypted loopback connection, and adds the local token if one is needed.

    A refused connection raises httpx.ConnectError, whose message ends with `advice`.
    """

    def __init__(self, transport: httpx.AsyncHTTPTransport, advice: str) -> None:
        self._transport = transport
        self._advice = advice

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        if request.url.scheme == "http":
            request.extensions["trace"] = self._check_new_connection
        if not request.headers.get("authorization") and (authorization := find_local_authorization(request.url.host)):
            request.headers["authorization"] = authorization
        return await self._transport.handle_async_request(request)

    async def aclose(self) -> None:
        await self._transport.aclose()

    async def _check_new_connection(self, event: str, details: Mapping[str, Any]) -> None:
        if event != "connection.connect_tcp.complete":
            return
        stream = details["return_value"]
        connection = stream.get_extra_info("socket")
        try:
            if can_identify_peers():
                check_server_user(connection, self._advice)
            else:
                await anyio.to_thread.run_sync(check_server_user, connection, self._advice)
        except BaseException as error:
            # The pool does not own the stream yet, so it would not close it, even after a cancellation.
            await stream.aclose()
            if isinstance(error, OSError):
                raise httpx.ConnectError(str(error)) from error
            raise

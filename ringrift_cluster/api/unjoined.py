"""Serves HTTP for a node that has no replica yet, because it has not joined the cluster or its disk is unusable.

The responses state why the node is waiting.
"""

from __future__ import annotations

import asyncio
import contextlib
import http
import socket
import ssl
import time
from collections.abc import AsyncIterator, Callable

import msgspec

from ringrift_cluster.api.owner_guards import find_connection_rejection_reason
from ringrift_cluster.connections.limits import build_raw_http_response, build_raw_rejection_response
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.status import Health, Readiness

REQUEST_TIMEOUT_S = 5.0


@contextlib.asynccontextmanager
async def serve_errors_while_node_starts(
    listener: socket.socket,
    tls: ssl.SSLContext | None,
    node_id: str,
    reason: Callable[[], str],
    *,
    checks_user: bool = False,
) -> AsyncIterator[None]:
    """Serve requests on a duplicate of the listening socket during the context. `reason` returns why the node waits.

    If `checks_user` is true, other Unix users get only a rejection.
    """
    started_s = time.monotonic()

    def build_response_for_path(path: bytes) -> bytes:
        message = reason()
        if path == b"/health":
            # The process is working correctly, so a liveness probe must not restart it.
            uptime_s = round(time.monotonic() - started_s, 3)
            healthy = Health("ok", True, node_id, "follower", None, uptime_s, {}, [], time.time())
            return build_raw_http_response(http.HTTPStatus.OK, "application/json", msgspec.json.encode(healthy))
        if path == b"/ready":
            body = msgspec.json.encode(Readiness(False, message))
            return build_raw_http_response(http.HTTPStatus.SERVICE_UNAVAILABLE, "application/json", body)
        return build_raw_rejection_response(Problem("not_ready", message))

    async def handle_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, TimeoutError, EOFError, asyncio.LimitOverrunError):
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                target = (await reader.readuntil(b"\r\n\r\n")).split(b" ", 2)[1:2]
                if checks_user and (rejection := find_connection_rejection_reason(writer.get_extra_info("socket"))):
                    writer.write(build_raw_rejection_response(Problem("other_user", rejection)))
                else:
                    writer.write(build_response_for_path(b"".join(target).partition(b"?")[0]))
                await writer.drain()
        writer.close()

    server = await asyncio.start_server(handle_connection, sock=listener.dup(), ssl=tls)
    try:
        yield
    finally:
        server.close()

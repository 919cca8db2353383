"""The HTTP server of a node: uvicorn with a custom listener and connection limits."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
from collections.abc import Callable, Iterator
from urllib.parse import urlsplit

import uvicorn

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.authorizer import LOG_INTERVAL_S
from ringrift_cluster.api.context import Services
from ringrift_cluster.api.owner_guards import LocalTokenGuard, find_connection_rejection_reason
from ringrift_cluster.config.members import voter_urls_from_state
from ringrift_cluster.connections.cross_site import (
    Headers,
    NodeHostNames,
    build_accepted_host_names,
    find_request_rejection_reason,
)
from ringrift_cluster.connections.limits import ConnectionTracker
from ringrift_cluster.connections.listener import HttpListener, ProtocolWithTransport
from ringrift_cluster.connections.socket_table import SocketTable

log = logging.getLogger("ringrift.api")

BACKLOG = 2048
#: How long a stopping server waits for the requests that it has cancelled.
CANCELLED_REQUESTS_WAIT_S = 1.0


class NodeHttpServer(uvicorn.Server):
    """A uvicorn server with a custom listener. It installs no signal handlers, because the node controls shutdown."""

    def __init__(
        self, config: uvicorn.Config, connections: ConnectionTracker, *, allow_plaintext: bool = False
    ) -> None:
        super().__init__(config)
        self._connections = connections
        self._allow_plaintext = allow_plaintext

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        protocol_class, connections = self.config.http_protocol_class, self._connections

        def create_http_protocol() -> ProtocolWithTransport:
            return protocol_class(config=self.config, server_state=self.server_state, app_state={})  # type: ignore[call-arg, return-value]

        for listening_socket in sockets or ():
            listening_socket.setblocking(False)
            listening_socket.listen(BACKLOG)
        self.servers = [
            HttpListener(  # type: ignore[misc]
                listening_socket,
                self.config.ssl,
                create_http_protocol,
                connections.refusals,
                handshakes=connections.limits.handshakes,
                free_descriptor=connections.close_longest_idle_connection,
                allow_plaintext=self._allow_plaintext,
            )
            for listening_socket in sockets or ()
        ]
        self.started = True

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        """Stop the server without logging a traceback for each request that outlasts the grace period."""
        server_log = logging.getLogger("uvicorn.error")
        server_log.addFilter(_is_unrelated_to_cancellation)
        try:
            await super().shutdown(sockets)
            if cancelled_requests := set(self.server_state.tasks):
                await asyncio.wait(cancelled_requests, timeout=CANCELLED_REQUESTS_WAIT_S)
        finally:
            server_log.removeFilter(_is_unrelated_to_cancellation)


def _is_unrelated_to_cancellation(record: logging.LogRecord) -> bool:
    return not (record.exc_info and isinstance(record.exc_info[1], asyncio.CancelledError))


def _create_cross_site_guard(services: Services) -> Callable[[bytes, Headers], str]:
    """Return a check that rejects cross-site requests, given this node's host names.

    The reason is also logged, because monitoring tools usually show only the status code.
    """
    quiet_until_s = 0.0

    def explain_request_rejection(method: bytes, headers: Headers) -> str:
        nonlocal quiet_until_s
        local_names = services.names
        reason = find_request_rejection_reason(method, headers, local_names)
        if reason:
            # Other nodes use the address with which a voter was added, even if its flags have changed since.
            urls = voter_urls_from_state(services.replica.live_state()).values()
            voter_names = build_accepted_host_names(urlsplit(url).hostname or "" for url in urls)
            reason = find_request_rejection_reason(
                method, headers, NodeHostNames(local_names.hosts | voter_names.hosts, local_names.pages)
            )
        if reason and (now_s := services.monotonic_s()) >= quiet_until_s:
            quiet_until_s = now_s + LOG_INTERVAL_S
            log.warning("event=request_refused reason=other_site detail=%s", reason)
        return reason

    return explain_request_rejection


def _create_user_guard(services: Services) -> Callable[[socket.socket], str]:
    """Return a check that rejects the connections of other Unix users, and logs the reason."""
    table = SocketTable()
    quiet_until_s = 0.0

    def explain_connection_rejection(connection: socket.socket) -> str:
        nonlocal quiet_until_s
        reason = find_connection_rejection_reason(connection, table)
        if reason and (now_s := services.monotonic_s()) >= quiet_until_s:
            quiet_until_s = now_s + LOG_INTERVAL_S
            log.warning("event=request_refused reason=other_user detail=%s", reason)
        return reason

    return explain_connection_rejection


def create_http_server(
    services: Services,
    connections: ConnectionTracker,
    tls: ssl.SSLContext | None,
    *,
    allow_plaintext: bool = False,
    is_owner_only: bool = True,
    local_token: str | None = None,
) -> NodeHttpServer:
    """Return a configured server that is not started yet. Set its `should_exit` to stop it.

    If `allow_plaintext` is true, the server accepts plain HTTP in addition to TLS. Without tokens, it admits only its
    own Unix user and root, unless `is_owner_only` is false. A `local_token` replaces that check of the user.
    """
    app = create_app(services)
    if services.authorizer is not None:
        # With tokens, no cross-site check is needed: a web page has no token and cannot make the browser send one.
        protocol_class = connections.make_protocol_class()
    elif is_owner_only and local_token is None:
        protocol_class = connections.make_protocol_class(
            _create_cross_site_guard(services), _create_user_guard(services)
        )
    else:
        protocol_class = connections.make_protocol_class(_create_cross_site_guard(services))
    server = NodeHttpServer(
        uvicorn.Config(
            app if local_token is None else LocalTokenGuard(app, local_token),
            http=protocol_class,
            ws="none",
            loop="asyncio",
            lifespan="off",
            access_log=False,
            log_config=None,
            server_header=False,
            proxy_headers=False,
            timeout_graceful_shutdown=3,
            backlog=BACKLOG,
        ),
        connections,
        allow_plaintext=allow_plaintext,
    )
    server.config.load()
    server.config.ssl = tls
    return server

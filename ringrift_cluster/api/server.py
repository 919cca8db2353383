"""The HTTP server of a node: uvicorn with our listener and connection limits; the node decides when it ends."""

from __future__ import annotations

import contextlib
import logging
import socket
import ssl
from collections.abc import Callable, Iterator
from urllib.parse import urlsplit

import uvicorn

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.authorizer import LOG_EVERY_S
from ringrift_cluster.api.context import Services
from ringrift_cluster.config.members import urls_in_log
from ringrift_cluster.connections.cross_site import Headers, Names, names_of, why_refused
from ringrift_cluster.connections.limits import Connections
from ringrift_cluster.connections.listener import HasTransport, HttpListener

log = logging.getLogger("ringrift.api")

BACKLOG = 2048


class NodeHttpServer(uvicorn.Server):
    """uvicorn with our listener, and without signal handlers, since the node decides when to leave."""

    def __init__(self, config: uvicorn.Config, connections: Connections, *, clear_too: bool = False) -> None:
        super().__init__(config)
        self._connections = connections
        self._clear_too = clear_too

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        kind, connections = self.config.http_protocol_class, self._connections

        def connection() -> HasTransport:
            return kind(config=self.config, server_state=self.server_state, app_state={})  # type: ignore[call-arg, return-value]

        for one in sockets or ():
            one.setblocking(False)
            one.listen(BACKLOG)
        self.servers = [
            HttpListener(  # type: ignore[misc]
                one,
                self.config.ssl,
                connection,
                connections.refusals,
                handshakes=connections.limits.handshakes,
                make_room=connections.make_room,
                clear_too=self._clear_too,
            )
            for one in sockets or ()
        ]
        self.started = True


def _guard(services: Services) -> Callable[[bytes, Headers], str]:
    """`why_refused` with the names of this node. Monitors show no more than a status, so the log has the reason too."""
    quiet_until_s = 0.0

    def guard(method: bytes, headers: Headers) -> str:
        nonlocal quiet_until_s
        known = services.names
        reason = why_refused(method, headers, known)
        if reason:
            # The others know a voter by the address under which it was added, whatever its flags say since.
            urls = urls_in_log(services.replica.live_state()).values()
            added = names_of(urlsplit(url).hostname or "" for url in urls)
            reason = why_refused(method, headers, Names(known.hosts | added.hosts, known.pages))
        if reason and (now_s := services.monotonic_s()) >= quiet_until_s:
            quiet_until_s = now_s + LOG_EVERY_S
            log.warning("event=request_refused reason=other_site detail=%s", reason)
        return reason

    return guard


def http_server(
    services: Services, connections: Connections, tls: ssl.SSLContext | None, *, clear_too: bool = False
) -> NodeHttpServer:
    """A server that is loaded and not started; `should_exit` ends it. `clear_too`: TLS is offered, not asked for."""
    server = NodeHttpServer(
        uvicorn.Config(
            create_app(services),
            # With tokens nothing is open to a page: it has none, and cannot make the browser send one.
            http=connections.protocol(_guard(services)) if services.authorizer is None else connections.protocol(),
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
        clear_too=clear_too,
    )
    server.config.load()
    server.config.ssl = tls
    return server

"""Accepts connections on the HTTP and Raft ports, and limits the number of concurrent handshakes.

asyncio's own server accepts all queued connections in a row, regardless of other work and of the open-file limit. It
also does not limit the number of handshakes, and allows each one a minute.

This module limits the number of unauthenticated connections. At the limit, a new connection evicts the least trusted
one, so an attacker cannot lock out the voters by occupying all slots. Eviction prefers, in this order: connections that
have not claimed to be a voter, those from an address that no voter has used, those from the address with the most
connections, and the oldest.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from ipaddress import IPv6Address, ip_address
from typing import Any, Protocol

from ringrift_cluster.connections.limits import build_raw_rejection_response
from ringrift_cluster.connections.tcp import limit_unsent_bytes, select_congestion_control
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code

log = logging.getLogger(__name__)

#: Maximum number of concurrent unauthenticated connections on the Raft port.
MAX_PENDING = 64
#: Number of connections to accept before yielding to the event loop.
ACCEPT_BATCH_SIZE = 16
#: Retry delay after accept() fails because the process or the kernel has run out of file descriptors.
ACCEPT_RETRY_S = 0.1


class ProtocolWithTransport(Protocol):
    """An asyncio protocol that exposes its transport, which is None until the TLS handshake completes."""

    @property
    def transport(self) -> asyncio.Transport | None: ...


@dataclass(eq=False, slots=True)
class UnauthenticatedConnection:
    """An unauthenticated connection. Calling `close` aborts it immediately."""

    origin: str
    close: Callable[[], object]
    #: Whether the remote end has claimed to be a voter. The claim has not been verified yet.
    claims_to_be_voter: bool = False


class UnauthenticatedConnections:
    """The unauthenticated connections of one port."""

    def __init__(self, limit: int = MAX_PENDING) -> None:
        self._limit = limit
        self._pending: list[UnauthenticatedConnection] = []
        #: The address from which each voter last authenticated.
        self._origins: dict[str, str] = {}

    def __len__(self) -> int:
        return len(self._pending)

    def add(self, connection: UnauthenticatedConnection) -> UnauthenticatedConnection | None:
        """Add a connection. If that exceeds the limit, return the connection that the caller must close."""
        self._pending.append(connection)
        if len(self._pending) <= self._limit:
            return None
        per_origin = Counter(c.origin for c in self._pending)
        voter_origins = set(self._origins.values())
        older = self._pending[:-1]
        # On a tie, max() returns the oldest connection.
        evicted = max(
            older, key=lambda c: (not c.claims_to_be_voter, c.origin not in voter_origins, per_origin[c.origin])
        )
        self._pending.remove(evicted)
        return evicted

    def remove(self, connection: UnauthenticatedConnection) -> None:
        """Stop tracking a connection that has closed or authenticated."""
        if connection in self._pending:
            self._pending.remove(connection)

    def mark_authenticated(self, connection: UnauthenticatedConnection, voter: str) -> None:
        """Stop tracking a connection that has authenticated as `voter`, and remember its address as trusted."""
        self._origins[voter] = connection.origin
        self.remove(connection)


def get_per_host_limit_key(address: str) -> str:
    """Return the key for counting connections per host. IPv6 addresses are grouped by /64, which one host can own."""
    try:
        ip = ip_address(address.partition("%")[0])
    except ValueError:
        return address
    if isinstance(ip, IPv6Address):
        return str(ip.ipv4_mapped) if ip.ipv4_mapped else ip.packed[:8].hex()
    return str(ip)


async def accept_connections(
    listener: socket.socket,
    refusals: Counter[str],
    admit: Callable[[socket.socket, str], None],
    free_descriptor: Callable[[], object] = lambda: None,
) -> None:
    """Accept connections and pass each one, with its origin, to `admit`, until cancelled.

    If accept() fails, count `accept_failed` in `refusals` and call `free_descriptor`, which should close a connection.
    """
    loop = asyncio.get_running_loop()
    batch_count = 0
    while True:
        try:
            client_socket, address = await loop.sock_accept(listener)
        except OSError as error:
            refusals["accept_failed"] += 1
            log.warning("event=accept_failed error=%s", error)
            free_descriptor()
            await asyncio.sleep(ACCEPT_RETRY_S)
            continue
        admit(client_socket, get_per_host_limit_key(str(address[0])))
        batch_count = (batch_count + 1) % ACCEPT_BATCH_SIZE
        if not batch_count:
            await asyncio.sleep(0)


async def create_server_transport[P: ProtocolWithTransport](
    client_socket: socket.socket,
    protocol: Callable[[], P],
    tls: ssl.SSLContext | None,
    handshake_s: float,
    *,
    allow_plaintext: bool,
) -> tuple[asyncio.Transport, P]:
    """Perform the TLS handshake on an accepted socket, if TLS is configured, and return its transport and protocol.

    If `allow_plaintext` is true, unencrypted connections are also accepted. Raises OSError and TimeoutError.
    """
    if tls is not None and allow_plaintext and not await starts_with_tls_record(client_socket, handshake_s):
        tls = None
    instance: Any = protocol()
    with abort_connection_on_cancel(instance):
        return await asyncio.get_running_loop().connect_accepted_socket(
            lambda: instance, client_socket, ssl=tls, ssl_handshake_timeout=handshake_s if tls else None
        )


@contextlib.contextmanager
def abort_connection_on_cancel(protocol: ProtocolWithTransport) -> Iterator[None]:
    """Abort the connection immediately if the task that is establishing it is cancelled.

    Otherwise, if the handshake has just completed, asyncio waits 30 s for the remote end to close the TLS session.
    During that time, a new connection that gets the same file descriptor number cannot use it.
    """
    try:
        yield
    except asyncio.CancelledError:
        if protocol.transport is not None:
            protocol.transport.abort()
        raise


async def starts_with_tls_record(client_socket: socket.socket, timeout_s: float) -> bool:
    """Wait for the first byte of a connection and return whether it starts a TLS record. Raises TimeoutError."""
    loop = asyncio.get_running_loop()
    async with asyncio.timeout(timeout_s):
        while True:
            try:
                return client_socket.recv(1, socket.MSG_PEEK) == b"\x16"
            except BlockingIOError:
                readable = asyncio.Event()
                loop.add_reader(client_socket, readable.set)
                try:
                    await readable.wait()
                finally:
                    loop.remove_reader(client_socket)


#: Timeout for a TLS handshake on the HTTPS port.
HANDSHAKE_TIMEOUT_S = 10.0
#: Limits on the time and number of reads spent letting a plain HTTP client on the TLS port receive the error response.
LINGER_S = 2.0
DISCARDED_READS = 64
TLS_REQUIRED_RESPONSE = build_raw_rejection_response(
    Problem(
        Code.INVALID,
        "this port requires TLS: use https:// and the cluster's ca.crt (CLI: RINGRIFT_TLS_CA, nodes: --tls-ca,"
        " or --join-file with a value from `ringrift-node nodes join-command --env`)",
    )
)


class HttpListener:
    """Accepts connections on an HTTP or HTTPS socket. uvicorn uses this class in place of an asyncio server."""

    def __init__(
        self,
        listener: socket.socket,
        tls: ssl.SSLContext | None,
        protocol: Callable[[], ProtocolWithTransport],
        refusals: Counter[str],
        *,
        handshakes: int,
        free_descriptor: Callable[[], object],
        allow_plaintext: bool = False,
    ) -> None:
        """Start accepting connections, with at most `handshakes` concurrent TLS handshakes.

        `refusals` counts `tls` (failed handshakes) and `too_many_handshakes`. If `allow_plaintext` is true, unencrypted
        connections are also accepted.
        """
        select_congestion_control(listener)
        limit_unsent_bytes(listener)
        self._listener = listener
        self._tls = tls
        self._protocol = protocol
        self._refusals = refusals
        self._allow_plaintext = allow_plaintext
        self._pending = UnauthenticatedConnections(handshakes)
        self._handshake_tasks: set[asyncio.Task[None]] = set()
        self._accept_task = asyncio.get_running_loop().create_task(
            accept_connections(listener, refusals, self._start_handshake_task, free_descriptor)
        )

    def close(self) -> None:
        """Stop accepting connections, and close those that have not completed their handshake."""
        for task in (self._accept_task, *self._handshake_tasks):
            task.cancel()
        # Unregister the socket before closing it. After a role change it stays open under another descriptor, so the
        # event loop would keep watching the old descriptor number, which the next server's socket reuses.
        asyncio.get_running_loop().remove_reader(self._listener)
        self._listener.close()

    async def wait_closed(self) -> None:
        await asyncio.wait({self._accept_task, *self._handshake_tasks})

    def _start_handshake_task(self, client_socket: socket.socket, origin: str) -> None:
        task = asyncio.get_running_loop().create_task(self._establish_connection(client_socket))
        connection = UnauthenticatedConnection(origin, task.cancel)
        self._handshake_tasks.add(task)

        def done(_: asyncio.Task[None]) -> None:
            self._handshake_tasks.discard(task)
            self._pending.remove(connection)
            if task.cancelled():
                # A task that is cancelled before it starts does not close its socket.
                client_socket.close()

        task.add_done_callback(done)
        # Without TLS there is no handshake to wait for.
        evicted = self._pending.add(connection) if self._tls is not None else None
        if evicted is not None:
            self._refusals["too_many_handshakes"] += 1
            evicted.close()

    async def _establish_connection(self, client_socket: socket.socket) -> None:
        requires_tls = self._tls is not None and not self._allow_plaintext
        try:
            if requires_tls and not await starts_with_tls_record(client_socket, HANDSHAKE_TIMEOUT_S):
                self._refusals["tls"] += 1
                await _send_tls_required_error(client_socket)
                return
            await create_server_transport(
                client_socket, self._protocol, self._tls, HANDSHAKE_TIMEOUT_S, allow_plaintext=self._allow_plaintext
            )
        except (OSError, TimeoutError) as error:
            client_socket.close()
            self._refusals["tls"] += 1
            log.debug("event=http_handshake_failed reason=%s", error)


async def _send_tls_required_error(client_socket: socket.socket) -> None:
    """Send an unencrypted error response to a client that used plain HTTP on a TLS port."""
    loop = asyncio.get_running_loop()
    with client_socket, contextlib.suppress(OSError, TimeoutError):
        async with asyncio.timeout(LINGER_S):
            await loop.sock_sendall(client_socket, TLS_REQUIRED_RESPONSE)
            client_socket.shutdown(socket.SHUT_WR)
            # Closing a socket with unread input resets the TCP connection, and the client could lose the response.
            for _ in range(DISCARDED_READS):
                if not await loop.sock_recv(client_socket, 64 * 1024):
                    break

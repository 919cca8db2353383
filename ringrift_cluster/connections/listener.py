"""Accepting connections on the HTTP and Raft ports, with bounded handshakes.

asyncio's own server accepts as many connections in a row as wait, whatever else there is to do and however many files
the process may open. It would not count handshakes either, and gives each a minute. Here one that has not authenticated
is one of a fixed number. When their number is reached, a new one replaces the least trusted, so nobody can keep the
voters out by occupying all places. Least trusted is, in this order: who has not named a voter, who comes from an
address that no voter has come from, who shares an address with the most others, who came first.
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
from typing import Any, Protocol, TypeVar

from ringrift_cluster.connections.limits import refusal_response
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code

log = logging.getLogger(__name__)

#: unauthenticated connections at one time, on the Raft port
MAX_PENDING = 64
#: connections accepted in a row before anything else gets a turn
ACCEPTED_IN_A_ROW = 16
#: after a failed accept (the process or the kernel has no file descriptors left), try again after this
PAUSE_S = 0.1


class HasTransport(Protocol):
    """An asyncio protocol that shows its transport; None until its TLS handshake is complete."""

    @property
    def transport(self) -> asyncio.Transport | None: ...


P = TypeVar("P", bound=HasTransport)


@dataclass(eq=False, slots=True)
class PendingConnection:
    """One unauthenticated connection; `close` ends it at once."""

    origin: str
    close: Callable[[], object]
    #: it says that it is one of the voters, which proves nothing yet
    greeted: bool = False


class PendingConnections:
    """The unauthenticated connections of one port."""

    def __init__(self, limit: int = MAX_PENDING) -> None:
        self._limit = limit
        self._pending: list[PendingConnection] = []
        #: where each voter last proved itself from
        self._origins: dict[str, str] = {}

    def __len__(self) -> int:
        return len(self._pending)

    def add(self, connection: PendingConnection) -> PendingConnection | None:
        """Take one more; returns the one to close for it, if any."""
        self._pending.append(connection)
        if len(self._pending) <= self._limit:
            return None
        count = Counter(c.origin for c in self._pending)
        known = set(self._origins.values())
        older = self._pending[:-1]
        # Of equals, max returns the one that came first.
        least = max(older, key=lambda c: (not c.greeted, c.origin not in known, count[c.origin]))
        self._pending.remove(least)
        return least

    def remove(self, connection: PendingConnection) -> None:
        """It is closed or authenticated."""
        if connection in self._pending:
            self._pending.remove(connection)

    def authenticated(self, connection: PendingConnection, voter: str) -> None:
        """It is `voter`, so its address is one that voters come from."""
        self._origins[voter] = connection.origin
        self.remove(connection)


def origin_of(address: str) -> str:
    """The key by which connections of one host are counted: an IPv6 host owns its whole /64."""
    try:
        ip = ip_address(address.partition("%")[0])
    except ValueError:
        return address
    if isinstance(ip, IPv6Address):
        return str(ip.ipv4_mapped) if ip.ipv4_mapped else ip.packed[:8].hex()
    return str(ip)


async def accept(
    listener: socket.socket,
    refusals: Counter[str],
    admit: Callable[[socket.socket, str], None],
    make_room: Callable[[], object] = lambda: None,
) -> None:
    """Give each connection and its origin to `admit`, until cancelled.

    Counts `accept_failed`; `make_room` is to close something then, since there are no file handles left.
    """
    loop = asyncio.get_running_loop()
    run = 0
    while True:
        try:
            taken, address = await loop.sock_accept(listener)
        except OSError as error:
            refusals["accept_failed"] += 1
            log.warning("event=accept_failed error=%s", error)
            make_room()
            await asyncio.sleep(PAUSE_S)
            continue
        admit(taken, origin_of(str(address[0])))
        run = (run + 1) % ACCEPTED_IN_A_ROW
        if not run:
            await asyncio.sleep(0)


async def connect(
    taken: socket.socket, protocol: Callable[[], P], tls: ssl.SSLContext | None, handshake_s: float, *, clear_too: bool
) -> tuple[asyncio.Transport, P]:
    """Make the protocol of an accepted connection, after its TLS handshake. With `clear_too` it may be without TLS.

    Raises OSError and TimeoutError.
    """
    if tls is not None and clear_too:
        async with asyncio.timeout(handshake_s):
            tls = tls if await speaks_tls(taken) else None
    made: Any = protocol()
    with aborted_on_cancel(made):
        return await asyncio.get_running_loop().connect_accepted_socket(
            lambda: made, taken, ssl=tls, ssl_handshake_timeout=handshake_s if tls else None
        )


@contextlib.contextmanager
def aborted_on_cancel(protocol: HasTransport) -> Iterator[None]:
    """End a connection at once when the task that makes it is cancelled.

    If the handshake has just ended, asyncio would wait half a minute for the other end to close TLS, and keep the
    socket's number from the next connection that gets it.
    """
    try:
        yield
    except asyncio.CancelledError:
        if protocol.transport is not None:
            protocol.transport.abort()
        raise


async def speaks_tls(taken: socket.socket) -> bool:
    """Whether a connection begins with a TLS record; waits for its first byte."""
    loop = asyncio.get_running_loop()
    while True:
        try:
            return taken.recv(1, socket.MSG_PEEK) == b"\x16"
        except BlockingIOError:
            arrived = asyncio.Event()
            loop.add_reader(taken, arrived.set)
            try:
                await arrived.wait()
            finally:
                loop.remove_reader(taken)


#: how long a TLS handshake on the HTTPS port may take
HANDSHAKE_S = 10.0
#: how long, and how many reads, a client that speaks plain HTTP to this port has to take the answer
LINGER_S = 2.0
DISCARDED_READS = 64
IN_CLEAR = refusal_response(
    Problem(
        Code.INVALID,
        "this port speaks TLS: use https:// and the cluster's ca.crt (commands: RINGRIFT_TLS_CA, nodes: --tls-ca)",
    )
)


class HttpListener:
    """The listener of one HTTP or HTTPS socket; to uvicorn it is a server like asyncio's."""

    def __init__(
        self,
        listener: socket.socket,
        tls: ssl.SSLContext | None,
        protocol: Callable[[], HasTransport],
        refusals: Counter[str],
        *,
        handshakes: int,
        make_room: Callable[[], object],
        clear_too: bool = False,
    ) -> None:
        """Begins at once, with at most so many TLS handshakes at one time. `refusals` counts `tls` (no handshake) and
        `too_many_handshakes`. With `clear_too` connections without TLS are accepted too."""
        self._listener = listener
        self._tls = tls
        self._protocol = protocol
        self._refusals = refusals
        self._clear_too = clear_too
        self._pending = PendingConnections(handshakes)
        self._shaking: set[asyncio.Task[None]] = set()
        self._accepting = asyncio.get_running_loop().create_task(accept(listener, refusals, self._admit, make_room))

    def close(self) -> None:
        """Accept no more connections, and close those whose handshake is not complete."""
        for task in (self._accepting, *self._shaking):
            task.cancel()
        # Before it is closed: when a node changes its role the socket lives on under another file descriptor. The loop
        # would go on watching the old number, which the next server's socket gets again.
        asyncio.get_running_loop().remove_reader(self._listener)
        self._listener.close()

    async def wait_closed(self) -> None:
        await asyncio.wait({self._accepting, *self._shaking})

    def _admit(self, taken: socket.socket, origin: str) -> None:
        task = asyncio.get_running_loop().create_task(self._shake(taken))
        connection = PendingConnection(origin, task.cancel)
        self._shaking.add(task)

        def done(_: asyncio.Task[None]) -> None:
            self._shaking.discard(task)
            self._pending.remove(connection)
            if task.cancelled():
                # One that never began its handshake closes nothing by itself.
                taken.close()

        task.add_done_callback(done)
        # Without TLS there is no handshake to wait for.
        replaced = self._pending.add(connection) if self._tls is not None else None
        if replaced is not None:
            self._refusals["too_many_handshakes"] += 1
            replaced.close()

    async def _shake(self, taken: socket.socket) -> None:
        try:
            if self._tls is not None and not self._clear_too and not await self._begins_with_tls(taken):
                self._refusals["tls"] += 1
                await _explain(taken)
                return
            await connect(taken, self._protocol, self._tls, HANDSHAKE_S, clear_too=self._clear_too)
        except (OSError, TimeoutError) as error:
            taken.close()
            self._refusals["tls"] += 1
            log.debug("event=http_handshake_failed reason=%s", error)

    async def _begins_with_tls(self, taken: socket.socket) -> bool:
        async with asyncio.timeout(HANDSHAKE_S):
            return await speaks_tls(taken)


async def _explain(taken: socket.socket) -> None:
    """Answer a client that speaks plain HTTP to a TLS port, in plain HTTP."""
    loop = asyncio.get_running_loop()
    with taken, contextlib.suppress(OSError, TimeoutError):
        async with asyncio.timeout(LINGER_S):
            await loop.sock_sendall(taken, IN_CLEAR)
            taken.shutdown(socket.SHUT_WR)
            # Closed with bytes unread, TCP would reset the connection and take the answer back.
            for _ in range(DISCARDED_READS):
                if not await loop.sock_recv(taken, 64 * 1024):
                    break

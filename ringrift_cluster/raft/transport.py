"""Connections between voters: length-prefixed msgpack frames over TCP, with one connection per pair of known peers.

The voter whose node ID sorts first opens the connection. If it does not, because it does not know the other voter yet,
the other voter connects instead.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import random
import socket
import ssl
from collections.abc import Callable, Coroutine, Iterator, Mapping
from functools import partial
from typing import Protocol

from ringrift_cluster.connections.listener import (
    UnauthenticatedConnection,
    UnauthenticatedConnections,
    abort_connection_on_cancel,
    accept_connections,
    create_server_transport,
)
from ringrift_cluster.connections.tcp import select_congestion_control
from ringrift_cluster.protocol.voters import split_address
from ringrift_cluster.raft.counters import RaftCounters
from ringrift_cluster.raft.errors import PortTaken
from ringrift_cluster.raft.handshake import (
    MAC_BYTES,
    FrameMac,
    HandshakeCallbacks,
    HandshakeFailed,
    HandshakeReader,
    VoterAuthSettings,
    VoterHandshaker,
)
from ringrift_cluster.raft.messages import (
    MAX_FRAME_BYTES,
    AppendEntries,
    Message,
    Ping,
    RaftMessage,
    decode_raft_message,
    encode_raft_message,
)
from statemachine.errors import UNDECODABLE

log = logging.getLogger(__name__)

HANDSHAKE_TIMEOUT_S = 5.0
#: A connection is closed if it receives nothing for this long. Pings are sent every second.
IDLE_TIMEOUT_S = 5.0
RETRY_MIN_S, RETRY_MAX_S = 0.1, 0.5
#: The errors raised when connecting with TLS to a voter that does not use TLS yet.
NO_TLS_ERRORS = (ssl.SSLError, ConnectionResetError, ConnectionAbortedError)
#: How long the voter whose node ID sorts second waits for the other voter to connect first.
SECOND_DIALER_DELAY_S = 1.0
BACKLOG = 1024


#: A connection, even an unauthenticated one, buffers up to about twice this many unread bytes.
READ_LIMIT = 128 * 1024


class PeerStreamProtocol(asyncio.StreamReaderProtocol):
    """A protocol that provides a stream during the handshake and delivers data to a callback afterwards.

    A reader task would cost two event loop iterations per message, and each command takes about six messages.
    """

    def __init__(self) -> None:
        self.reader = asyncio.StreamReader(limit=READ_LIMIT)
        self._receiver: Callable[[bytes], None] | None = None
        self._fed_bytes = 0
        self.transport: asyncio.Transport | None = None
        super().__init__(self.reader)

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self.transport = transport
        super().connection_made(transport)

    def data_received(self, data: bytes) -> None:
        if self._receiver is not None:
            self._receiver(data)
            return
        self._fed_bytes += len(data)
        super().data_received(data)

    async def redirect_incoming_data_to_callback(self, receiver: Callable[[bytes], None], read_bytes: int) -> None:
        """Pass `receiver` the data buffered after the first `read_bytes`, and all later data until the connection
        closes.
        """
        unread_bytes = self._fed_bytes - read_bytes
        if unread_bytes:
            # The data is already buffered, so this read does not block and no newer data can overtake it.
            receiver(await self.reader.readexactly(unread_bytes))
        self._receiver = receiver
        await self.reader.read()


class PeerConnection:
    """An established connection. Its frames carry MACs if there is a cluster secret and TLS is not used."""

    __slots__ = ("buffer", "heard_at", "inbound", "outbound", "writer")

    def __init__(self, writer: asyncio.StreamWriter, now: float, macs: tuple[FrameMac, FrameMac] | None) -> None:
        self.writer = writer
        #: The bytes received so far of an incomplete frame.
        self.buffer = bytearray()
        self.heard_at = now
        self.outbound = macs[0] if macs else None
        self.inbound = macs[1] if macs else None

    def extract_frames(self, chunk: bytes) -> Iterator[bytes]:
        """Yield the frames that `chunk` completes. Raises HandshakeFailed with the reason code for a bad frame."""
        buffer, inbound = self.buffer, self.inbound
        mac_bytes = 0 if inbound is None else MAC_BYTES
        buffer += chunk
        start = 0
        while len(buffer) - start >= 4:
            size = int.from_bytes(buffer[start : start + 4], "big")
            if size > MAX_FRAME_BYTES:
                raise HandshakeFailed("frame_too_large")
            end = start + 4 + size + mac_bytes
            if end > len(buffer):
                break
            data = bytes(buffer[start + 4 : start + 4 + size])
            if inbound is not None and not inbound.verify_next_frame(data, buffer[end - MAC_BYTES : end]):
                raise HandshakeFailed("broken_seal")
            start = end
            yield data
        del buffer[:start]

    def write(self, data: bytes) -> int:
        """Send one frame and return the number of bytes written."""
        mac = b"" if self.outbound is None else self.outbound.sign_next_frame(data)
        self.writer.write(b"".join((len(data).to_bytes(4, "big"), data, mac)))
        return 4 + len(data) + len(mac)


class TransportCallbacks(HandshakeCallbacks, Protocol):
    """The voter callbacks that the transport invokes on its event loop."""

    def on_peer_connected(self, peer: str) -> None: ...

    def on_peer_disconnected(self, peer: str) -> None: ...

    def deliver_message(self, peer: str, message: RaftMessage) -> None: ...


class VoterTransport:
    """The connections of one voter. `send` never blocks: it drops undeliverable messages, and Raft retries them."""

    def __init__(
        self,
        node_id: str,
        bind: str,
        security: VoterAuthSettings,
        outbound_bytes: int,
        counters: RaftCounters,
        owner: TransportCallbacks,
        fallback_addresses: Mapping[str, str] | None = None,
    ) -> None:
        """Initialize the transport. `fallback_addresses` are tried for unreachable peers."""
        self._node_id = node_id
        self._bind = bind
        #: The addresses of the peers to stay connected to. `_dialing` contains the peers that have a connection task.
        self._addresses: dict[str, str] = {}
        self._fallback_addresses = fallback_addresses or {}
        self._dialing: set[str] = set()
        self._security = security
        self._outbound_bytes = outbound_bytes
        self._counters = counters
        self._owner = owner
        self._links: dict[str, PeerConnection] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._pending = UnauthenticatedConnections()
        self._handshake = VoterHandshaker(security, owner, counters, self._pending, self._should_connect_to_peer)
        self._listeners: list[socket.socket] = []
        self._encoded: tuple[tuple[int, ...], bytes] | None = None
        self._stopping = False
        #: The first exception raised by a task. The voter stops when this is set.
        self.failure: BaseException | None = None

    async def start(self) -> None:
        """Start listening. Call `set_peer_addresses` to set the peers to connect to. Raises PortTaken."""
        host, port = split_address(self._bind)
        try:
            await self._open_listeners(host, port)
        except OSError as error:
            if isinstance(error, socket.gaierror) or error.errno == errno.EADDRNOTAVAIL:
                raise PortTaken(
                    f"the Raft address {self._bind} of {self._node_id} is not an address of this machine "
                    f"({error.strerror}); check --bind"
                ) from error
            if error.errno not in (errno.EADDRINUSE, errno.EACCES):
                raise
            raise PortTaken(
                f"cannot listen on the Raft address {self._bind} of {self._node_id} ({error.strerror}); "
                "stop the process that is using the port, or configure another port"
            ) from error
        for listener in self._listeners:
            self._spawn_task(accept_connections(listener, self._counters.refusals, self._start_handshake_task))
        self._spawn_task(self._ping_and_drop_idle_peers())

    def set_peer_addresses(self, addresses: Mapping[str, str]) -> None:
        """Maintain connections to these peers. Existing connections to other peers stay open but are not reopened."""
        self._addresses = dict(addresses)
        for peer in sorted(self._addresses.keys() - self._dialing):
            self._dialing.add(peer)
            self._spawn_task(self._keep_peer_connected(peer))

    def _should_connect_to_peer(self, name: str) -> bool:
        return name in self._addresses

    async def _open_listeners(self, host: str, port: int) -> None:
        address_infos = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
        for family, kind, protocol, _, address in dict.fromkeys(address_infos):
            listener = socket.socket(family, kind, protocol)
            self._listeners.append(listener)
            listener.setblocking(False)
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            try:
                listener.bind(address)
                listener.listen(BACKLOG)
            except OSError:
                self._stop_listening()
                raise

    def _stop_listening(self) -> None:
        for listener in self._listeners:
            listener.close()
        self._listeners.clear()

    def _spawn_task(self, coroutine: Coroutine[None, None, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and task.exception() is not None and self.failure is None:
            self.failure = task.exception()

    async def stop(self) -> None:
        """Close all connections and listeners, and wait for the tasks to finish."""
        self._stopping = True
        for link in list(self._links.values()):
            link.writer.close()
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks, timeout=5.0)
        self._stop_listening()

    # Sending

    def send(self, peer: str, message: Message) -> None:
        link = self._links.get(peer)
        if link is None:
            return
        self._counters.frames_out += 1
        self._counters.bytes_out += link.write(self._encode_with_cache(message))
        if link.writer.transport.get_write_buffer_size() > self._outbound_bytes:
            self._counters.refusals["outbound_full"] += 1
            log.warning("event=link_closed peer=%s reason=outbound_full", peer)
            self._drop_connection(peer, link)

    def _encode_with_cache(self, message: Message) -> bytes:
        if not isinstance(message, AppendEntries) or not message.entries:
            return encode_raft_message(message)
        # pysyncobj builds a separate message for each peer. Encode identical messages only once.
        key = (
            message.term,
            message.commit,
            message.prev_index,
            message.prev_term,
            len(message.entries),
            message.entries[-1][2],
        )
        if self._encoded is None or self._encoded[0] != key:
            self._encoded = (key, encode_raft_message(message))
        return self._encoded[1]

    # Connecting and receiving

    def _start_handshake_task(self, client_socket: socket.socket, origin: str) -> None:
        task: asyncio.Task[None] | None = None
        connection = UnauthenticatedConnection(origin, lambda: task is not None and task.cancel())
        task = self._spawn_task(self._serve_incoming_connection(client_socket, connection))

        def clean_up(_: asyncio.Task[None]) -> None:
            # A cancelled task references its traceback, which references this connection. Break the cycle so that the
            # TLS buffers are freed without the garbage collector, which rarely runs in a process with a large state.
            nonlocal task
            task = None
            # Clean up here, because a task that is cancelled before it starts does not run its `finally` blocks.
            self._pending.remove(connection)
            client_socket.close()

        task.add_done_callback(clean_up)
        evicted = self._pending.add(connection)
        if evicted is not None:
            self._counters.refusals["too_many_strangers"] += 1
            evicted.close()

    async def _serve_incoming_connection(
        self, client_socket: socket.socket, pending: UnauthenticatedConnection
    ) -> None:
        tls = self._security.server_tls() if self._security.server_tls else None
        try:
            transport, protocol = await create_server_transport(
                client_socket,
                PeerStreamProtocol,
                tls,
                HANDSHAKE_TIMEOUT_S,
                allow_plaintext=self._security.allow_plaintext,
            )
        except (OSError, TimeoutError) as error:
            self._counters.refusals["tls"] += 1
            log.debug("event=link_refused origin=%s reason=%s", pending.origin, error)
            return
        await self._handshake_and_read_until_closed(protocol, transport, None, pending)

    async def _keep_peer_connected(self, peer: str) -> None:
        wait_s = RETRY_MIN_S
        failures = 0
        while not self._stopping and peer in self._addresses:
            if peer < self._node_id and peer not in self._links:
                # The peer should open the connection, unless it does not know this voter yet.
                await asyncio.sleep(SECOND_DIALER_DELAY_S)
            if peer in self._links:
                await asyncio.sleep(RETRY_MAX_S)
                continue
            address = self._addresses.get(peer)
            if address is None:
                break
            if failures % 2:
                address = self._fallback_addresses.get(peer, address)
            tls = self._security.client_tls() if self._security.client_tls else None
            try:
                transport, protocol = await self._open_outgoing_connection(*split_address(address), tls)
            except OSError, TimeoutError:
                established = False
            else:
                established = await self._handshake_and_read_until_closed(protocol, transport, peer)
            failures = 0 if established else failures + 1
            wait_s = RETRY_MIN_S if established else min(2 * wait_s, RETRY_MAX_S)
            await asyncio.sleep(wait_s * random.uniform(0.5, 1.0))
        self._dialing.discard(peer)

    async def _open_outgoing_connection(
        self, host: str, port: int, tls: ssl.SSLContext | None
    ) -> tuple[asyncio.Transport, PeerStreamProtocol]:
        """Connect to a voter. During a migration to TLS, fall back to plain TCP if the voter does not support TLS."""
        protocol = PeerStreamProtocol()
        try:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
                with abort_connection_on_cancel(protocol):
                    return await asyncio.get_running_loop().create_connection(lambda: protocol, host, port, ssl=tls)
        except NO_TLS_ERRORS:
            if tls is None or not self._security.allow_plaintext:
                raise
        # Retry immediately. A stopping voter also resets connections, and after a delay it could be back with TLS.
        return await self._open_outgoing_connection(host, port, None)

    async def _handshake_and_read_until_closed(
        self,
        protocol: PeerStreamProtocol,
        transport: asyncio.Transport,
        dialed: str | None,
        pending: UnauthenticatedConnection | None = None,
    ) -> bool:
        """Perform the handshake, then read until the connection closes. Return whether the handshake succeeded."""
        loop = asyncio.get_running_loop()
        handshake_reader = HandshakeReader(protocol.reader)
        writer = asyncio.StreamWriter(transport, protocol, protocol.reader, loop)
        peer: str | None = None
        try:
            raw_socket = writer.get_extra_info("socket")
            raw_socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            select_congestion_control(raw_socket)
            async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
                peer, macs = await self._handshake.perform_handshake(handshake_reader, writer, dialed, pending)
            link = PeerConnection(writer, loop.time(), macs)
            old_link = self._links.get(peer)
            if old_link is not None:
                self._drop_connection(peer, old_link)
            self._links[peer] = link
            self._counters.connections += 1
            log.info("event=link_up peer=%s", peer)
            self._owner.on_peer_connected(peer)
            await protocol.redirect_incoming_data_to_callback(
                partial(self._deliver_frames, peer, link), handshake_reader.read_bytes
            )
        except HandshakeFailed as refused:
            self._counters.refusals["handshake"] += 1
            log.debug("event=link_refused peer=%s reason=%s", dialed or "?", refused)
        except UNDECODABLE:
            self._counters.refusals["undecodable"] += 1
            # Log at debug level, because an unauthenticated client could otherwise fill the disk with these lines.
            log.debug("event=link_closed peer=%s reason=undecodable", dialed or "?")
        except (OSError, EOFError, TimeoutError) as error:
            if pending is not None and peer is None:
                self._counters.refusals["slow" if isinstance(error, TimeoutError) else "left_early"] += 1
            log.debug("event=link_closed peer=%s reason=lost", peer or dialed or "?")
        finally:
            if peer is None and (pending is not None or self._security.client_tls is not None):
                # Do not wait for buffered data or for the TLS shutdown.
                writer.transport.abort()
            # A TLS transport that is closed twice ignores `abort`.
            if not writer.transport.is_closing():
                writer.close()
            if peer is not None and (current := self._links.get(peer)) and current.writer is writer:
                self._drop_connection(peer, current)
        return peer is not None

    def _deliver_frames(self, peer: str, link: PeerConnection, chunk: bytes) -> None:
        """Deliver the complete frames in `chunk`. Close the connection if a frame is invalid."""
        if self._links.get(peer) is not link:
            # This connection was replaced or dropped, so its remaining data may be out of order.
            return
        counters = self._counters
        link.heard_at = asyncio.get_running_loop().time()
        counters.bytes_in += len(chunk)
        try:
            for data in link.extract_frames(chunk):
                counters.frames_in += 1
                self._owner.deliver_message(peer, decode_raft_message(data))
        except HandshakeFailed as error:
            self._close_broken_connection(peer, link, str(error))
        except UNDECODABLE:
            self._close_broken_connection(peer, link, "undecodable")

    def _close_broken_connection(self, peer: str, link: PeerConnection, reason: str) -> None:
        self._counters.refusals[reason] += 1
        log.warning("event=link_closed peer=%s reason=%s", peer, reason)
        self._drop_connection(peer, link)

    def _drop_connection(self, peer: str, link: PeerConnection) -> None:
        if self._links.get(peer) is link:
            del self._links[peer]
            log.info("event=link_down peer=%s", peer)
            self._owner.on_peer_disconnected(peer)
        link.writer.transport.abort()

    async def _ping_and_drop_idle_peers(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            slept_at = loop.time()
            await asyncio.sleep(1.0)
            # This thread receives nothing while it is blocked on a slow disk, so exclude that time from the timeout.
            blocked_s = loop.time() - slept_at - 1.0
            for peer, link in list(self._links.items()):
                if loop.time() - link.heard_at > IDLE_TIMEOUT_S + blocked_s:
                    self._drop_connection(peer, link)
                else:
                    self.send(peer, Ping())

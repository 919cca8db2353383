"""A TCP proxy on loopback that behaves like a network link, and counts the traffic of an operation."""

from __future__ import annotations

import asyncio
import threading
import time
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

#: 100 Mbit/s in each direction, shared by all connections.
BYTES_PER_S = 12_500_000
CHUNK_BYTES = 1 << 16


@dataclass
class Traffic:
    """The traffic since the start of an operation."""

    #: The longest chain of connection setups and requests in which each one began after the previous one had ended.
    round_trips: int = 0
    chunks: list[bytes] = field(default_factory=list)
    #: The times of `time.monotonic` at which the operation first connected, and at which the link last delivered data.
    connected_at_s: float = 0.0
    active_at_s: float = field(default_factory=time.monotonic)

    def count_bytes(self) -> int:
        return sum(map(len, self.chunks))

    def count_compressed_bytes(self) -> int:
        compressor = zlib.compressobj(1)
        return sum(len(compressor.compress(chunk)) for chunk in self.chunks) + len(compressor.flush())


@dataclass(eq=False)
class _Connection:
    #: The time at which the TCP handshake would have ended.
    ready_at_s: float
    #: The position of the handshake or the latest request in its chain of round trips.
    depth: int
    is_new: bool = True
    awaits_response: bool = False


class Link:
    """Delays each direction by half of `round_trip_s`, and each new connection by one more round trip."""

    def __init__(self, target_port: int, round_trip_s: float) -> None:
        self.round_trip_s = round_trip_s
        self.url = ""
        self.traffic = Traffic()
        self._target_port = target_port
        self._connections: set[_Connection] = set()
        #: For each direction, the time at which the link has sent all data so far.
        self._busy_until_s = {True: 0.0, False: 0.0}

    def start_counting(self) -> Traffic:
        self.traffic = Traffic()
        for connection in list(self._connections):
            connection.depth = 0
        return self.traffic

    def wait_until_quiet(self, quiet_s: float) -> None:
        """Wait until every request has a response, and no data has moved for `quiet_s`."""
        while (
            any(connection.awaits_response for connection in list(self._connections))
            or time.monotonic() < self.traffic.active_at_s + quiet_s
        ):
            time.sleep(0.02)  # The proxy thread only records its traffic, and signals no event.

    async def serve(self, started: threading.Event, stopped: threading.Event) -> None:
        server = await asyncio.start_server(self._relay_connection, "127.0.0.1", 0)
        self.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        started.set()
        await asyncio.to_thread(stopped.wait)
        server.close()
        server.abort_clients()

    async def _relay_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = _Connection(time.monotonic() + self.round_trip_s, self.traffic.round_trips + 1)
        self._connections.add(connection)
        self.traffic.connected_at_s = self.traffic.connected_at_s or time.monotonic()
        try:
            target_reader, target_writer = await asyncio.open_connection("127.0.0.1", self._target_port)
            await asyncio.gather(
                self._relay_direction(connection, reader, target_writer, is_request=True),
                self._relay_direction(connection, target_reader, writer, is_request=False),
            )
        finally:
            self._connections.discard(connection)
            writer.close()

    async def _relay_direction(
        self, connection: _Connection, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, is_request: bool
    ) -> None:
        in_flight: asyncio.Queue[tuple[float, bytes] | None] = asyncio.Queue()

        async def accept_chunks() -> None:
            with suppress(OSError):
                while chunk := await reader.read(CHUNK_BYTES):
                    if is_request:
                        self._count_request(connection)
                    sent_at_s = max(time.monotonic(), self._busy_until_s[is_request]) + len(chunk) / BYTES_PER_S
                    self._busy_until_s[is_request] = sent_at_s
                    in_flight.put_nowait((max(sent_at_s, connection.ready_at_s) + self.round_trip_s / 2, chunk))
            in_flight.put_nowait(None)

        async def deliver_chunks() -> None:
            with suppress(OSError):
                while item := await in_flight.get():
                    arrival_s, chunk = item
                    await asyncio.sleep(arrival_s - time.monotonic())
                    self.traffic.chunks.append(chunk)
                    self.traffic.active_at_s = time.monotonic()
                    if not is_request:
                        connection.awaits_response = False
                        self.traffic.round_trips = max(self.traffic.round_trips, connection.depth)
                    writer.write(chunk)
                    await writer.drain()
            writer.close()

        await asyncio.gather(accept_chunks(), deliver_chunks())

    def _count_request(self, connection: _Connection) -> None:
        """Count a request at its first chunk. HTTP/1.1 sends the next request only after a response."""
        if connection.awaits_response:
            return
        connection.depth = max(connection.depth if connection.is_new else 0, self.traffic.round_trips) + 1
        connection.is_new, connection.awaits_response = False, True


@contextmanager
def open_link(target_port: int, round_trip_s: float) -> Iterator[Link]:
    link, started, stopped = Link(target_port, round_trip_s), threading.Event(), threading.Event()
    thread = threading.Thread(target=asyncio.run, args=(link.serve(started, stopped),), daemon=True)
    thread.start()
    started.wait()
    try:
        yield link
    finally:
        stopped.set()
        thread.join()

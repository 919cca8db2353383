"""Limits of the HTTP port that uvicorn lacks: how many connections, how slow, and how large a request may be.

A connection beyond a limit is closed, with a problem document where one can still be sent. A request costs a few
assignments: all connections are checked once a second.
"""

from __future__ import annotations

import asyncio
import contextlib
import http
import resource
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, cast

import httptools
import msgspec
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol

from ringrift_cluster.connections.cross_site import Headers
from ringrift_cluster.protocol import problems
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code

#: key in the extensions of an ASGI scope: its connection, which writes an answer's body without ASGI's messages
BODY_WRITER = "ringrift.writer"
#: what is at least so large leaves at once, with what waited before it
LARGE_BYTES = 16 * 1024


class CoalescedWrites:
    """An asyncio transport whose small writes wait for the end of the loop's present turn.

    uvicorn writes the head and the body of an answer apart: two system calls here, two packets, and a client that
    wakes twice.
    """

    def __init__(self, transport: asyncio.Transport, loop: asyncio.AbstractEventLoop) -> None:
        self._transport = transport
        self._loop = loop
        self._parts: list[bytes] = []
        self._bytes = 0

    def write(self, data: bytes) -> None:
        if not self._parts:
            self._loop.call_soon(self._send)
        self._parts.append(data)
        self._bytes += len(data)
        if self._bytes >= LARGE_BYTES:
            self._send()

    def _send(self) -> None:
        parts, self._parts, self._bytes = self._parts, [], 0
        if parts:
            self._transport.write(b"".join(parts))

    def write_eof(self) -> None:
        self._send()
        self._transport.write_eof()

    def close(self) -> None:
        self._send()
        self._transport.close()

    def abort(self) -> None:
        self._parts.clear()
        self._transport.abort()

    def get_write_buffer_size(self) -> int:
        return self._transport.get_write_buffer_size() + self._bytes

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)


SWEEP_S = 1.0
#: a refused sender may go on for so long, so that it reads why before its connection breaks
LINGER_S = 2.0
#: what is read of a body that nobody wants, so that its connection can be used again
DISCARD_BYTES = 16 * 1024 * 1024
#: set on the scope of a request whose handler looks itself whether its body still comes
TRICKLES = "ringrift.trickles"
#: file descriptors that are kept for everything but HTTP connections
SPARE_FILES = 512
#: what a node makes use of, and the most that macOS takes where it calls the limit unlimited (its OPEN_MAX)
OPEN_FILES = (65_536, 10_240)


@dataclass(frozen=True, slots=True)
class ConnectionLimits:
    """Beyond `connections` the idle one that has waited longest gives way."""

    connections: int = 8192
    #: TLS handshakes at one time
    handshakes: int = 256
    url_bytes: int = 8 * 1024
    #: names and values together, and how many
    header_bytes: int = 64 * 1024
    headers: int = 100
    #: a request line and its headers take at most this long, as does a first byte
    head_s: float = 10.0
    idle_s: float = 65.0
    #: after a grace a body brings at least this much a second
    body_bytes_per_s: int = 1024
    body_grace_s: float = 20.0
    #: an answer of which nothing was read for so long is over
    unread_s: float = 30.0
    #: unread answers of all connections together
    unread_bytes: int = 256 * 1024 * 1024
    #: requests sent ahead on one connection
    pipelined: int = 32


def with_room_for_files(limits: ConnectionLimits) -> ConnectionLimits:
    """Raise this process's limit of open files as far as is of use, and keep the connections within what it is then."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in OPEN_FILES:
        raised = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        if soft == resource.RLIM_INFINITY or soft >= raised:
            break
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (raised, hard))
            soft = raised
    if soft == resource.RLIM_INFINITY:
        return limits
    most = min(limits.connections, max(soft - SPARE_FILES, soft // 2))
    return replace(limits, connections=most, handshakes=min(limits.handshakes, most // 4))


class Connections:
    """All connections of one server. Runs on its event loop."""

    def __init__(
        self, limits: ConnectionLimits = ConnectionLimits(), clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.limits = limits
        self.clock = clock
        self.refusals: Counter[str] = Counter()
        self.open: dict[Connection, None] = {}
        #: without a request in progress, longest first; those that never made one apart
        self.silent: dict[Connection, None] = {}
        self.idle: dict[Connection, None] = {}
        self._sweep: asyncio.TimerHandle | None = None
        #: the part of an answer that was last written to a stream, and its chunk
        self._part = self._chunk = b""

    def protocol(self, why_refused: Callable[[bytes, Headers], str] = lambda *_: "") -> type[Connection]:
        """The class that uvicorn makes one of for each connection.

        `why_refused` is asked about every request, by its method and headers; what it says is answered instead.
        """
        return type("Connection", (Connection,), {"all": self, "why_refused": staticmethod(why_refused)})

    def metrics(self) -> dict[str, float]:
        """For the metrics."""
        return {"http_connections": len(self.open), "http_refusals_total": sum(self.refusals.values())}

    def chunk(self, part: bytes) -> bytes:
        """A part of an answer as HTTP has it. Many streams are given the same one, one after the other."""
        if part is not self._part:
            self._part, self._chunk = part, b"%x\r\n%b\r\n" % (len(part), part)
        return self._chunk

    def make_room(self) -> bool:
        """Close the connection that has been idle longest; false when none is idle."""
        waiting = self.silent or self.idle
        if waiting:
            next(iter(waiting)).cut("too_many_connections")
        return bool(waiting)

    def enter(self, newcomer: Connection) -> None:
        if len(self.open) >= self.limits.connections and not self.make_room():
            newcomer.cut("too_many_connections")
        self.open[newcomer] = None
        self.silent[newcomer] = None
        if self._sweep is None:
            self._sweep = newcomer.loop.call_later(SWEEP_S, self._look, newcomer.loop)

    def leave(self, connection: Connection) -> None:
        for group in (self.open, self.silent, self.idle):
            group.pop(connection, None)

    def _look(self, loop: asyncio.AbstractEventLoop) -> None:
        self._sweep = loop.call_later(SWEEP_S, self._look, loop) if self.open else None
        self.sweep()

    def sweep(self) -> None:
        """End the connections that exceed a time limit or hold too much unread data."""
        now = self.clock()
        unread: list[tuple[int, Connection]] = []
        for connection in list(self.open):
            size = connection.poll(now, self.limits)
            if size:
                unread.append((size, connection))
        total = sum(size for size, _ in unread)
        if total > self.limits.unread_bytes:
            unread.sort(key=lambda one: one[0])
            while total > self.limits.unread_bytes:
                size, connection = unread.pop()
                connection.cut("too_much_unread")
                total -= size


def plain_response(status: int, media_type: str, body: bytes) -> bytes:
    """Head and body of an answer, after which the connection closes."""
    return b"HTTP/1.1 %d %b\r\ncontent-type: %b\r\ncontent-length: %d\r\nconnection: close\r\n\r\n%b" % (
        status,
        http.HTTPStatus(status).phrase.encode(),
        media_type.encode(),
        len(body),
        body,
    )


def refusal_response(problem: Problem) -> bytes:
    """The whole answer that refuses a request."""
    body = msgspec.json.encode(problems.problem_document(problem))
    return plain_response(problems.TABLE[problem.code].status, problems.MEDIA_TYPE, body)


class Connection(HttpToolsProtocol):
    """One connection. `Connections.protocol` sets what all of them share."""

    all: Connections
    why_refused: Callable[[bytes, Headers], str]

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._head_since: float | None = None
        self._head_bytes = 0
        self._since = self.all.clock()
        self._body_bytes = 0
        #: read since the parser last made something of it
        self._loose_bytes = 0
        self._discarded_bytes = 0
        self._unread = (0, 0.0)
        self._problem: Problem | None = None
        self._linger_until: float | None = None
        #: why nothing more is taken here, said after the answers that are due
        self._last_answer: Problem | None = None

    # What asyncio calls

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(CoalescedWrites(transport, self.loop))  # type: ignore[arg-type]
        self.all.enter(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self.all.leave(self)
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        if self._linger_until is not None or self._last_answer is not None:
            self._discard(len(data))
            return
        self._loose_bytes += len(data)
        try:
            self.parser.feed_data(data)
        except httptools.HttpParserUpgrade:
            # An offer that is not taken up: the request has been answered like any other.
            self._loose_bytes = 0
        except httptools.HttpParserError as error:
            self.refuse(self._problem or Problem(Code.INVALID, f"this is no HTTP request: {error}"))
        else:
            if self._loose_bytes > self.all.limits.header_bytes:
                self.refuse(self._too_large())

    def timeout_keep_alive_handler(self) -> None:
        """uvicorn's own limit of idle time. `poll` looks after that here."""

    # What the parser calls; what is raised here arrives in data_received as a parser's error

    def on_message_begin(self) -> None:
        super().on_message_begin()
        self.scope["extensions"] = cast(Any, {BODY_WRITER: self})
        self._head_since = self.all.clock()
        self._head_bytes = self._loose_bytes = 0

    def on_url(self, url: bytes) -> None:
        self._loose_bytes = 0
        self.url += url
        if len(self.url) > self.all.limits.url_bytes:
            self._refused("uri_too_long", f"the path and query are over {self.all.limits.url_bytes} bytes")

    def on_header(self, name: bytes, value: bytes) -> None:
        super().on_header(name, value)
        self._loose_bytes = 0
        self._head_bytes += len(name) + len(value)
        if self._head_bytes > self.all.limits.header_bytes or len(self.headers) > self.all.limits.headers:
            self._problem = self._too_large()
            raise ValueError(self._problem.detail)

    def on_headers_complete(self) -> None:
        self._head_since = None
        method = self.parser.get_method()
        bodied = any(k == b"transfer-encoding" or (k == b"content-length" and v != b"0") for k, v in self.headers)
        if bodied and method in (b"GET", b"HEAD"):
            self._refused(Code.INVALID, f"{method.decode()} takes no body; parameters go into the query")
        if self.parser.should_upgrade() and (bodied or method == b"CONNECT"):
            self._refused(Code.INVALID, "this port speaks HTTP/1.1 only; send the request without Upgrade or CONNECT")
        if reason := self.why_refused(method, self.headers):
            self._refused("other_site", reason)
        if len(self.pipeline) >= self.all.limits.pipelined:
            self._refused("busy", "too many requests were sent ahead on one connection; wait for the answers")
        self.all.silent.pop(self, None)
        self.all.idle.pop(self, None)
        self._since = self.all.clock()
        self._body_bytes = self._discarded_bytes = 0
        super().on_headers_complete()
        if self.parser.should_upgrade():
            # The parser takes what follows for another protocol.
            self.cycle.keep_alive = False

    def on_body(self, body: bytes) -> None:
        self._loose_bytes = 0
        self._body_bytes += len(body)
        if self.cycle.response_complete:
            self._discard(len(body))
        super().on_body(body)

    def on_response_complete(self) -> None:
        unread_body = self.cycle.more_body and self.cycle.response_complete
        self._since = self.all.clock()
        self.all.idle[self] = None
        super().on_response_complete()
        if unread_body and self.expect_100_continue and not self._body_bytes:
            # It waits to be told to send the body, which it no longer is: what comes next could be either.
            self._close_slowly()
        elif self._last_answer is not None and not self._in_progress() and not self.transport.is_closing():
            self.refuse(self._last_answer)

    # What a stream of many followers asks for, once the head of its answer is out

    def write_body(self, body: bytes) -> None:
        self.transport.write(self.all.chunk(body))

    @property
    def full(self) -> bool:
        return self.flow.write_paused

    @property
    def closed(self) -> bool:
        return self.transport.is_closing()

    # The ends

    def shutdown(self) -> None:
        """The node leaves. Under TLS an idle connection is cut: its client would have to say goodbye first."""
        if not self._in_progress() and self.transport.get_extra_info("ssl_object") is not None:
            self.transport.abort()
        else:
            super().shutdown()

    def _too_large(self) -> Problem:
        limits = self.all.limits
        return Problem(
            "headers_too_large", f"at most {limits.headers} headers of {limits.header_bytes} bytes together are taken"
        )

    def _refused(self, code: str, detail: str) -> None:
        self._problem = Problem(code, detail)
        raise ValueError(detail)

    def refuse(self, problem: Problem) -> None:
        """Say why, after the answers to whole requests that came before, and close."""
        if self._in_progress() and not self.cycle.more_body:
            self._last_answer = problem
            return
        if self._in_progress() and (self.cycle.response_started or self.pipeline):
            self.cut(problem.code)
            return
        self.all.refusals[problem.code] += 1
        self.transport.write(refusal_response(problem))
        if self.cycle is not None:
            # Whoever still reads this request's body learns that there is no more.
            self.cycle.disconnected = True
            self.cycle.message_event.set()
        self._close_slowly()

    def cut(self, reason: str) -> None:
        """End it at once, without a word."""
        self.all.refusals[reason] += 1
        self.all.leave(self)
        self.transport.abort()

    def _close_slowly(self) -> None:
        # Closed with bytes unread, TCP would reset the connection and take the answer back.
        if self._linger_until is None and self.transport.can_write_eof() and not self.transport.is_closing():
            self._linger_until = self.all.clock() + LINGER_S
            self._discarded_bytes = 0
            self.flow.resume_reading()
            self.transport.write_eof()
        else:
            self.transport.close()

    def _discard(self, count: int) -> None:
        self._discarded_bytes += count
        if self._discarded_bytes > DISCARD_BYTES:
            self.cut("too_large")

    def _in_progress(self) -> bool:
        return self.cycle is not None and not self.cycle.response_complete

    # Once a second

    def poll(self, now: float, limits: ConnectionLimits) -> int:
        """End it when it is too slow; returns the bytes of answers that the other end has not read."""
        if self.transport.is_closing():
            # A closing transport keeps its socket until its buffer is read. Only with TLS does asyncio limit that time.
            return self._look_at_answer(now, limits) if self.scheme == "http" else 0
        if self._linger_until is not None:
            if now > self._linger_until:
                self.transport.abort()
            return 0
        if self.flow.read_paused:
            # We are the slow ones.
            self._head_since = None if self._head_since is None else now
        if self._head_since is not None and now - self._head_since > limits.head_s:
            self.refuse(Problem("request_timeout", f"the headers took over {limits.head_s:g} s"))
        elif not self._in_progress():
            idle_limit_s = limits.head_s if self in self.all.silent else limits.idle_s
            # A request that has begun gets the whole of `head_s`, however long the connection was idle before it.
            if self._head_since is None and now - self._since > idle_limit_s:
                self.transport.close()
        elif self.cycle.more_body and not self.flow.read_paused and TRICKLES not in self.cycle.scope:
            late_s = now - self._since - limits.body_grace_s
            if late_s * limits.body_bytes_per_s > self._body_bytes:
                self.refuse(
                    Problem("request_timeout", f"the body came at under {limits.body_bytes_per_s} bytes a second")
                )
        return self._look_at_answer(now, limits)

    def _look_at_answer(self, now: float, limits: ConnectionLimits) -> int:
        size = self.transport.get_write_buffer_size()
        before, since = self._unread
        if not size or size < before or not before:
            self._unread = (size, now)
        elif now - since > limits.unread_s:
            self.cut("unread")
            return 0
        else:
            self._unread = (size, since)
        return size

"""HTTP limits that uvicorn does not provide: the number of connections, and the speed and size of requests.

A connection that exceeds a limit is closed, with a problem document if one can still be sent. The overhead per request
is only a few assignments, because a periodic sweep checks all connections once per second.
"""

from __future__ import annotations

import asyncio
import contextlib
import http
import resource
import socket
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, cast

import httptools
import msgspec
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol

from ringrift_cluster.connections.coalesced_writes import WriteCoalescingTransport
from ringrift_cluster.connections.cross_site import Headers
from ringrift_cluster.connections.tcp import count_acknowledged_bytes
from ringrift_cluster.protocol import problems
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code

#: ASGI scope extension key for the connection, which lets a handler write the response body without ASGI messages.
BODY_WRITER = "ringrift.writer"
#: ASGI scope extension key for the connection, which lets a handler send a small response without ASGI messages.
RESPONSE_WRITER = "ringrift.response"
_STATUS_LINES = {int(status): b"HTTP/1.1 %d %b\r\n" % (status, status.phrase.encode()) for status in http.HTTPStatus}
SWEEP_INTERVAL_S = 1.0
#: How long a rejected client may keep sending, so that it can read the error before the connection is reset.
LINGER_S = 2.0
#: Maximum size of an unwanted request body that is read and discarded so that the connection can be reused.
MAX_DISCARD_BYTES = 16 * 1024 * 1024
#: ASGI scope key set by handlers that enforce their own timeout on the request body.
HANDLES_BODY_TIMEOUT = "ringrift.trickles"
#: Number of file descriptors reserved for uses other than HTTP connections.
RESERVED_FILE_DESCRIPTORS = 512
#: Open-file limits to try: the preferred limit, then OPEN_MAX, the most macOS accepts under an "unlimited" hard limit.
OPEN_FILES = (65_536, 10_240)


@dataclass(frozen=True, slots=True)
class ConnectionLimits:
    """Limits of the HTTP server. When `connections` is reached, the longest-idle connection is closed."""

    connections: int = 8192
    #: Maximum number of concurrent TLS handshakes.
    handshakes: int = 256
    url_bytes: int = 8 * 1024
    #: Maximum total size of header names and values, and maximum number of headers.
    header_bytes: int = 64 * 1024
    headers: int = 100
    #: Timeout for receiving the request line and headers, and also for the first byte on a new connection.
    head_s: float = 10.0
    idle_s: float = 65.0
    #: Minimum transfer rate of a request body, enforced after `body_grace_s`.
    body_bytes_per_s: int = 1024
    body_grace_s: float = 20.0
    #: A connection is closed if the client reads nothing of its response for this long.
    unread_s: float = 30.0
    #: Maximum total size of unread responses across all connections.
    unread_bytes: int = 256 * 1024 * 1024
    #: Maximum number of pipelined requests per connection.
    pipelined: int = 32


def fit_connections_to_open_file_limit(limits: ConnectionLimits) -> ConnectionLimits:
    """Raise the process's open-file limit, and return `limits` reduced to fit the resulting number of descriptors."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for target in OPEN_FILES:
        new_limit = target if hard == resource.RLIM_INFINITY else min(target, hard)
        if soft == resource.RLIM_INFINITY or soft >= new_limit:
            break
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (new_limit, hard))
            soft = new_limit
    if soft == resource.RLIM_INFINITY:
        return limits
    max_connections = min(limits.connections, max(soft - RESERVED_FILE_DESCRIPTORS, soft // 2))
    return replace(limits, connections=max_connections, handshakes=min(limits.handshakes, max_connections // 4))


class ConnectionTracker:
    """Tracks all connections of a server. Must be used on the server's event loop."""

    def __init__(
        self, limits: ConnectionLimits = ConnectionLimits(), clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.limits = limits
        self.clock = clock
        self.refusals: Counter[str] = Counter()
        self.open: dict[LimitedHttpConnection, None] = {}
        #: Connections with no request in progress, oldest first. `unused` holds those that have never sent a request.
        self.unused: dict[LimitedHttpConnection, None] = {}
        self.idle: dict[LimitedHttpConnection, None] = {}
        self._sweep: asyncio.TimerHandle | None = None
        #: Cache of the most recently streamed body part and its chunked encoding.
        self._part = self._chunk = b""

    def make_protocol_class(
        self,
        find_rejection_reason: Callable[[bytes, Headers], str] = lambda *_: "",
        check_user: Callable[[socket.socket], str] = lambda _: "",
    ) -> type[LimitedHttpConnection]:
        """Return the protocol class that uvicorn instantiates for each connection.

        `find_rejection_reason` is called with the method and headers of each request. If it returns a reason, the
        request is rejected with that reason. `check_user` is called once with the socket of each connection, and can
        likewise return a reason to reject the connection's first request.
        """
        checks = {"find_rejection_reason": staticmethod(find_rejection_reason), "check_user": staticmethod(check_user)}
        return type("Connection", (LimitedHttpConnection,), {"tracker": self, **checks})

    def metrics(self) -> dict[str, float]:
        """Return the connection count and the number of rejections as metrics."""
        return {"http_connections": len(self.open), "http_refusals_total": sum(self.refusals.values())}

    def encode_http_chunk(self, part: bytes) -> bytes:
        """Encode a body part as an HTTP chunk. The result is cached because many streams send the same part in turn."""
        if part is not self._part:
            self._part, self._chunk = part, b"%x\r\n%b\r\n" % (len(part), part)
        return self._chunk

    def close_longest_idle_connection(self) -> bool:
        """Close the longest-idle connection. Return False if no connection is idle."""
        candidates = self.unused or self.idle
        if candidates:
            next(iter(candidates)).abort_connection("too_many_connections")
        return bool(candidates)

    def add_connection(self, connection: LimitedHttpConnection) -> None:
        if len(self.open) >= self.limits.connections and not self.close_longest_idle_connection():
            connection.abort_connection("too_many_connections")
        self.open[connection] = None
        self.unused[connection] = None
        if self._sweep is None:
            self._sweep = connection.loop.call_later(
                SWEEP_INTERVAL_S, self._enforce_limits_periodically, connection.loop
            )

    def remove_connection(self, connection: LimitedHttpConnection) -> None:
        for group in (self.open, self.unused, self.idle):
            group.pop(connection, None)

    def _enforce_limits_periodically(self, loop: asyncio.AbstractEventLoop) -> None:
        self._sweep = loop.call_later(SWEEP_INTERVAL_S, self._enforce_limits_periodically, loop) if self.open else None
        self.close_connections_over_limits()

    def close_connections_over_limits(self) -> None:
        """Close the connections that exceed a time limit or have too much unread data."""
        now = self.clock()
        unread: list[tuple[int, LimitedHttpConnection]] = []
        for connection in list(self.open):
            size = connection.enforce_timeouts(now, self.limits)
            if size:
                unread.append((size, connection))
        total = sum(size for size, _ in unread)
        if total > self.limits.unread_bytes:
            unread.sort(key=lambda entry: entry[0])
            while total > self.limits.unread_bytes:
                size, connection = unread.pop()
                connection.abort_connection("too_much_unread")
                total -= size


def build_raw_http_response(status: int, media_type: str, body: bytes) -> bytes:
    """Build a raw HTTP response with `connection: close`."""
    return b"HTTP/1.1 %d %b\r\ncontent-type: %b\r\ncontent-length: %d\r\nconnection: close\r\n\r\n%b" % (
        status,
        http.HTTPStatus(status).phrase.encode(),
        media_type.encode(),
        len(body),
        body,
    )


def build_raw_rejection_response(problem: Problem) -> bytes:
    """Build the raw HTTP response that rejects a request with `problem`."""
    body = msgspec.json.encode(problems.build_problem_document(problem))
    return build_raw_http_response(problems.ERROR_KINDS[problem.code].status, problems.MEDIA_TYPE, body)


class LimitedHttpConnection(HttpToolsProtocol):
    """An HTTP connection that enforces `ConnectionLimits`.

    `ConnectionTracker.make_protocol_class` sets the shared class attributes.
    """

    tracker: ConnectionTracker
    find_rejection_reason: Callable[[bytes, Headers], str]
    check_user: Callable[[socket.socket], str]

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._head_since: float | None = None
        self._head_bytes = 0
        self._since = self.tracker.clock()
        self._body_bytes = 0
        #: Bytes received since the last parser callback.
        self._unparsed_bytes = 0
        self._discarded_bytes = 0
        self._unread = (0, 0.0)
        self._acknowledged_bytes = 0
        self._problem: Problem | None = None
        self._linger_until: float | None = None
        #: The pending rejection, which is sent after the responses to earlier requests. Further input is discarded.
        self._pending_rejection: Problem | None = None
        #: asyncio keeps a connection open if `connection_made` raises, so only a completed check admits the user.
        self._user_rejection_reason = "the user of this connection could not be checked; see the node log"

    # asyncio callbacks

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(WriteCoalescingTransport(transport, self.loop))  # type: ignore[arg-type]
        self._user_rejection_reason = self.check_user(transport.get_extra_info("socket"))
        self.tracker.add_connection(self)

    def connection_lost(self, exc: Exception | None) -> None:
        self.tracker.remove_connection(self)
        super().connection_lost(exc)

    def data_received(self, data: bytes | memoryview) -> None:
        if self._linger_until is not None or self._pending_rejection is not None:
            self._enforce_discarded_bytes_limit(len(data))
            return
        self._unparsed_bytes += len(data)
        try:
            self.parser.feed_data(data)
        except httptools.HttpParserUpgrade:
            # The protocol upgrade is ignored, and the request is handled as a normal one.
            self._unparsed_bytes = 0
        except httptools.HttpParserError as error:
            # The parser reports uvicorn's checks, such as that of the Host header, only as "User callback error".
            cause = error.__context__ or error
            self.reject_request(self._problem or Problem(Code.INVALID, f"invalid HTTP request: {cause}"))
        else:
            if self._unparsed_bytes > self.tracker.limits.header_bytes:
                self.reject_request(self._build_headers_too_large_error())

    def resume_writing(self) -> None:
        # A download refills the buffer at once, so the periodic check would always find the same size.
        self._unread = (0, 0.0)
        super().resume_writing()

    def timeout_keep_alive_handler(self) -> None:
        """Disable uvicorn's keep-alive timeout, because `enforce_timeouts` enforces the idle timeout."""

    # Parser callbacks. Exceptions raised here reach data_received as parser errors.

    def on_message_begin(self) -> None:
        super().on_message_begin()
        self.scope["extensions"] = cast(Any, {BODY_WRITER: self, RESPONSE_WRITER: self})
        self._head_since = self.tracker.clock()
        self._head_bytes = self._unparsed_bytes = 0

    def on_url(self, url: bytes) -> None:
        self._unparsed_bytes = 0
        self.url += url
        if len(self.url) > self.tracker.limits.url_bytes:
            self._abort_request_parsing(
                "uri_too_long", f"the path and query exceed {self.tracker.limits.url_bytes} bytes"
            )

    def on_header(self, name: bytes, value: bytes) -> None:
        super().on_header(name, value)
        self._unparsed_bytes = 0
        self._head_bytes += len(name) + len(value)
        if self._head_bytes > self.tracker.limits.header_bytes or len(self.headers) > self.tracker.limits.headers:
            self._problem = self._build_headers_too_large_error()
            raise ValueError(self._problem.detail)

    def on_headers_complete(self) -> None:
        self._head_since = None
        if self._user_rejection_reason:
            self._abort_request_parsing("other_user", self._user_rejection_reason)
        method = self.parser.get_method()
        has_body = any(k == b"transfer-encoding" or (k == b"content-length" and v != b"0") for k, v in self.headers)
        if has_body and method in (b"GET", b"HEAD"):
            self._abort_request_parsing(
                Code.INVALID, f"a {method.decode()} request must not have a body; use query parameters"
            )
        if self.parser.should_upgrade() and (has_body or method == b"CONNECT"):
            self._abort_request_parsing(
                Code.INVALID, "only HTTP/1.1 is supported; send the request without Upgrade or CONNECT"
            )
        if reason := self.find_rejection_reason(method, self.headers):
            self._abort_request_parsing("other_site", reason)
        if len(self.pipeline) >= self.tracker.limits.pipelined:
            self._abort_request_parsing(
                "busy", "too many pipelined requests on this connection; wait for the responses"
            )
        self.tracker.unused.pop(self, None)
        self.tracker.idle.pop(self, None)
        self._since = self.tracker.clock()
        self._body_bytes = self._discarded_bytes = 0
        super().on_headers_complete()
        if self.parser.should_upgrade():
            # The parser treats all following bytes as another protocol, so the connection cannot be reused.
            self.cycle.keep_alive = False

    def on_body(self, body: bytes) -> None:
        self._unparsed_bytes = 0
        self._body_bytes += len(body)
        if self.cycle.response_complete:
            self._enforce_discarded_bytes_limit(len(body))
        super().on_body(body)

    def on_response_complete(self) -> None:
        unread_body = self.cycle.more_body and self.cycle.response_complete
        self._since = self.tracker.clock()
        self.tracker.idle[self] = None
        if self.pipeline:
            super().on_response_complete()
        elif not self.transport.is_closing():
            # uvicorn would also start its keep-alive timer, which is costly and has no effect here.
            self.flow.resume_reading()
        if unread_body and self.expect_100_continue and not self._body_bytes:
            # The client never received 100 Continue, so its next bytes could be either the body or a new request.
            self._close_after_draining_input()
        elif (
            self._pending_rejection is not None
            and not self._is_response_in_progress()
            and not self.transport.is_closing()
        ):
            self.reject_request(self._pending_rejection)

    def try_send_response(self, scope: object, status: int, headers: Headers, body: bytes) -> bool:
        """Send a complete response in one write. The headers must be valid and include the length of the body.

        Return False, without sending anything, if the request needs uvicorn's general handling.
        """
        cycle = self.cycle
        is_ordinary = cycle.scope is scope and cycle.keep_alive and cycle.scope["method"] != "HEAD"
        if not is_ordinary or cycle.disconnected or cycle.response_started or self.flow.write_paused:
            return False
        header_lines = b"".join([b"%b: %b\r\n" % header for header in (*cycle.default_headers, *headers)])
        transport = cast(WriteCoalescingTransport, self.transport)
        transport.write_now(b"%b%b\r\n%b" % (_STATUS_LINES[status], header_lines, body))
        cycle.response_started = cycle.response_complete = True
        cycle.waiting_for_100_continue = False
        cycle.message_event.set()
        self.on_response_complete()
        return True

    # Direct writes for the replication stream, used after the response headers have been sent

    def write_body(self, body: bytes) -> None:
        self.transport.write(self.tracker.encode_http_chunk(body))

    @property
    def is_write_buffer_full(self) -> bool:
        return self.flow.write_paused

    @property
    def closed(self) -> bool:
        return self.transport.is_closing()

    # Closing the connection

    def shutdown(self) -> None:
        """Close the connection at node shutdown. Abort an idle TLS connection instead of waiting for the client."""
        if not self._is_response_in_progress() and self.transport.get_extra_info("ssl_object") is not None:
            self.transport.abort()
        else:
            super().shutdown()

    def _build_headers_too_large_error(self) -> Problem:
        limits = self.tracker.limits
        return Problem(
            "headers_too_large",
            f"request headers exceed the limit of {limits.headers} headers or {limits.header_bytes} bytes in total",
        )

    def _abort_request_parsing(self, code: str, detail: str) -> None:
        self._problem = Problem(code, detail)
        raise ValueError(detail)

    def reject_request(self, problem: Problem) -> None:
        """Send an error response and close the connection, after responding to earlier complete requests."""
        if self._is_response_in_progress() and not self.cycle.more_body:
            self._pending_rejection = problem
            return
        if self._is_response_in_progress() and (self.cycle.response_started or self.pipeline):
            self.abort_connection(problem.code)
            return
        self.tracker.refusals[problem.code] += 1
        self.transport.write(build_raw_rejection_response(problem))
        if self.cycle is not None:
            # Notify a handler that is still reading the request body of the disconnect.
            self.cycle.disconnected = True
            self.cycle.message_event.set()
        self._close_after_draining_input()

    def abort_connection(self, reason: str) -> None:
        """Abort the connection immediately, without sending a response."""
        self.tracker.refusals[reason] += 1
        self.tracker.remove_connection(self)
        self.transport.abort()

    def _close_after_draining_input(self) -> None:
        # Closing a socket with unread input resets the TCP connection, and the client could lose the response.
        if self._linger_until is None and self.transport.can_write_eof() and not self.transport.is_closing():
            self._linger_until = self.tracker.clock() + LINGER_S
            self._discarded_bytes = 0
            self.flow.resume_reading()
            self.transport.write_eof()
        else:
            self.transport.close()

    def _enforce_discarded_bytes_limit(self, count: int) -> None:
        self._discarded_bytes += count
        if self._discarded_bytes > MAX_DISCARD_BYTES:
            self.abort_connection("too_large")

    def _is_response_in_progress(self) -> bool:
        return self.cycle is not None and not self.cycle.response_complete

    # Periodic checks

    def enforce_timeouts(self, now: float, limits: ConnectionLimits) -> int:
        """Close the connection if it has timed out. Return the number of unread response bytes."""
        if self.transport.is_closing():
            # A closing transport keeps its socket until the buffer drains. asyncio limits that time only for TLS.
            return self._abort_if_client_stopped_reading(now, limits) if self.scheme == "http" else 0
        if self._linger_until is not None:
            if now > self._linger_until:
                self.transport.abort()
            return 0
        if self.flow.read_paused:
            # The server has paused reading, so the delay does not count against the client.
            self._head_since = None if self._head_since is None else now
        if self._head_since is not None and now - self._head_since > limits.head_s:
            self.reject_request(
                Problem("request_timeout", f"request headers were not received within {limits.head_s:g} s")
            )
        elif not self._is_response_in_progress():
            idle_limit_s = limits.head_s if self in self.tracker.unused else limits.idle_s
            # Once a request has started, it gets the full `head_s`, regardless of the preceding idle time.
            if self._head_since is None and now - self._since > idle_limit_s:
                self.transport.close()
        elif self.cycle.more_body and not self.flow.read_paused and HANDLES_BODY_TIMEOUT not in self.cycle.scope:
            late_s = now - self._since - limits.body_grace_s
            if late_s * limits.body_bytes_per_s > self._body_bytes:
                self.reject_request(
                    Problem(
                        "request_timeout", f"the request body arrived at less than {limits.body_bytes_per_s} bytes/s"
                    )
                )
        return self._abort_if_client_stopped_reading(now, limits)

    def _abort_if_client_stopped_reading(self, now: float, limits: ConnectionLimits) -> int:
        size = self.transport.get_write_buffer_size()
        previous_size, since = self._unread
        if not size or self._has_client_received_more() or size < previous_size or not previous_size:
            self._unread = (size, now)
        elif now - since > limits.unread_s:
            self.abort_connection("unread")
            return 0
        else:
            self._unread = (size, since)
        return size

    def _has_client_received_more(self) -> bool:
        """Ask the kernel, because a slow client can take minutes to drain the buffers below this transport."""
        previous_bytes = self._acknowledged_bytes
        self._acknowledged_bytes = count_acknowledged_bytes(self.transport.get_extra_info("socket"))
        return self._acknowledged_bytes > previous_bytes

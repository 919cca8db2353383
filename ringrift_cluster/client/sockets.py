"""Sends the blocking client's requests with `http.client`, because importing httpx takes longer than most commands."""

from __future__ import annotations

import select
import ssl
import zlib
from base64 import b64encode
from collections.abc import Callable, Iterator
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection, IncompleteRead
from threading import Lock
from urllib.parse import SplitResult, quote, unquote, urlencode, urlsplit

from ringrift_cluster.client.session import RequestFailure, Send
from ringrift_cluster.connections.local_token import find_local_authorization
from ringrift_cluster.connections.peer_user import check_server_user

#: Timeout for establishing a connection. A running node accepts connections much faster than this.
CONNECT_S = 3.0
CHUNK_BYTES = 1 << 16
_GZIP_FORMAT = 16 + zlib.MAX_WBITS
OTHER_USER_ADVICE = (
    "run your own node on another port and set RINGRIFT_API to its address, or, to use that user's node, pass both its"
    " address (--api) and a token from its owner (--token-file); in Python, pass the token and"
    " allow_other_user=True"
)


class HttpTransportError(Exception):
    """A request failed. `sent` is false if the request certainly did not reach the node."""

    def __init__(self, reason: str, *, sent: bool) -> None:
        super().__init__(reason)
        self.failed = RequestFailure(reason, sent)


class SocketResponse:
    """A response whose body is read as it arrives. `release` is called once the connection can be reused."""

    def __init__(self, connection: HTTPConnection, response: HTTPResponse, release: Callable[[], None]) -> None:
        self._connection, self._response, self._release = connection, response, release
        self._released = False
        self.status = response.status
        self.headers = {name.lower(): value for name, value in response.getheaders()}

    def read(self) -> bytes:
        """Return the whole body, decompressed."""
        # With a known length, the body arrives in one buffer, which `join` does not copy.
        body = b"".join(self._iter_body(self._response.read if self._response.length else self._read_chunk))
        if self.headers.get("content-encoding") != "gzip":
            return body
        try:
            return zlib.decompress(body, _GZIP_FORMAT)
        except zlib.error as error:
            raise HttpTransportError(f"the compressed response is damaged: {error}", sent=True) from error

    def iter_body_chunks(self) -> Iterator[bytes]:
        """Yield the body as it arrives. Raises HttpTransportError if the body is truncated."""
        return self._iter_body(self._read_chunk)

    def _read_chunk(self) -> bytes:
        return self._response.read1(CHUNK_BYTES)

    def _iter_body(self, read_next: Callable[[], bytes]) -> Iterator[bytes]:
        try:
            empty = True
            while chunk := read_next():
                empty = False
                yield chunk
            # `read1` reports neither a body that is shorter than Content-Length nor headers that end early.
            unframed = self._response.length is None and not self._response.chunked
            if self._response.length or (unframed and empty):
                raise IncompleteRead(b"", self._response.length)
        except (OSError, HTTPException, ValueError) as error:
            self.close()
            raise HttpTransportError(_describe_error(error), sent=True) from error
        self._response.close()
        if not self._response.will_close and not self._released:
            self._released = True
            self._release()

    def close(self) -> None:
        """Close the connection, unless it was released for reuse."""
        self._response.close()
        if not self._released:
            self._connection.close()


class HttpConnectionPool:
    """Reuses connections, and is thread-safe. Proxy variables such as HTTP_PROXY do not apply to cluster traffic."""

    def __init__(self, trust: ssl.SSLContext | None, *, allow_other_user: bool = False) -> None:
        self._trust = trust
        self._allow_other_user = allow_other_user
        self._idle: dict[tuple[str, str], list[HTTPConnection]] = {}
        self._lock = Lock()

    def open(self, send: Send, read_s: float) -> SocketResponse:
        """Send a request; `read_s` limits the time between two chunks of the response. Raises HttpTransportError."""
        url = urlsplit(send.url)
        headers = _encode_headers(url, send)
        may_add_token = not self._allow_other_user and "authorization" not in headers
        if may_add_token and (authorization := find_local_authorization(url.hostname or "")):
            headers["authorization"] = authorization.encode()
        target = quote(url.path, safe="/%:@+!$&'()*,;=~") + (f"?{urlencode(send.params)}" if send.params else "")
        node = (url.scheme, url.netloc)
        connection = self._take_idle_connection(node) or self._connect(url, min(CONNECT_S, send.timeout_s))
        try:
            connection.sock.settimeout(read_s)
            connection.request(send.method, target, send.body or b"", headers)
            return SocketResponse(
                connection, connection.getresponse(), partial(self._keep_idle_connection, node, connection)
            )
        except (OSError, HTTPException) as error:
            connection.close()
            raise HttpTransportError(_describe_error(error), sent=True) from error

    def _take_idle_connection(self, node: tuple[str, str]) -> HTTPConnection | None:
        with self._lock:
            connections = self._idle.setdefault(node, [])
            while connections and _is_connection_closed_by_server(connections[-1]):
                connections.pop().close()
            return connections.pop() if connections else None

    def _keep_idle_connection(self, node: tuple[str, str], connection: HTTPConnection) -> None:
        with self._lock:
            if node in self._idle:
                self._idle[node].append(connection)
            else:
                connection.close()  # The pool was closed during the request.

    def _connect(self, url: SplitResult, timeout_s: float) -> HTTPConnection:
        secure = url.scheme == "https"
        if secure and self._trust is None:
            # A node that was contacted without TLS reported a leader that uses TLS.
            reason = "cannot verify the node's TLS certificate, because none of the client's addresses use https"
            raise HttpTransportError(reason, sent=False)
        connection_type = partial(HTTPSConnection, context=self._trust) if secure else HTTPConnection
        connection = None
        try:
            connection = connection_type(url.hostname or "", url.port or (443 if secure else 80), timeout=timeout_s)
            connection.connect()
            if not secure and not self._allow_other_user:
                check_server_user(connection.sock, OTHER_USER_ADVICE)
        except (OSError, HTTPException, UnicodeError) as error:
            if connection is not None:
                connection.close()
            raise HttpTransportError(_describe_error(error), sent=False) from error
        return connection

    def close(self) -> None:
        with self._lock:
            while self._idle:
                for connection in self._idle.popitem()[1]:
                    connection.close()


def _encode_headers(url: SplitResult, send: Send) -> dict[str, bytes]:
    """Encode the headers as UTF-8, because a token may contain non-ASCII letters. Raises HttpTransportError."""
    headers = dict(send.headers)
    if url.username:
        credentials = unquote(f"{url.username}:{url.password or ''}")
        headers["authorization"] = f"Basic {b64encode(credentials.encode()).decode()}"
    # The error of `http.client` would quote the header, which may contain the token.
    if any(character in name + value for name, value in headers.items() for character in "\r\n\0"):
        raise HttpTransportError("a request header contains a newline or NUL character", sent=False)
    return {name: value.encode() for name, value in headers.items()}


def _describe_error(error: Exception) -> str:
    if isinstance(error, IncompleteRead):
        return "the connection closed before the response was complete"
    return str(error) or type(error).__name__


def _is_connection_closed_by_server(connection: HTTPConnection) -> bool:
    """Check whether an idle connection is readable, which means that the node has closed it."""
    poller = select.poll()
    poller.register(connection.sock, select.POLLIN)
    return bool(poller.poll(0))

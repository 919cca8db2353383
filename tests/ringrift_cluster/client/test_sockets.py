"""Tests of how the blocking client handles complete and truncated responses."""

from __future__ import annotations

import gzip
import socket
import threading
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager

import pytest

from ringrift_cluster.client.session import Send
from ringrift_cluster.client.sockets import HttpConnectionPool, HttpTransportError

HELLO = b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello"
COMPRESSED = b"HTTP/1.1 200 OK\r\ncontent-encoding: gzip\r\n\r\n" + gzip.compress(b"hello")


@contextmanager
def node(*connections: Sequence[bytes], ended: threading.Event | None = None) -> Iterator[str]:
    """Run a fake node that accepts connections in order, sends the given responses on each, and then closes it."""

    def serve() -> None:
        for answers in connections:
            taken, _ = listener.accept()
            with taken:
                for answer in answers:
                    taken.recv(65_536)
                    taken.sendall(answer)
            if ended is not None:
                ended.set()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        yield f"http://127.0.0.1:{listener.getsockname()[1]}/x"
        thread.join(10)
        assert not thread.is_alive()


def ask(sockets: HttpConnectionPool, url: str, **headers: str) -> tuple[int, bytes]:
    with closing(sockets.open(Send("GET", url, headers=headers, timeout_s=10.0), 10.0)) as response:
        return response.status, response.read()


@pytest.mark.parametrize(
    ("answer", "found"),
    [
        (HELLO, (200, b"hello")),
        (COMPRESSED, (200, b"hello")),
        (b"HTTP/1.1 100 Continue\r\n\r\n" + HELLO, (200, b"hello")),
        (b"HTTP/1.1 404 No\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n", (404, b"abcde")),
        (b"HTTP/1.1 200 OK\r\n\r\nto the end", (200, b"to the end")),
        (b"HTTP/1.1 204 No Content\r\n\r\n", (204, b"")),
    ],
)
def test_response_is_read_completely_with_any_framing(answer: bytes, found: tuple[int, bytes]) -> None:
    with node([answer]) as url, closing(HttpConnectionPool(None)) as sockets:
        assert ask(sockets, url) == found


@pytest.mark.parametrize(
    "answer",
    [
        b"",
        b"HTTP/1.1 200 OK\r\n",
        HELLO[:-1],
        COMPRESSED[:-1],
        b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nab",
        b"?",
    ],
)
def test_truncated_response_means_the_request_may_have_arrived(answer: bytes) -> None:
    with node([answer]) as url, closing(HttpConnectionPool(None)) as sockets:
        with pytest.raises(HttpTransportError) as caught:
            ask(sockets, url)
        assert caught.value.failed.sent


def test_a_connection_is_used_again_until_the_node_ends_it() -> None:
    ended = threading.Event()
    with node([HELLO, HELLO], [HELLO], ended=ended) as url, closing(HttpConnectionPool(None)) as sockets:
        assert [ask(sockets, url), ask(sockets, url)] == [(200, b"hello")] * 2
        assert ended.wait(10)
        assert ask(sockets, url) == (200, b"hello")


def test_a_request_that_was_not_sent_is_known_as_such() -> None:
    with closing(HttpConnectionPool(None)) as sockets:
        for url, headers in (("http://127.0.0.1:1/", {}), ("http://127.0.0.1:1/", {"authorization": "a\r\nb: secret"})):
            with pytest.raises(HttpTransportError) as caught:
                ask(sockets, url, **headers)
            assert not caught.value.failed.sent
            assert "secret" not in str(caught.value)

"""Downloads many files in a given order, on several connections and in bounded memory.

Each request fetches a batch of small files or one piece of a larger file. It goes to a node that holds the files, if
the user has named one, because any other node must first fetch them. The token is never sent to other nodes.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Generator, Iterable, Iterator, Sequence
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from contextlib import suppress
from itertools import starmap
from queue import SimpleQueue
from threading import Event
from typing import NamedTuple

import msgspec

from executors.backoff import Backoff
from executors.storage.batches import MAX_BATCH_BYTES, SMALL_FILE_BYTES
from executors.types import MAX_BATCH_FILES
from ringrift_cluster.cli.commands.backup_snapshot import ListedFile
from ringrift_cluster.client import Client, ClientError, NotFound, Refused, Unavailable
from ringrift_cluster.client.operations.files import PIECE_BYTES
from ringrift_cluster.client.paths import build_resource_path
from ringrift_cluster.client.session import Flow, RequestFailure, Send, Wait
from ringrift_cluster.protocol.artifacts import ArtifactBatch
from ringrift_cluster.protocol.wire import encode_request

CONNECTIONS = 4
#: The number of requests whose responses may be in memory.
MAX_PENDING_REQUESTS = 6
CORRUPT = "the downloaded data does not match the digest"
#: Most files reach a node within milliseconds, although it asks its clients to wait for a second.
_PAUSES = Backoff(0.005, 1.0)

_decode_batch = msgspec.msgpack.Decoder(dict[str, memoryview]).decode


class Piece(NamedTuple):
    """A part of a file, or the error that occurred instead. A piece that is the whole file has been verified."""

    file: ListedFile
    data: bytes | memoryview = b""
    error: str = ""


class _Request(NamedTuple):
    #: The base URL of the node to ask.
    url: str
    files: Sequence[ListedFile]
    offset: int = 0


class FileDownloader:
    """Downloads files with one thread for each client."""

    def __init__(self, clients: Sequence[Client]) -> None:
        self._idle_clients: SimpleQueue[Client] = SimpleQueue()
        for client in clients:
            self._idle_clients.put(client)
        self._default_url = clients[0].session.current_url
        self._urls_by_node = _identify_nodes(clients[0])
        self._is_stopped = Event()
        #: The large files of which a piece has failed, so that the other pieces do not wait for the same error.
        self._errors_by_digest: dict[str, str] = {}

    def find_source(self, file: ListedFile) -> str:
        """Return the holder from which a file is requested, or an empty string if no holder can be asked."""
        return next((node for node in self._urls_by_node.copy() if node in file.holders), "")

    def iter_pieces(self, files: Iterable[ListedFile]) -> Generator[Piece]:
        """Yield the pieces of each file consecutively. Raises ClientError if the cluster or the token fails."""
        pending: deque[Future[list[Piece]]] = deque()
        self._is_stopped.clear()
        self._errors_by_digest.clear()
        with ThreadPoolExecutor(CONNECTIONS, "backup") as threads:
            try:
                for request in self._plan_requests(files):
                    pending.append(threads.submit(self._perform_request, request))
                    if len(pending) == MAX_PENDING_REQUESTS:
                        yield from pending.popleft().result()
                while pending:
                    yield from pending.popleft().result()
            finally:
                self._is_stopped.set()

    def _plan_requests(self, files: Iterable[ListedFile]) -> Iterator[_Request]:
        batches: dict[str, list[ListedFile]] = {}
        for file in files:
            url = self._urls_by_node.get(self.find_source(file), self._default_url)
            if file.size_bytes > SMALL_FILE_BYTES:
                # A waiting batch could expire while large files are downloaded.
                yield from starmap(_Request, batches.items())
                batches.clear()
                yield from (_Request(url, [file], offset) for offset in range(0, file.size_bytes or 1, PIECE_BYTES))
                continue
            batch = batches.setdefault(url, [])
            batch_bytes = sum(other.size_bytes for other in batch)
            if len(batch) == MAX_BATCH_FILES or batch_bytes + file.size_bytes > MAX_BATCH_BYTES:
                yield _Request(url, batch)
                batch = batches[url] = []
            batch.append(file)
        yield from starmap(_Request, batches.items())

    def _perform_request(self, request: _Request) -> list[Piece]:
        client = self._idle_clients.get()
        try:
            contents = self._fetch_batch(client, request) if request.files[0].size_bytes <= SMALL_FILE_BYTES else {}
            return [
                _verify_piece(file, 0, contents[file.digest])
                if file.digest in contents
                else self._fetch_piece(client, request, file)
                for file in request.files
            ]
        finally:
            self._idle_clients.put(client)

    def _fetch_batch(self, client: Client, request: _Request) -> dict[str, memoryview]:
        body = encode_request(ArtifactBatch(tuple(file.digest for file in request.files)))
        headers = {"content-type": "application/json"}
        flow = client.session.send_request(
            "POST",
            "/artifacts/batch",
            params={"bring": "true"},
            body=body,
            headers=headers,
            retry=False,
            timeout_s=60.0,
        )
        try:
            return _decode_batch(client.run(self._direct_flow(client, request.url, flow)).body)
        except ClientError:
            return {}  # A batch is only a shortcut, which a busy node refuses.

    def _fetch_piece(self, client: Client, request: _Request, file: ListedFile) -> Piece:
        if error := self._errors_by_digest.get(file.digest):
            return Piece(file, error=error)
        if not file.size_bytes:
            return _verify_piece(file, 0, b"")
        flow = client.session.send_request(
            "GET",
            build_resource_path("artifacts", file.digest),
            params={"bring": "true"},
            headers={"range": f"bytes={request.offset}-{request.offset + PIECE_BYTES - 1}"},
            timeout_s=60.0,
        )
        try:
            return _verify_piece(file, request.offset, client.run(self._direct_flow(client, request.url, flow)).body)
        except (NotFound, Refused, Unavailable) as problem:
            self._errors_by_digest[file.digest] = str(problem)
            return Piece(file, error=str(problem))

    def _direct_flow[T](self, client: Client, url: str, flow: Flow[T]) -> Flow[T]:
        """Keep a request at one node for as long as that node responds, and end it when the download stops.

        A session would retry at its other nodes, each of which would then fetch the file too.
        """
        pauses = _PAUSES.retry_delays()
        reply = None
        client.session.return_to_node(url)
        while not self._is_stopped.is_set():
            try:
                step = flow.send(reply)
            except StopIteration as done:
                return done.value  # type: ignore[no-any-return]  # A Flow[T] returns T.
            if isinstance(step, Send):
                url = client.session.current_url
            elif isinstance(step, Wait) and not isinstance(reply, RequestFailure):
                client.session.return_to_node(url)
                step = Wait(next(pauses))
            reply = yield step
            if isinstance(reply, RequestFailure):
                self._avoid_url(url, client.session.other_urls)
        raise CancelledError

    def _avoid_url(self, url: str, other_urls: Sequence[str]) -> None:
        """Plan no further requests for a node that does not respond, unless it is the only one."""
        if other_urls:
            self._urls_by_node = {node: other for node, other in self._urls_by_node.items() if other != url}
            if self._default_url == url:
                self._default_url = other_urls[0]


def _identify_nodes(client: Client) -> dict[str, str]:
    """Return the URL of each of a client's nodes that responds, by node ID."""
    session = client.session
    urls_by_node = {}
    for url in [session.current_url, *session.other_urls]:
        session.return_to_node(url)
        with suppress(ClientError), session.without_retries():
            urls_by_node[client.leader().node_id] = url
    return urls_by_node


def _verify_piece(file: ListedFile, offset: int, data: bytes | memoryview) -> Piece:
    has_size = len(data) == min(file.size_bytes - offset, PIECE_BYTES)
    is_intact = has_size and (file.size_bytes > PIECE_BYTES or hashlib.sha256(data).hexdigest() == file.digest)
    return Piece(file, data) if is_intact else Piece(file, error=CORRUPT)

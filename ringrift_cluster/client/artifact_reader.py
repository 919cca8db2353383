"""Reads the contents of artifacts in a given order, in bounded memory. Every download uses this reader.

A request fetches a batch of small files, or one piece of a larger file. Several requests run ahead of the caller, so
that no file costs a round trip of its own. The node that is asked gets the files that it lacks from other nodes.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import BinaryIO, NamedTuple

import msgspec

from executors.types import MAX_BATCH_BYTES, MAX_BATCH_FILES, SMALL_FILE_BYTES
from ringrift_cluster.client.errors import ClientError, Refused
from ringrift_cluster.client.paths import build_resource_path
from ringrift_cluster.client.session import Flow, Session, StartedRequest
from ringrift_cluster.protocol.artifacts import ArtifactBatch, ArtifactView
from ringrift_cluster.protocol.problems import ProblemDocument
from ringrift_cluster.protocol.wire import encode_request

PIECE_BYTES = 4 * 1024 * 1024
#: Half of the default `artifacts.uploads_per_holder`, so that a download leaves room for the batches of jobs.
REQUESTS_AHEAD = 8
DIGEST_MISMATCH = "digest_mismatch"
_TIMEOUT_S = 60.0
_BRING = {"bring": "true"}

#: The contents are views of the response, because copying them would cost as much as receiving them.
decode_batch = msgspec.msgpack.Decoder(dict[str, memoryview]).decode


class WantedFile(NamedTuple):
    digest: str
    #: 0 if the size is unknown.
    size_bytes: int = 0
    #: The base URL of the session's node to ask first. Default: the node that responded last.
    node_url: str = ""


class Piece(NamedTuple):
    data: bytes | memoryview
    #: Whether the piece ends its file, which then has been verified.
    is_last: bool


@dataclass(slots=True)
class _Batch:
    files: Sequence[WantedFile]
    started: StartedRequest | None = None


@dataclass(slots=True)
class _Range:
    """One piece of a file. A small file that a batch has delivered already has its `data`."""

    file: WantedFile
    offset: int = 0
    data: bytes | memoryview | None = None
    started: StartedRequest | None = None

    @property
    def is_last(self) -> bool:
        return self.offset + PIECE_BYTES >= self.file.size_bytes


class ArtifactReader:
    """Returns the contents of `files`, one file after the other.

    If a method raises ClientError, that file has failed, and the next call continues with the next file.
    """

    def __init__(self, session: Session, files: Iterable[WantedFile]) -> None:
        self._session = session
        self._unplanned = _plan_requests(files)
        self._queue: deque[_Batch | _Range] = deque()
        self._hasher = hashlib.sha256()
        self._has_file_failed = False

    def copy_rest_of_file(self, output: BinaryIO) -> Flow[int]:
        """Append the next file, or the unread part of the current one, and return the number of bytes."""
        size_bytes = 0
        while True:
            piece = yield from self.read_piece()
            size_bytes += output.write(piece.data)
            if piece.is_last:
                return size_bytes

    def read_piece(self) -> Flow[Piece]:
        """Return the next piece. An empty file has one piece."""
        self._discard_rest_of_failed_file()
        self._has_file_failed = True
        part = yield from self._take_next_range()
        data = part.data if part.data is not None else (yield from self._finish_range(part))
        if not part.offset:
            self._hasher = hashlib.sha256()
        self._hasher.update(data)
        is_intact = self._hasher.hexdigest() == part.file.digest if part.is_last else len(data) == PIECE_BYTES
        if not is_intact:
            raise build_mismatch_error(part.file.digest)
        self._has_file_failed = False
        return Piece(data, part.is_last)

    def _discard_rest_of_failed_file(self) -> None:
        while self._has_file_failed and (self._queue or self._plan_next_request()):
            if isinstance(head := self._queue[0], _Batch) or not head.offset:
                return
            self._queue.popleft()

    def _plan_next_request(self) -> bool:
        if (request := next(self._unplanned, None)) is not None:
            self._queue.append(request)
        return request is not None

    def _take_next_range(self) -> Flow[_Range]:
        while True:
            if not (self._queue and _is_delivered(self._queue[0])):
                yield from self._start_requests()
            head = self._queue.popleft()
            if isinstance(head, _Batch):
                self._queue.extendleft(reversed((yield from self._finish_batch(head))))
            elif head.data is not None or head.file.size_bytes:
                return head
            elif size_bytes := (yield from fetch_size_bytes(self._session, head.file.digest)):
                self._queue.extendleft(reversed([*_split_into_ranges(head.file._replace(size_bytes=size_bytes))]))
            else:
                return _Range(head.file, data=b"")

    def _start_requests(self) -> Flow[None]:
        """Make sure that the next `REQUESTS_AHEAD` requests have been sent."""
        position = request_count = 0
        while request_count < REQUESTS_AHEAD and (position < len(self._queue) or self._plan_next_request()):
            request = self._queue[position]
            position += 1
            request_count += not _is_delivered(request)
            if request.started is not None:
                continue
            if isinstance(request, _Batch):
                request.started = yield from self._start_batch(request.files)
            elif request.data is None and request.file.size_bytes:
                request.started = yield from self._start_range(request)

    def _start_batch(self, files: Sequence[WantedFile]) -> Flow[StartedRequest]:
        body = encode_request(ArtifactBatch(tuple(dict.fromkeys(file.digest for file in files))))
        headers = {"content-type": "application/json"}
        return self._session.start_request(
            "POST", "/artifacts/batch", _BRING, headers, body, timeout_s=_TIMEOUT_S, node_url=files[0].node_url
        )

    def _finish_batch(self, batch: _Batch) -> Flow[list[_Range]]:
        assert batch.started is not None
        try:
            contents = decode_batch((yield from self._session.finish_request(batch.started, retry=False)).body)
        except ClientError:
            contents = {}  # A busy node refuses batches. A single request is retried, and explains its failure.
        return [_Range(file, data=contents.get(file.digest)) for file in batch.files]

    def _start_range(self, part: _Range) -> Flow[StartedRequest]:
        path = build_resource_path("artifacts", part.file.digest)
        headers = {"range": f"bytes={part.offset}-{part.offset + PIECE_BYTES - 1}"}
        return self._session.start_request(
            "GET", path, _BRING, headers, timeout_s=_TIMEOUT_S, node_url=part.file.node_url
        )

    def _finish_range(self, part: _Range) -> Flow[bytes]:
        assert part.started is not None
        return (yield from self._session.finish_request(part.started)).body


def _is_delivered(request: _Batch | _Range) -> bool:
    return isinstance(request, _Range) and request.data is not None


def _plan_requests(files: Iterable[WantedFile]) -> Iterator[_Batch | _Range]:
    batch: list[WantedFile] = []
    batch_bytes = 0
    for file in files:
        is_small = file.size_bytes <= SMALL_FILE_BYTES
        has_room = len(batch) < MAX_BATCH_FILES and batch_bytes + file.size_bytes <= MAX_BATCH_BYTES
        if batch and not (is_small and has_room and file.node_url == batch[0].node_url):
            yield _Batch(batch)
            batch, batch_bytes = [], 0
        if is_small:
            batch.append(file)
            batch_bytes += file.size_bytes
        else:
            yield from _split_into_ranges(file)
    if batch:
        yield _Batch(batch)


def _split_into_ranges(file: WantedFile) -> Iterator[_Range]:
    return (_Range(file, offset) for offset in range(0, file.size_bytes, PIECE_BYTES))


def fetch_size_bytes(session: Session, digest: str) -> Flow[int]:
    """Return the size of an artifact. Raises NotFound if the cluster does not list the artifact."""
    info = yield from session.get(f"{build_resource_path('artifacts', digest)}/info", ArtifactView)
    return info.artifact.size_bytes


def stream_artifact(session: Session, digest: str, output: BinaryIO) -> Flow[int]:
    """Append one artifact to an open file, verify its digest and return its size in bytes."""
    file = WantedFile(digest, (yield from fetch_size_bytes(session, digest)))
    return (yield from ArtifactReader(session, [file]).copy_rest_of_file(output))


def build_mismatch_error(digest: str) -> Refused:
    detail = f"the downloaded data does not match the digest {digest}; download the file again, or from another node"
    return Refused(ProblemDocument(DIGEST_MISMATCH, detail))

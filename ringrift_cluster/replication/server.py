"""`ReplicationApp`: serves snapshots, and the stream of Raft log entries that follows them, to followers."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

import msgspec
from starlette.datastructures import Headers
from starlette.responses import Response, StreamingResponse

from ringrift_cluster.connections.limits import BODY_WRITER
from ringrift_cluster.protocol.http_ranges import SingleRangeFileResponse
from ringrift_cluster.protocol.problems import (
    ERROR_KINDS,
    MEDIA_TYPE,
    Problem,
    build_problem_document,
    build_problem_headers,
    convert_error_to_problem,
)
from ringrift_cluster.replication import compressed_snapshots, protocol
from ringrift_cluster.replication.broadcast import TOKEN_VALID, FollowerStream, LogBroadcaster
from ringrift_cluster.replication.protocol import ReplicationSource
from statemachine import replica as rp
from statemachine.snapshot_format import SECRETS, SnapshotDamaged, SnapshotHeader, read_header

#: Delay for batching entries into one message: the delay added per follower, and the maximum delay.
_DELAY_PER_FOLLOWER_S = 0.0003
_MAX_BATCH_DELAY_S = 0.1


class ReplicationApp:
    """An ASGI application that serves GET requests for paths ending in `snapshot`, `entries` or `backup`.

    The response to `entries` is a stream of messages that stays open for the requested duration (see `broadcast`). The
    application runs on a single event loop.
    """

    def __init__(
        self,
        source: ReplicationSource,
        *,
        delay_per_follower_s: float = _DELAY_PER_FOLLOWER_S,
        max_batch_delay_s: float = _MAX_BATCH_DELAY_S,
        keepalive_interval_s: float = protocol.KEEPALIVE_INTERVAL_S,
        max_streams: int = 4096,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create the application, with a limit on the number of concurrent follower streams."""
        self._source = source
        self._max_streams = max_streams
        self._clock = clock
        self._broadcast = LogBroadcaster(
            source,
            delay_per_follower_s=delay_per_follower_s,
            max_batch_delay_s=max_batch_delay_s,
            keepalive_interval_s=keepalive_interval_s,
            clock=clock,
        )
        self._compressed_snapshot = compressed_snapshots.CompressedSnapshot()
        #: Number of currently open streams.
        self.streams = 0

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] != "http":
            return
        try:
            response = await self._route_request(scope)
        except (Problem, rp.ReplicaError) as error:
            response = _build_error_response(convert_error_to_problem(error))
        await response(scope, receive, send)

    async def _route_request(self, scope: Any) -> Response:
        method, path = scope["method"], scope["path"]
        match (method, path.rsplit("/", 1)[-1]):
            case (_, "snapshot" | "entries") if self._source.status().replaying:
                # A restarted follower would take this node's state for the current one.
                raise Problem("not_ready", "this node is replaying its Raft log; retry shortly, or use another voter")
            case ("GET" | "HEAD", "snapshot"):
                return await self._build_snapshot_response(scope, max_behind=5_000, with_secrets=False)
            case ("GET", "backup"):
                # A linearizable read ensures that the backup includes every write acknowledged before this request.
                await self._source.read(lambda state: None, consistency=rp.Consistency.LINEARIZABLE)
                return await self._build_snapshot_response(scope, max_behind=0, with_secrets=True)
            case ("GET", "entries"):
                return self._build_entries_response(dict(parse_qsl(scope["query_string"].decode("latin-1"))), scope)
            case (_, "snapshot" | "entries" | "backup"):
                allow = "GET, HEAD" if path.endswith("/snapshot") else "GET"
                raise Problem("method_not_allowed", f"method {method} is not allowed for this path", {"allow": allow})
        raise Problem("not_found", f"unknown replication endpoint: {path}")

    def close(self) -> None:
        """Close all streams. Later requests receive a single message each."""
        self._broadcast.close()

    # Snapshot

    async def _build_snapshot_response(self, scope: Any, *, max_behind: int, with_secrets: bool) -> Response:
        if not self._source.status().cluster_id:
            # A snapshot includes the cluster ID, which is assigned by the first leader.
            raise Problem("not_ready", "the cluster has not been assigned an ID yet; retry shortly")
        file = await self._source.snapshot_file(max_behind)
        try:
            head = await asyncio.to_thread(_read_snapshot_header, file.path)
        except (OSError, SnapshotDamaged) as error:
            raise _build_unreadable_snapshot_error(error) from error
        headers = {
            "ringrift-cluster": head.cluster_id,
            "ringrift-index": str(head.index),
            "ringrift-term": str(head.term),
            "ringrift-chain": head.chain.hex(),
        }
        size = file.path.stat().st_size
        # The ETag includes the node ID because nodes may serialize the same state differently, and a range request must
        # resume the same file.
        headers["etag"] = f'"{head.index}-{head.term}-{size}-{self._source.status().node_id}"'
        request_headers = Headers(scope=scope)
        if not with_secrets and compressed_snapshots.MEDIA_TYPE in request_headers.get("accept", ""):
            try:
                return await self._compressed_snapshot.build_response(file.path, headers, request_headers)
            except (OSError, SnapshotDamaged) as error:
                raise _build_unreadable_snapshot_error(error) from error
        if not with_secrets and SECRETS in head.rows:
            chunks = compressed_snapshots.read_snapshot_for_follower(file.path)
            return StreamingResponse(chunks, headers=headers, media_type="application/octet-stream")
        return SingleRangeFileResponse(file.path, headers=headers, media_type="application/octet-stream")

    # Entries

    def _build_entries_response(self, query: Mapping[str, str], scope: Any) -> Response:
        """Return the entry stream. Build the first message up front so that errors can still set the HTTP status."""
        seconds = _parse_float_parameter(query.get("seconds", "0"), "seconds", protocol.MAX_STREAM_S)
        after = _parse_integer(query.get("after"), "after", 2**62)
        chain = _parse_chain_digest(query.get("chain", ""))
        extensions = scope.get("extensions", {})
        if seconds and self.streams >= self._max_streams:
            raise Problem(
                "busy", f"this node has reached its limit of {self._max_streams} replication streams; use another voter"
            )
        ends_at_s = self._clock() + seconds
        token_valid = extensions.get(TOKEN_VALID, lambda: True)
        stream = FollowerStream(
            extensions.get(BODY_WRITER), token_valid, ends_at_s, query.get("cluster", ""), after, chain
        )
        first_message, _ = self._broadcast.build_catch_up_message(stream)
        if not seconds:
            return Response(first_message, media_type=protocol.MSGPACK)
        self._broadcast.subscribe_to_entries()
        return _EntryStreamResponse(self, stream, first_message)

    async def serve_follower_stream(self, stream: FollowerStream, first: bytes, send: Any) -> None:
        self.streams += 1
        try:
            await self._broadcast.serve_stream(stream, first, send)
        finally:
            self.streams -= 1


class _EntryStreamResponse(Response):
    """The streaming response to a request for `entries`."""

    def __init__(self, app: ReplicationApp, stream: FollowerStream, first: bytes) -> None:
        super().__init__(media_type=protocol.MSGPACK)
        del self.headers["content-length"]
        self._app = app
        self._stream = stream
        self._first = first

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        await send({"type": "http.response.start", "status": 200, "headers": self.raw_headers})
        await self._app.serve_follower_stream(self._stream, self._first, send)
        await send({"type": "http.response.body", "body": b"", "more_body": False})


def _read_snapshot_header(path: Path) -> SnapshotHeader:
    with path.open("rb") as source:
        return read_header(source)


def _build_unreadable_snapshot_error(error: Exception) -> Problem:
    return Problem("not_ready", f"cannot read the snapshot: {error}; retry the request")


def _parse_float_parameter(text: str | None, name: str, maximum: float) -> float:
    try:
        value = float(text or "")
    except ValueError:
        value = math.nan
    if not 0 <= value <= maximum:
        raise Problem("invalid", f"{name} must be a number from 0 to {maximum:g}")
    return value


def _parse_integer(text: str | None, name: str, maximum: int) -> int:
    value = -1
    if text and len(text) < 20 and text.isascii() and text.isdigit():
        value = int(text)
    if not 0 <= value <= maximum:
        raise Problem("invalid", f"{name} must be an integer from 0 to {maximum}")
    return value


def _parse_chain_digest(text: str) -> bytes:
    try:
        chain = bytes.fromhex(text)
    except ValueError:
        chain = b""
    if len(chain) != 32:
        raise Problem("invalid", "chain must be 64 hexadecimal digits")
    return chain


def _build_error_response(problem: Problem) -> Response:
    body, status = msgspec.json.encode(build_problem_document(problem)), ERROR_KINDS[problem.code].status
    return Response(body, status, headers=build_problem_headers(problem), media_type=MEDIA_TYPE)

"""The frame format of the reverse tunnel, and the allowlist of requests that it may carry.

    request      [length: 4 bytes, big-endian] [msgpack of TunnelRequest]
    response     [length] [msgpack of ResponseHead], then [length] [body chunk] until the HTTP request ends

A frame of length 0 is a keepalive, which shows that the sender is running but has nothing to send.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from ringrift_cluster.protocol import frames
from ringrift_cluster.protocol.frames import BrokenFrame
from statemachine.errors import UNDECODABLE
from statemachine.types import Scope

#: Maximum size of one frame. Longer bodies are split into several frames.
MAX_FRAME_BYTES = 256 * 1024
#: Size of the chunks into which a response body is split.
CHUNK_BYTES = 64 * 1024
#: Maximum size of a request body.
MAX_BODY_BYTES = 128 * 1024
MAX_QUERY_CHARS = 2048
#: Idle time after which a keepalive is sent, and idle time after which the receiver closes the connection.
KEEPALIVE_INTERVAL_S, IDLE_TIMEOUT_S = 2.0, 10.0
MEDIA_TYPES = r"^(?:application/(?:json|msgpack|problem\+json|x-ndjson)|text/plain)(?:;[ -~]*)?$"
KEEPALIVE_FRAME = frames.encode_frame(b"", 0)


class RelayedCaller(Struct, frozen=True, array_like=True):
    """The caller's identity, as verified by the voter. The caller's token is not forwarded to the follower."""

    name: Annotated[str, Meta(max_length=128)]
    scope: Scope
    peer: Annotated[str, Meta(max_length=128)] = ""


class TunnelRequest(Struct, frozen=True, array_like=True):
    """A request to a follower. `path` is percent-decoded, and `query` is the raw query string."""

    id: Annotated[str, Meta(min_length=1, max_length=64, pattern="^[0-9a-f]+$")]
    method: Annotated[str, Meta(max_length=8)]
    path: Annotated[str, Meta(max_length=1024)]
    query: Annotated[str, Meta(max_length=MAX_QUERY_CHARS)]
    body: Annotated[bytes, Meta(max_length=MAX_BODY_BYTES)]
    caller: RelayedCaller


class ResponseHead(Struct, frozen=True, array_like=True):
    """The header of a relayed response: its HTTP status and media type."""

    status: Annotated[int, Meta(ge=200, le=599)]
    #: Restricted to media types that a browser does not execute.
    media_type: Annotated[str, Meta(max_length=128, pattern=MEDIA_TYPES)]


def encode_frame(payload: bytes) -> bytes:
    """Encode a payload as one frame. Raises BrokenFrame if the payload is too long."""
    return frames.encode_frame(payload, MAX_FRAME_BYTES)


def encode_message(value: TunnelRequest | ResponseHead) -> bytes:
    """Encode a request or a response header as one frame. Raises BrokenFrame."""
    return encode_frame(msgspec.msgpack.encode(value))


def decode_request(payload: bytes) -> TunnelRequest:
    """Decode a request from a frame payload. Raises BrokenFrame."""
    try:
        return msgspec.msgpack.decode(payload, type=TunnelRequest)
    except UNDECODABLE as error:
        raise BrokenFrame(f"cannot decode the relayed request: {error}") from error


def decode_response_head(payload: bytes) -> ResponseHead:
    """Decode a response header from a frame payload. Raises BrokenFrame."""
    try:
        return msgspec.msgpack.decode(payload, type=ResponseHead)
    except UNDECODABLE as error:
        raise BrokenFrame(f"cannot decode the header of the relayed response: {error}") from error


class ChannelDecoder(frames.FrameDecoder):
    """Splits a channel or a relayed response into frame payloads. A keepalive has an empty payload."""

    def __init__(self) -> None:
        super().__init__(MAX_FRAME_BYTES)


# Allowlist of requests. The tunnel is not a general-purpose proxy.


@dataclass(frozen=True, slots=True)
class AllowedRoute:
    """A follower route that may be called through the tunnel, and the scope that the caller's token must have."""

    method: str
    #: The path template, as declared in the route.
    template: str
    scope: Scope
    _pattern: re.Pattern[str] = field(init=False)

    def __post_init__(self) -> None:
        parts = re.split(r"\{[a-z_]+\}", self.template)
        object.__setattr__(self, "_pattern", re.compile(r"[^\x00-\x1f\x7f]+".join(map(re.escape, parts))))

    def matches_request(self, method: str, path: str) -> bool:
        return method == self.method and self._pattern.fullmatch(path) is not None


ALLOWED_REQUESTS = (
    AllowedRoute("GET", "/jobs/{job_id}/log", Scope.READ),
    AllowedRoute("GET", "/jobs/{job_id}/losses", Scope.READ),
    AllowedRoute("POST", "/artifacts/batch", Scope.READ),
    AllowedRoute("GET", "/games/{digest}", Scope.READ),
    AllowedRoute("GET", "/peers/{peer_id}/gpus", Scope.READ),
    AllowedRoute("POST", "/games/play", Scope.SUBMIT),
    AllowedRoute("GET", "/health", Scope.READ),
    AllowedRoute("GET", "/ready", Scope.READ),
    AllowedRoute("GET", "/status", Scope.READ),
    AllowedRoute("GET", "/metrics", Scope.READ),
    AllowedRoute("GET", "/metrics/history", Scope.READ),
    AllowedRoute("GET", "/admin/health", Scope.READ),
    AllowedRoute("GET", "/sync/orphans", Scope.READ),
    AllowedRoute("POST", "/sync/orphans/purge", Scope.ADMIN),
    AllowedRoute("POST", "/sync/bucket/claim", Scope.ADMIN),
    AllowedRoute("POST", "/admin/shutdown", Scope.ADMIN),
    AllowedRoute("POST", "/admin/restart", Scope.ADMIN),
    AllowedRoute("POST", "/admin/doctor", Scope.ADMIN),
    AllowedRoute("POST", "/workload/try", Scope.ADMIN),
)


def find_allowed_route(method: str, path: str) -> AllowedRoute | None:
    """Return the allowlist entry that matches a request, or None if the request is not allowed."""
    return next((entry for entry in ALLOWED_REQUESTS if entry.matches_request(method, path)), None)

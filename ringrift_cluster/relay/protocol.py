"""What follower and voter send through a channel: frames, and the requests that are allowed.

    to the follower     [4 bytes, big-endian: length] [msgpack of TunnelRequest]
    its answer          [length] [msgpack of AnswerHead], then [length] [bytes of the body] until the request ends

A frame of length 0 is a beat: the sender is alive and has nothing to send.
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

#: one frame; longer bodies take several
MAX_FRAME_BYTES = 256 * 1024
#: a body is cut into frames of this size
PIECE_BYTES = 64 * 1024
#: the body of one request
MAX_BODY_BYTES = 128 * 1024
MAX_QUERY_CHARS = 2048
#: a beat is sent after so long without another frame, and the other end gives up after so long without any
BEAT_S, SILENCE_S = 2.0, 10.0
MEDIA_TYPES = r"^(?:application/(?:json|problem\+json|x-ndjson)|text/plain)(?:;[ -~]*)?$"
BEAT = frames.encode_frame(b"", 0)


class RelayedCaller(Struct, frozen=True, array_like=True):
    """Who makes a request, as the voter says. The token itself stays with the voter."""

    name: Annotated[str, Meta(max_length=128)]
    scope: Scope
    peer: Annotated[str, Meta(max_length=128)] = ""


class TunnelRequest(Struct, frozen=True, array_like=True):
    """One request to a follower. `path` is decoded, `query` is as in the URL."""

    id: Annotated[str, Meta(min_length=1, max_length=64, pattern="^[0-9a-f]+$")]
    method: Annotated[str, Meta(max_length=8)]
    path: Annotated[str, Meta(max_length=1024)]
    query: Annotated[str, Meta(max_length=MAX_QUERY_CHARS)]
    body: Annotated[bytes, Meta(max_length=MAX_BODY_BYTES)]
    caller: RelayedCaller


class AnswerHead(Struct, frozen=True, array_like=True):
    """How an answer begins."""

    status: Annotated[int, Meta(ge=200, le=599)]
    #: none that a browser would run
    media_type: Annotated[str, Meta(max_length=128, pattern=MEDIA_TYPES)]


def encode_frame(payload: bytes) -> bytes:
    """One frame. Raises BrokenFrame when it would be too long."""
    return frames.encode_frame(payload, MAX_FRAME_BYTES)


def encode_message(value: TunnelRequest | AnswerHead) -> bytes:
    """The frame of a request or of the head of an answer. Raises BrokenFrame."""
    return encode_frame(msgspec.msgpack.encode(value))


def decode_request(payload: bytes) -> TunnelRequest:
    """Raises BrokenFrame."""
    try:
        return msgspec.msgpack.decode(payload, type=TunnelRequest)
    except UNDECODABLE as error:
        raise BrokenFrame(f"a request cannot be read: {error}") from error


def decode_head(payload: bytes) -> AnswerHead:
    """Raises BrokenFrame."""
    try:
        return msgspec.msgpack.decode(payload, type=AnswerHead)
    except UNDECODABLE as error:
        raise BrokenFrame(f"the head of an answer cannot be read: {error}") from error


class ChannelDecoder(frames.FrameDecoder):
    """The payloads of a channel or an answer; that of a beat is empty."""

    def __init__(self) -> None:
        super().__init__(MAX_FRAME_BYTES)


# Requests that are allowed through a channel; it is no proxy for others


@dataclass(frozen=True, slots=True)
class AllowedRequest:
    """One route of a follower that others may ask; `scope` is what the caller's token must permit."""

    method: str
    #: as in the route
    template: str
    scope: Scope
    _pattern: re.Pattern[str] = field(init=False)

    def __post_init__(self) -> None:
        parts = re.split(r"\{[a-z_]+\}", self.template)
        object.__setattr__(self, "_pattern", re.compile(r"[^\x00-\x1f\x7f]+".join(map(re.escape, parts))))

    def fits(self, method: str, path: str) -> bool:
        return method == self.method and self._pattern.fullmatch(path) is not None


ALLOWED_REQUESTS = (
    AllowedRequest("GET", "/jobs/{job_id}/log", Scope.READ),
    AllowedRequest("GET", "/jobs/{job_id}/losses", Scope.READ),
    AllowedRequest("GET", "/games/{digest}", Scope.READ),
    AllowedRequest("GET", "/peers/{peer_id}/gpus", Scope.READ),
    AllowedRequest("POST", "/games/play", Scope.SUBMIT),
    AllowedRequest("GET", "/health", Scope.READ),
    AllowedRequest("GET", "/ready", Scope.READ),
    AllowedRequest("GET", "/status", Scope.READ),
    AllowedRequest("GET", "/metrics", Scope.READ),
    AllowedRequest("GET", "/metrics/history", Scope.READ),
    AllowedRequest("GET", "/admin/health", Scope.READ),
    AllowedRequest("GET", "/sync/orphans", Scope.READ),
    AllowedRequest("POST", "/sync/orphans/purge", Scope.ADMIN),
    AllowedRequest("POST", "/sync/bucket/claim", Scope.ADMIN),
    AllowedRequest("POST", "/admin/shutdown", Scope.ADMIN),
    AllowedRequest("POST", "/admin/restart", Scope.ADMIN),
    AllowedRequest("POST", "/admin/doctor", Scope.ADMIN),
    AllowedRequest("POST", "/workload/try", Scope.ADMIN),
)


def allowed_request(method: str, path: str) -> AllowedRequest | None:
    """The entry for a request; None if it is not allowed."""
    return next((one for one in ALLOWED_REQUESTS if one.fits(method, path)), None)

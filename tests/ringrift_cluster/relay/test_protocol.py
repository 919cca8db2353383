"""The wire format of a relay channel, with valid and invalid input."""

from __future__ import annotations

import struct

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as some

from ringrift_cluster.protocol.frames import BrokenFrame
from ringrift_cluster.relay.protocol import (
    KEEPALIVE_FRAME,
    MAX_BODY_BYTES,
    MAX_FRAME_BYTES,
    ChannelDecoder,
    RelayedCaller,
    ResponseHead,
    TunnelRequest,
    decode_request,
    decode_response_head,
    encode_frame,
    encode_message,
)
from statemachine.types import Scope

ASK = TunnelRequest("ab12", "GET", "/jobs/one.1/log", "follow=true", b"", RelayedCaller("me", Scope.READ))


@given(some.lists(some.binary(max_size=40), max_size=8), some.lists(some.integers(0, 400), max_size=6))
def test_frames_round_trip_regardless_of_chunking(payloads: list[bytes], cuts: list[int]) -> None:
    stream = b"".join(encode_frame(payload) for payload in payloads)
    frames, found, at = ChannelDecoder(), [], 0
    for cut in [*sorted(min(cut, len(stream)) for cut in cuts), len(stream)]:
        found += frames.feed(stream[at:cut])
        at = cut
    assert found == payloads
    assert not frames.has_partial_frame


@given(some.binary(max_size=300))
def test_garbage_input_never_buffers_more_than_one_frame(garbage: bytes) -> None:
    frames = ChannelDecoder()
    try:
        for payload in frames.feed(garbage):
            assert len(payload) <= MAX_FRAME_BYTES
    except BrokenFrame:
        return
    assert len(frames._buffer) <= MAX_FRAME_BYTES + 4


def test_a_frame_that_says_it_is_too_long_is_refused_before_its_bytes_come() -> None:
    with pytest.raises(BrokenFrame, match=str(MAX_FRAME_BYTES)):
        ChannelDecoder().feed(struct.pack(">I", MAX_FRAME_BYTES + 1))
    with pytest.raises(BrokenFrame, match=str(MAX_FRAME_BYTES)):
        encode_frame(bytes(MAX_FRAME_BYTES + 1))


def test_request_and_response_head_round_trip() -> None:
    (ask, head, beat) = ChannelDecoder().feed(
        encode_message(ASK) + encode_message(ResponseHead(404, "application/problem+json")) + KEEPALIVE_FRAME
    )
    assert decode_request(ask) == ASK
    assert decode_response_head(head) == ResponseHead(404, "application/problem+json")
    assert beat == b""


@pytest.mark.parametrize(
    "hostile",
    [
        b"",
        b"\x90",
        b"not msgpack at all",
        msgspec.msgpack.encode(["zz", "GET", "/health", "", b"", ["me", "read", ""]]),
        msgspec.msgpack.encode(["ab", "GET", "/health", "q" * 5000, b"", ["me", "read", ""]]),
        msgspec.msgpack.encode(["ab", "POST", "/x", "", bytes(MAX_BODY_BYTES + 1), ["me", "read", ""]]),
        msgspec.msgpack.encode(["ab", "GET", "/health", "", b"", ["me", "root of all", ""]]),
        msgspec.msgpack.encode(["ab", "GET", "/health", "", b""]),
        b"\x91" * 3000,
    ],
)
def test_malformed_request_is_refused(hostile: bytes) -> None:
    with pytest.raises(BrokenFrame):
        decode_request(hostile)


@pytest.mark.parametrize(
    ("status", "media_type"),
    [
        (101, "text/plain"),
        (600, "text/plain"),
        ("200", "text/plain"),
        (200, "text/html"),
        (200, "text/plain\r\nset-cookie: a=b"),
        (200, "text/plain;" + "x" * 200),
        (200, ""),
    ],
)
def test_a_head_that_could_mislead_a_caller_is_refused(status: object, media_type: str) -> None:
    with pytest.raises(BrokenFrame):
        decode_response_head(msgspec.msgpack.encode([status, media_type]))

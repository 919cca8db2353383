"""The wire format between a gateway and an SSH host.

A frame consists of two 4-byte big-endian lengths, a JSON header and a binary body. A request header has `id` and `op`.
The response has the same `id`, plus `error` and `text` if the request failed.
"""

from __future__ import annotations

import json
import struct
from typing import Any, BinaryIO

HELLO = b"ringrift remote 1\n"
LENGTHS = struct.Struct(">II")
MAX_HEADER_BYTES = 8 * 1024 * 1024
MAX_BODY_BYTES = 1024 * 1024


def read_frame(stream: BinaryIO) -> tuple[dict[str, Any], bytes] | None:
    """Read the next frame. Return None at the end of the stream or if the frame is too large."""
    lengths = stream.read(LENGTHS.size)
    if len(lengths) < LENGTHS.size:
        return None
    header_bytes, body_bytes = LENGTHS.unpack(lengths)
    if header_bytes > MAX_HEADER_BYTES or body_bytes > MAX_BODY_BYTES:
        return None
    header, body = stream.read(header_bytes), stream.read(body_bytes)
    if len(header) < header_bytes or len(body) < body_bytes:
        return None
    return json.loads(header), body


def encode_frame(header: dict[str, Any], body: bytes = b"") -> bytes:
    text = json.dumps(header).encode()
    return LENGTHS.pack(len(text), len(body)) + text + body

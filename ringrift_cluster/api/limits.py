"""What requests may take: the bounds of bodies, headers, waits and streams."""

from __future__ import annotations

from dataclasses import dataclass

from ringrift_cluster.protocol.artifacts import MAX_UPLOAD_BYTES


@dataclass(frozen=True, slots=True)
class ApiLimits:
    """Bounds on what one request, or all of them together, may take."""

    body_bytes: int = 8 * 1024 * 1024
    #: bodies that are being received in parts, together
    bodies_bytes: int = 128 * 1024 * 1024
    upload_bytes: int = MAX_UPLOAD_BYTES
    header_bytes: int = 32 * 1024
    items: int = 1000
    stream_s: float = 3600.0
    streams: int = 64
    #: blocking reads that wait for their index at a time
    waits: int = 1024
    #: a loop that has not turned for this long is not alive
    stall_s: float = 10.0

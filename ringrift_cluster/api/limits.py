"""Limits on request bodies, headers, blocking reads and streams."""

from __future__ import annotations

from dataclasses import dataclass

from ringrift_cluster.protocol.artifacts import MAX_UPLOAD_BYTES


@dataclass(frozen=True, slots=True)
class ApiLimits:
    """Limits on the resources that one request, or all requests together, may use."""

    body_bytes: int = 8 * 1024 * 1024
    #: Combined size of all request bodies that are arriving in chunks.
    bodies_bytes: int = 128 * 1024 * 1024
    upload_bytes: int = MAX_UPLOAD_BYTES
    header_bytes: int = 32 * 1024
    items: int = 1000
    stream_s: float = 3600.0
    streams: int = 64
    #: Maximum number of concurrent blocking reads.
    waits: int = 1024
    #: A loop that has not completed an iteration for this long is considered stalled.
    stall_s: float = 10.0

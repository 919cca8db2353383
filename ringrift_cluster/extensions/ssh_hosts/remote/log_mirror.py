"""Both sides of the protocol that keeps a gateway's copy of a log equal to the log on an SSH host.

The gateway describes its copy, the host answers with an update, and the gateway applies that update. The copy has the
same segments, gaps and excerpt as the original, so the gateway reads it like the log of a local job.
"""

from __future__ import annotations

import contextlib
import os
import zlib
from pathlib import Path
from typing import Any

from executors.process import log_files

STREAMS = ("stdout", "stderr")


def describe_copy(folder: Path, stream: str) -> dict[str, int]:
    with log_files.StoredLog(str(folder), stream) as log:
        return {"end": log.end, "excerpt": zlib.crc32(log_files.read_excerpt(str(folder), stream))}


def read_update(
    folder: Path, stream: str, copy: dict[str, int], max_log_bytes: int, max_bytes: int
) -> tuple[dict[str, Any], bytes]:
    """Return the header and the body of an update. The body has the excerpt if it has changed, and then new output."""
    with log_files.StoredLog(str(folder), stream) as log:
        # The shim extends the excerpt before it deletes a segment, so this order finds the lines of every gap.
        excerpt = log_files.read_excerpt(str(folder), stream)
        if zlib.crc32(excerpt) == copy["excerpt"]:
            excerpt = b""
        if len(excerpt) >= max_bytes:
            return {"size": 0, "has_more": True}, b""
        # A shim of release 0.5.0 or earlier truncates its log.
        is_truncated = log.end < copy["end"]
        start, data = log.read(0 if is_truncated else copy["end"], min(max_log_bytes, max_bytes - len(excerpt)))
        header = {
            "size": len(excerpt) + len(data),
            "has_more": start + len(data) < log.end,
            "excerpt_bytes": len(excerpt),
            "is_truncated": is_truncated,
            "start": start,
            "segments": [offset for offset, _, _ in log.segments if offset >= 0],
        }
    return header, excerpt + data


def apply_update(folder: Path, stream: str, header: dict[str, Any], body: bytes) -> None:
    """Apply an update to the copy. Raises OSError, after which the next update repeats what is missing."""
    offsets = [int(offset) for offset in header.get("segments", ())]
    if not offsets:
        return
    start, excerpt_bytes = int(header["start"]), int(header["excerpt_bytes"])
    if excerpt_bytes:
        log_files.write_excerpt(str(folder), stream, body[:excerpt_bytes])
    if header["is_truncated"]:
        with contextlib.suppress(FileNotFoundError):
            (folder / f"{stream}.log").replace(folder / f"{stream}.log.1")
    with log_files.StoredLog(str(folder), stream) as log:
        copied_offsets, copied_end = [offset for offset, _, _ in log.segments], log.end
    segment_offset = max([offset for offset in offsets if offset <= start], default=start)
    # Otherwise nothing is new, or a concurrent poll has already applied this update.
    if start > copied_end or (start == copied_end and body[excerpt_bytes:]):
        descriptor = log_files.open_segment_for_appending(str(folder), stream, segment_offset)
        with os.fdopen(descriptor, "ab") as file:
            if segment_offset + file.tell() == start:
                file.write(body[excerpt_bytes:])
    for offset in copied_offsets:
        if 0 <= offset < offsets[0]:
            Path(log_files.build_segment_path(str(folder), stream, offset)).unlink(missing_ok=True)

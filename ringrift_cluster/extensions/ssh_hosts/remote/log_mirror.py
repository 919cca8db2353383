"""Both sides of the protocol that keeps a gateway's copy of a log equal to the log on an SSH host.

The gateway describes its copy, the host answers with an update, and the gateway applies that update. The copy has the
same segments, gaps and excerpt as the original, so the gateway reads it like the log of a local job.
"""

from __future__ import annotations

import contextlib
import os
import sys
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
        # A log that the program writes directly can be truncated.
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
            (folder / f"{stream}.log").resolve().replace(folder / f"{stream}.log.1")
        # If the copy had segments, the link and the older segments remain.
        (folder / f"{stream}.log").unlink(missing_ok=True)
        _delete_segments_before(folder, stream, sys.maxsize)
    host_offset = max([offset for offset in offsets if offset <= start], default=start)
    _append_to_copy(folder, stream, start, body[excerpt_bytes:], host_offset)
    _delete_segments_before(folder, stream, offsets[0])


def _append_to_copy(folder: Path, stream: str, start: int, data: bytes, host_offset: int) -> None:
    """Store the output from `start` on, which belongs to the host's segment that begins at `host_offset`."""
    with log_files.StoredLog(str(folder), stream) as log:
        last_offset, copied_end = max([0, *(offset for offset, _, _ in log.segments)]), log.end
    if start < copied_end or (start == copied_end and not data):
        return  # Nothing is new, or a concurrent poll has already applied this update.
    if start > copied_end or start == host_offset:
        _append_to_segment(folder, stream, start, start, data)
    elif last_offset >= host_offset:
        _append_to_segment(folder, stream, last_offset, start, data)
    else:
        # The hole in the host's log has reached the copy's last segment. The copy can delete only whole segments, so
        # it starts another one after the current line.
        line_end = data[: log_files.MAX_LINE_BYTES].splitlines(keepends=True)[0]
        _append_to_segment(folder, stream, last_offset, start, line_end)
        if line_end != data or line_end.endswith((b"\n", b"\r")):
            next_offset = start + len(line_end)
            _append_to_segment(folder, stream, next_offset, next_offset, data[len(line_end) :])


def _append_to_segment(folder: Path, stream: str, segment_offset: int, start: int, data: bytes) -> None:
    descriptor = log_files.open_segment_for_appending(str(folder), stream, segment_offset)
    log_files.link_newest_segment(str(folder), stream, segment_offset)
    with os.fdopen(descriptor, "ab") as file:
        if segment_offset + file.tell() == start:
            file.write(data)


def _delete_segments_before(folder: Path, stream: str, offset: int) -> None:
    with log_files.StoredLog(str(folder), stream) as log:
        obsolete_offsets = [start for start, end, _ in log.segments if 0 <= start < offset and end <= offset]
    for start in obsolete_offsets:
        Path(log_files.build_segment_path(str(folder), stream, start)).unlink(missing_ok=True)

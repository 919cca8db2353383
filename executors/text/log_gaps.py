"""The line that marks a gap in a job's log, and the offset at which a reader of such a log resumes."""

from __future__ import annotations

import re

_GAP = re.compile(
    rb"\[ringrift: the (?:output from byte (\d{1,19}) to byte (\d{1,19}) was discarded|rotated part)[^\n\]]*\]\n"
)
#: Precedes a followed log whose earlier part, written by a shim of release 0.5.0 or earlier, has no known offset.
ROTATED_PART_MARKER = b"[ringrift: the rotated part of this log is omitted; `logs` without --follow prints it]\n"
#: More than the length of any marker.
_MAX_MARKER_BYTES = 256


def format_gap_marker(start: int, end: int) -> bytes:
    """Return the text that takes the place of discarded output. The gap can begin in the middle of a line."""
    cause = "because the log reached its size limit or the disk was full"
    marker = f"[ringrift: the output from byte {start} to byte {end} was discarded, {cause}]\n"
    return (f"\n{marker}" if start else marker).encode()


def is_gap_marker(chunk: bytes) -> bool:
    return _GAP.fullmatch(chunk.removeprefix(b"\n")) is not None


class LogPosition:
    """Follows the offset in a job's output while its log is received. A marker is shorter than its gap."""

    def __init__(self, offset: int = 0) -> None:
        self.offset = offset
        #: The last received bytes, which may be the beginning of a marker.
        self._tail = b""

    def advance(self, chunk: bytes) -> None:
        text = self._tail + chunk
        text_offset = self.offset - len(self._tail)
        tail_start = max(len(text) - _MAX_MARKER_BYTES, 0)
        for marker in _GAP.finditer(text):
            start, end = int(marker[1] or 0), int(marker[2] or 0)
            # A job can print the markers of another job's log, but those do not name their own position.
            if text_offset + marker.start() == (start + 1 if start else 0):
                text_offset = end - marker.end()
                tail_start = max(tail_start, marker.end())
        self.offset = text_offset + len(text)
        self._tail = text[tail_start:]

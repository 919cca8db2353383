"""`MaskedLog`: a job's log as users see it. Secrets are masked while it is read, so its files stay unchanged."""

from __future__ import annotations

from pathlib import Path

from executors.process.log_files import StoredLog
from executors.text.secret_masks import OutputMasks


class MaskedLog(StoredLog):
    """Has the offsets of the stored log, and masks a secret regardless of where a read begins or ends."""

    def __init__(self, folder: Path, stream: str, masks: OutputMasks, *, is_growing: bool = False) -> None:
        """A log that `is_growing` ends before output that may be the beginning of a secret."""
        super().__init__(str(folder), stream)
        self._masks = masks
        #: The end of the stored output, including the bytes that are held back.
        self.stored_end = self.end
        if is_growing:
            self.end -= masks.count_undecided_bytes(self._read_before(self.end, masks.max_secret_bytes))

    def __enter__(self) -> MaskedLog:
        return self

    def read(self, offset: int, max_bytes: int) -> tuple[int, bytes]:
        start, data = super().read(offset, max_bytes)
        margin = self._masks.max_secret_bytes
        if not (data and margin):
            return start, data
        if start >= self.end:
            return self.end, b""
        before, after = self._read_before(start, margin), self._read_after(start + len(data), margin)
        # Discarded output can have held a part of a secret, and a program can be killed while it prints one.
        is_start_cut = len(before) < margin and start - len(before) > 0
        masked = self._masks.apply(before + data + after, is_start_cut=is_start_cut, is_end_cut=len(after) < margin)
        return start, masked[len(before) : len(before) + min(len(data), self.end - start)]

    def _read_before(self, end: int, max_bytes: int) -> bytes:
        """Return the stored bytes that directly precede `end`."""
        start = end
        for segment_start, segment_end, _ in reversed(self.segments):
            if segment_start < start <= segment_end:
                start = max(segment_start, end - max_bytes)
        return self._read_after(start, end - start)

    def _read_after(self, start: int, max_bytes: int) -> bytes:
        """Return the stored bytes from `start` up to the next gap."""
        output = b""
        while len(output) < max_bytes:
            position, data = super().read(start + len(output), max_bytes - len(output))
            if not data or position != start + len(output):
                break
            output += data
        return output

"""Writes a job's stdout or stderr within a size limit. The shim imports this module, so its rules apply here too."""

# pathlib would double the shim's start-up time.
# ruff: noqa: PTH108

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from executors.process import log_excerpt, log_files
else:
    import log_excerpt
    import log_files

#: A full segment ends with the current line, unless the line is longer than this.
MAX_OVERHANG_BYTES = 64 * 1024
#: The output that is held in memory while the disk is full.
MAX_PENDING_BYTES = 1024 * 1024


class LogWriter:
    """Continues the stored log. No method raises OSError, because a log that cannot be written must not stop a job."""

    def __init__(self, job_dir: str, stream: str, max_bytes: int, keywords: list[bytes]) -> None:
        self._job_dir = job_dir
        self._stream = stream
        self._max_bytes = max_bytes
        with log_files.StoredLog(job_dir, stream) as log:
            bounds = [(start, end) for start, end, _ in log.segments if start >= 0] or [(0, 0)]
        #: The start and end offsets of the segments before the current one, and those of the current segment.
        self._older_segments = bounds[:-1]
        self._start, self._end = bounds[-1]
        self._descriptor = -1
        #: The stored beginning of the line that the pending output continues.
        self._line_head = b""
        #: The output that has not been written yet, and its offset. The offset exceeds `_end` after a gap.
        self._pending = b""
        self._pending_offset = self._end
        self._excerpt = log_excerpt.LogExcerpt(job_dir, stream, keywords)
        self.flush()

    @property
    def total_bytes(self) -> int:
        """The size of all output so far, including the discarded part."""
        return self._pending_offset + len(self._pending)

    def write(self, data: bytes) -> None:
        self._pending += data
        self.flush()
        if len(self._pending) > MAX_PENDING_BYTES:
            self.limit_pending_output(MAX_PENDING_BYTES // 2)

    def limit_pending_output(self, max_bytes: int) -> None:
        """Discard the oldest lines that the disk has not accepted, until at most `max_bytes` remain."""
        excess_bytes = len(self._pending) - max_bytes
        if excess_bytes > 0:
            self._discard_pending_output(self._pending.find(b"\n", excess_bytes) + 1 or excess_bytes)

    def close(self) -> None:
        """Write the remaining output, or else leave a gap in its place."""
        self.flush()
        if self._pending:
            self._discard_pending_output(len(self._pending))
            self.flush()
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1
        log_files.link_newest_segment(self._job_dir, self._stream, self._start)

    def flush(self) -> None:
        """Write as much as the disk accepts."""
        # A reader that finds a gap must also find its lines.
        self._excerpt.save()
        try:
            if self._pending and self._descriptor >= 0 and not os.fstat(self._descriptor).st_nlink:
                # The job has deleted its log, for example with `rm *.log`.
                os.close(self._descriptor)
                self._descriptor = -1
                self._start = self._end = self._pending_offset
            if self._pending_offset != self._end:
                self._start_next_segment()
            elif self._descriptor < 0:
                self._descriptor = log_files.open_segment_for_appending(self._job_dir, self._stream, self._start)
            while self._pending:
                self._write_to_segment()
        except OSError:
            return

    def _write_to_segment(self) -> None:
        # A result command expects the whole output in STREAM.log, which links to one segment.
        segment_bytes = self._max_bytes // log_files.SEGMENTS_PER_LOG if self._start else self._max_bytes
        room_bytes = max(segment_bytes, 1) - (self._end - self._start)
        if room_bytes <= 0 and (not self._line_head or -room_bytes >= MAX_OVERHANG_BYTES):
            self._start_next_segment()
            return
        size_bytes = len(self._pending)
        if size_bytes > room_bytes:
            size_bytes = self._pending.find(b"\n", max(room_bytes - 1, 0)) + 1 or size_bytes
        written_bytes = os.write(self._descriptor, self._pending[:size_bytes])
        written_end = self._pending[max(written_bytes - log_files.MAX_LINE_BYTES, 0) : written_bytes]
        self._line_head = (self._line_head + written_end).rpartition(b"\n")[2][-log_files.MAX_LINE_BYTES :]
        self._pending = self._pending[written_bytes:]
        # The file's position also counts the warnings that the agent appends.
        self._pending_offset = self._end = self._start + os.lseek(self._descriptor, 0, os.SEEK_CUR)

    def _start_next_segment(self) -> None:
        descriptor = log_files.open_segment_for_appending(self._job_dir, self._stream, self._pending_offset)
        if self._descriptor >= 0:
            os.close(self._descriptor)
        if self._end > self._start:
            self._older_segments.append((self._start, self._end))
        else:
            self._delete_segment(self._start)
        self._descriptor = descriptor
        self._start = self._end = self._pending_offset
        retained_bytes = log_files.compute_retained_bytes(self._max_bytes)
        while self._older_segments and sum(end - start for start, end in self._older_segments[1:]) >= retained_bytes:
            oldest_start, oldest_end = self._older_segments.pop(0)
            self._excerpt.add_stored_output(oldest_start, oldest_end)
            self._delete_segment(oldest_start)

    def _delete_segment(self, offset: int) -> None:
        try:
            os.unlink(log_files.build_segment_path(self._job_dir, self._stream, offset))
        except OSError:
            return

    def _discard_pending_output(self, size_bytes: int) -> None:
        line_offset = self._pending_offset - len(self._line_head)
        self._excerpt.add_output(line_offset, self._line_head + self._pending[:size_bytes])
        self._line_head = b""
        self._pending = self._pending[size_bytes:]
        self._pending_offset += size_bytes

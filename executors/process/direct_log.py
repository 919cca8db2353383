"""Limits a log that the program writes directly. The shim imports this module, so its rules apply here too.

The program keeps the file open, so the log cannot be split into segments. The oldest output becomes a hole instead,
which frees its disk space, keeps all offsets, and cannot lose a concurrent write. The size is polled, so a fast program
can exceed the limit briefly.
"""

from __future__ import annotations

import errno
import os

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from executors.process import log_excerpt, log_files
else:
    import log_excerpt
    import log_files

#: FALLOC_FL_KEEP_SIZE | FALLOC_FL_PUNCH_HOLE, from <linux/falloc.h>.
PUNCH_HOLE_MODE = 0x03
#: One call searches only this much output for keywords, because a program can write faster than the shim searches.
MAX_SEARCH_BYTES = 128 * 1024 * 1024


class DirectLog:
    """Only the constructor raises OSError, because a log that cannot be limited must not stop a job."""

    def __init__(self, job_dir: str, stream: str, max_bytes: int, keywords: list[bytes]) -> None:
        self._job_dir = job_dir
        self._stream = stream
        self._max_bytes = max_bytes
        self._path = f"{job_dir}/{stream}.log"
        #: The descriptor that the program receives. The shim has its own, because the program can change the flags.
        self.write_end = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o640)
        self._descriptor = os.open(self._path, os.O_RDWR)
        self._excerpt = log_excerpt.LogExcerpt(job_dir, stream, keywords)
        self._hole_bytes = 0
        self._truncated_bytes = 0

    @property
    def total_bytes(self) -> int:
        """The size of all output so far, including the discarded part."""
        try:
            return self._truncated_bytes + os.fstat(self._descriptor).st_size
        except OSError:
            return self._truncated_bytes

    def discard_excess_output(self) -> None:
        try:
            if self._hole_bytes and not log_files.is_in_hole(self._descriptor, self._hole_bytes - 1):
                self._forget_hole()  # The program has truncated its log.
            size_bytes = os.fstat(self._descriptor).st_size
            if size_bytes - self._hole_bytes > self._max_bytes:
                start = self._find_next_line(size_bytes - log_files.compute_retained_bytes(self._max_bytes))
                self._discard_output_before(start)
        except OSError:
            return

    def _find_next_line(self, offset: int) -> int:
        return offset + os.pread(self._descriptor, log_files.MAX_LINE_BYTES, offset).find(b"\n") + 1

    def _discard_output_before(self, start: int) -> None:
        # A reader that finds the hole must also find its size and its lines.
        self._excerpt.add_stored_output(max(self._hole_bytes, start - MAX_SEARCH_BYTES), start)
        try:
            log_files.write_hole_size(self._job_dir, self._stream, start)
            punch_hole(self._descriptor, start)
        except OSError:
            self._copy_and_truncate(start)
        else:
            self._hole_bytes = start

    def _copy_and_truncate(self, start: int) -> None:
        """Limit the log on a disk that is full or has no holes. Output between the read and the truncation is lost."""
        size_bytes = os.fstat(self._descriptor).st_size
        newest_output = os.pread(self._descriptor, self._max_bytes, max(start, size_bytes - self._max_bytes))
        os.ftruncate(self._descriptor, 0)
        self._truncated_bytes += size_bytes
        self._forget_hole()
        log_files.replace_file(f"{self._path}.1", newest_output)

    def _forget_hole(self) -> None:
        self._hole_bytes = 0
        self._excerpt.clear()
        log_files.write_hole_size(self._job_dir, self._stream, 0)


def punch_hole(descriptor: int, size_bytes: int) -> None:
    """Free the start of a file without moving the rest. Raises OSError."""
    try:
        import ctypes  # Imported lazily, because few logs reach their limit.

        libc = ctypes.CDLL(None, use_errno=True)
        fallocate = getattr(libc, "fallocate64", None) or libc.fallocate
    except (ImportError, AttributeError) as error:
        raise OSError(errno.ENOSYS, "fallocate is not available") from error
    if fallocate(descriptor, PUNCH_HOLE_MODE, ctypes.c_int64(0), ctypes.c_int64(size_bytes)):
        raise OSError(ctypes.get_errno(), "fallocate failed")

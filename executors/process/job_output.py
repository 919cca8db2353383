"""Connects a job's stdout and stderr to its logs. The shim imports this module, so its rules apply here too.

A stream is usually a pipe, which the shim copies to the log. A program can reopen a pipe, as in
`echo done > /dev/stdout`, but cannot truncate it. With `stdio = "files"`, the streams are the log files themselves.
"""

# pathlib would double the shim's start-up time.
# ruff: noqa: PTH108, PTH116

from __future__ import annotations

import os
import select
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

if TYPE_CHECKING or __package__:
    from executors.process import direct_log, log_writer
else:
    import direct_log
    import log_writer

#: The capacity of a pipe on Linux, and its capacity once the program has filled it. Linux limits each user's total.
DEFAULT_PIPE_BYTES, LARGE_PIPE_BYTES = 64 * 1024, 256 * 1024
#: The largest capacity that Linux grants by default.
MAX_PIPE_BYTES = 1024 * 1024
#: The interval at which the shim checks the size of a log that the program writes directly.
DIRECT_LOG_POLL_S = 0.05
#: From <linux/fcntl.h>.
F_SETPIPE_SZ = 1031
#: The pause after a short read. A program that writes single lines would otherwise wake the shim for each of them.
BATCH_S = 0.001
#: The disk space that is held for the end of the output, and the part of each stream that may use it.
SPARE_BYTES, LAST_OUTPUT_BYTES = 128 * 1024, 16 * 1024
SHELL_PUNCTUATION = str.maketrans(dict.fromkeys("\"';&|()", " "))


def runs_nodejs(argv: Sequence[str]) -> bool:
    """Return whether a command starts Node.js, also inside `sh -c`."""
    words = " ".join(argv).translate(SHELL_PUNCTUATION).split()
    names = (word.rpartition("/")[2] for word in words)
    return any(name in ("node", "nodejs", "npm", "npx") or name.endswith((".js", ".mjs", ".cjs")) for name in names)


class JobOutput:
    """Owns the pipes and logs of a job, and measures what the job writes after the first signal that stops it.

    The signal also terminates the job's child processes, so later output may describe failures that the signal caused.
    """

    def __init__(self, job_dir: str, order: dict[str, Any]) -> None:
        self._job_dir = job_dir
        self._order = order
        #: The descriptors that the program receives, by stream. An interactive job has its own pipe for stdout.
        self.write_ends: dict[str, int] = {}
        self._streams_by_read_end: dict[int, str] = {}
        self._enlarged_read_ends: set[int] = set()
        self._direct_logs: dict[str, direct_log.DirectLog] = {}
        self._keywords = [keyword.encode().lower() for keyword in order.get("log_keywords", ())]
        open_stream = self._open_file if order.get("stdio") == "files" else self._open_pipe
        logged_streams = ("stderr",) if order.get("stdout") else ("stdout", "stderr")
        for stream in logged_streams:
            self.write_ends[stream] = open_stream(stream)
        self.has_pipes = bool(self._streams_by_read_end)
        self._logs = self._open_logs()
        self._spare_path = f"{job_dir}/output.spare"
        reserve_file(self._spare_path, SPARE_BYTES)
        self._bytes_at_stop: dict[str, int] = {}
        self._result_at_stop = (0, 0)
        self._was_killed = False

    def _open_file(self, stream: str) -> int:
        log = direct_log.DirectLog(self._job_dir, stream, self._order["max_log_bytes"], self._keywords)
        self._direct_logs[stream] = log
        return log.write_end

    def _open_pipe(self, stream: str) -> int:
        read_end, write_end = os.pipe()
        os.set_blocking(read_end, False)
        self._streams_by_read_end[read_end] = stream
        if stream == "stdout" and runs_nodejs(self._order.get("argv", ())):
            # Node.js can fill the pipe and exit before the first read, and drops the output that did not fit.
            self._enlarged_read_ends.add(read_end)
            _enlarge_pipe(read_end, MAX_PIPE_BYTES)
        return write_end

    def _open_logs(self) -> dict[str, log_writer.LogWriter]:
        streams = self._streams_by_read_end.values()
        max_bytes = self._order["max_log_bytes"]
        return {stream: log_writer.LogWriter(self._job_dir, stream, max_bytes, self._keywords) for stream in streams}

    def copy_until_readable(self, wake: int, timeout_s: float) -> bool:
        """Copy output until the descriptor `wake` is readable or the time is over. Return whether it is readable."""
        deadline_s = time.monotonic() + timeout_s
        for log in self._logs.values():
            log.flush()  # The disk may have had no space before.
        while (remaining_s := deadline_s - time.monotonic()) > 0:
            self._limit_direct_logs()
            wait_s = min(remaining_s, DIRECT_LOG_POLL_S) if self._direct_logs else remaining_s
            ready, _, _ = select.select([wake, *self._streams_by_read_end], [], [], wait_s)
            if wake in ready:
                return True
            if ready and max([self._copy_from_pipe(read_end) for read_end in ready]) < DEFAULT_PIPE_BYTES // 4:
                time.sleep(BATCH_S)  # Let more lines gather in the pipe. No event says that it has filled up.
        return False

    def _limit_direct_logs(self) -> None:
        for log in self._direct_logs.values():
            log.discard_excess_output()

    def append_note(self, line: str) -> None:
        """Add a short line to stderr. Call this after the job's processes have been killed."""
        self._copy_buffered_output()  # A write to a full pipe would block.
        try:
            os.write(self.write_ends["stderr"], f"\n{line}\n".encode())
        except OSError:
            return  # The disk is full.

    def close(self) -> None:
        """Store the output that is left in the pipes. Call this after the job's processes have been killed."""
        self._copy_buffered_output()
        for log in self._logs.values():
            log.flush()
            log.limit_pending_output(LAST_OUTPUT_BYTES)
        try:
            os.unlink(self._spare_path)
        except OSError:
            pass  # The disk was already full, or the job has deleted the file.
        for log in self._logs.values():
            log.close()
        self._limit_direct_logs()

    def close_after_shim_failure(self) -> None:
        """Like `close`, in a forked process. Its logs are stale, because the shim has written since the fork."""
        self._logs = self._open_logs()
        self._direct_logs = {}
        self.close()

    def _copy_buffered_output(self) -> None:
        for read_end in self._streams_by_read_end:
            # One read empties a pipe of at most this size, even if the program has enlarged it to the usual maximum.
            self._copy_from_pipe(read_end, MAX_PIPE_BYTES)

    def _copy_from_pipe(self, read_end: int, max_bytes: int = LARGE_PIPE_BYTES) -> int:
        """Copy one chunk, and return its size."""
        stream = self._streams_by_read_end[read_end]
        if not os.get_blocking(self.write_ends[stream]):
            # Node.js makes a pipe non-blocking, queues the output that does not fit, and drops that queue at its exit.
            os.set_blocking(self.write_ends[stream], True)
        try:
            data = os.read(read_end, max_bytes)
        except BlockingIOError:
            return 0
        # A pipe is full before its capacity is reached if the writes do not fill its pages.
        if len(data) >= DEFAULT_PIPE_BYTES // 2 and read_end not in self._enlarged_read_ends:
            self._enlarged_read_ends.add(read_end)
            _enlarge_pipe(read_end, LARGE_PIPE_BYTES)
        self._logs[stream].write(data)
        return len(data)

    def mark_stop(self, *, is_kill: bool = False) -> None:
        """Call this before signaling the job. The first call marks the time of the stop."""
        self._was_killed |= is_kill
        if not self._bytes_at_stop:
            self._copy_buffered_output()
            self._bytes_at_stop = {stream: self._count_bytes(stream) for stream in self.write_ends}
            self._result_at_stop = self._read_result_size_and_mtime()

    def measure_output_after_stop(self) -> dict[str, Any] | None:
        """Return the field `after_stop` of exit.json, which is None if the shim did not signal the job."""
        if not self._bytes_at_stop:
            return None
        log_bytes = {stream: max(self._count_bytes(stream) - size, 0) for stream, size in self._bytes_at_stop.items()}
        wrote_result = self._read_result_size_and_mtime() != self._result_at_stop
        return {"log_bytes": log_bytes, "wrote_result": wrote_result, "was_killed": self._was_killed}

    def _count_bytes(self, stream: str) -> int:
        return (self._direct_logs.get(stream) or self._logs[stream]).total_bytes

    def _read_result_size_and_mtime(self) -> tuple[int, int]:
        try:
            status = os.stat(f"{self._job_dir}/result.json")
        except OSError:
            return 0, 0
        return status.st_size, status.st_mtime_ns


def reserve_file(path: str, size_bytes: int) -> None:
    """Hold disk space in a file that only this user can read, if the disk has that space."""
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            os.write(descriptor, b" " * size_bytes)
        finally:
            os.close(descriptor)
    except OSError:
        return


def _enlarge_pipe(descriptor: int, size_bytes: int) -> None:
    if sys.platform != "linux":
        return
    import fcntl  # Imported lazily, because few programs fill a pipe.

    try:
        fcntl.fcntl(descriptor, F_SETPIPE_SZ, size_bytes)
    except OSError:
        return  # The user's pipes have reached their limit, so the copy is only slower.

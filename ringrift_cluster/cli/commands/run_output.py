"""Copies the stdout and stderr of a running command to this process, and resumes after a lost connection."""

from __future__ import annotations

import sys
import time
from codecs import iterdecode
from collections.abc import Iterator
from threading import Event, Lock, Thread, current_thread

from executors.text.log_gaps import LogPosition
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.render.output import emit_json, print_program_output
from ringrift_cluster.client import Client, ClientError

RETRY_INTERVAL_S = 0.5
#: How long a stream may deliver nothing after the command has finished, if its program has exited or if it has not.
EXITED_SILENCE_S, INTERRUPTED_SILENCE_S = 60.0, 1.0


class CommandOutput:
    """Streams each output of a job in its own thread, so that neither can delay the other."""

    def __init__(self, call: CliContext, *, is_result: bool) -> None:
        """`is_result` is whether the cluster keeps the output, and can therefore serve it without masks."""
        self._call = call
        #: A file or another program takes stdout as data, which a mask would corrupt.
        self._is_stdout_exact = is_result and not call.as_json and not sys.stdout.isatty()
        self._threads: list[Thread] = []
        self._json_lock = Lock()
        #: When each unfinished stream began to wait for data, by its thread. A stream that is printing has no entry.
        self._waiting_since_s: dict[str, float] = {}
        self._completed_streams: set[str] = set()
        self._job_finished = Event()
        #: The job whose streams are read. The threads of any other job end.
        self._job = ""
        #: Set once a stream has reached its end, which normally means that the program has exited.
        self.stream_ended = Event()
        #: Whether the reader of this process's output has gone away.
        self.is_pipe_closed = False
        #: Why the output currently cannot be read, or empty.
        self.error = ""

    def start(self, job: str) -> None:
        """Start to copy a job's output. A command that continues at its time limit has several jobs in turn."""
        if job == self._job:
            return
        if self._job:
            self.wait_for_end(has_exited=True)
            self._job_finished.clear()
            self.stream_ended.clear()
        self._job = job
        for stream in ("stdout", "stderr"):
            self._threads.append(Thread(target=self._copy_stream, args=(job, stream), daemon=True))
            self._threads[-1].start()

    def wait_for_end(self, *, has_exited: bool) -> bool:
        """Wait for the rest of the output of a finished job, and return whether all of it was printed."""
        self._job_finished.set()
        started_s = time.monotonic()
        silence_s = EXITED_SILENCE_S if has_exited else INTERRUPTED_SILENCE_S
        for thread in self._threads:
            while thread.is_alive():
                thread.join(0.1)
                now_s = time.monotonic()
                if now_s - max(started_s, self._waiting_since_s.get(thread.name, now_s)) > silence_s:
                    break
        self._job = ""
        return len(self._completed_streams) == len(self._threads)

    def _copy_stream(self, job: str, stream: str) -> None:
        with self._call.connect(report_slow_requests=False) as client:
            chunks = self._read_stream(client, job, stream)
            try:
                if not self._call.as_json:
                    print_program_output(chunks, err=stream == "stderr")
                    return
                for text in iterdecode(chunks, "utf-8", "replace"):
                    with self._json_lock:
                        emit_json({"job": job, "stream": stream, "text": text})
            except BrokenPipeError:
                self.is_pipe_closed = True

    def _read_stream(self, client: Client, job: str, stream: str) -> Iterator[bytes]:
        """Yield every byte of a stream exactly once, however often the connection fails."""
        position, name = LogPosition(), current_thread().name
        exact = stream == "stdout" and self._is_stdout_exact
        self._waiting_since_s[name] = time.monotonic()
        while self._job == job:
            # A node that shuts down may end a stream early, so only a read of a finished log is known to be complete.
            is_last_read = self._job_finished.is_set()
            try:
                for chunk in client.job_log(job, follow=True, stream=stream, offset=position.offset, exact=exact):
                    position.advance(chunk)
                    self.error = ""
                    del self._waiting_since_s[name]
                    yield chunk
                    self._waiting_since_s[name] = time.monotonic()
            except ClientError as error:
                self.error = str(error)
                time.sleep(RETRY_INTERVAL_S)  # The node or the leader may be restarting.
            else:
                self.error = ""
                self.stream_ended.set()
                if is_last_read:
                    self._completed_streams.add(name)
                    return
                self._job_finished.wait(RETRY_INTERVAL_S)

"""Runs a command under a real shim, without an agent."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from executors.jobs.logs import Stream
from executors.machine import host
from executors.process import boot_clock, job_processes, shim_client
from executors.process import control as process_control
from executors.process.shim_client import ExitRecord, ShimJobSpec
from tests.support.job_logs import read_log_text
from tests.support.waiting import wait_until

BOOT_ID = host.boot_id()


class ShimJob:
    def __init__(self, folder: Path, argv: Sequence[str], env: Mapping[str, str], **order_fields: Any) -> None:
        self.folder = folder
        (folder / "tmp").mkdir(mode=0o700, parents=True, exist_ok=True)
        variables = {**os.environ, "RINGRIFT_JOB_DIR": str(folder), "TMPDIR": str(folder / "tmp"), **env}
        order = ShimJobSpec(tuple(argv), variables, str(folder), **{"grace_s": 600.0, **order_fields})
        self.shim = shim_client.start_shim(folder, order, boot_clock.seconds_since_boot() + 6000, BOOT_ID)

    def read_log(self, stream: Stream = "stdout") -> str:
        return read_log_text(self.folder, stream)

    def wait_for_lines(self, line: str, count: int = 1) -> None:
        def has_printed_lines() -> bool:
            has_exited = shim_client.read_exit_record(self.folder) is not None
            has_lines = self.read_log().splitlines().count(line) >= count
            assert has_lines or not has_exited, self.read_log() + self.read_log("stderr")
            return has_lines

        wait_until(has_printed_lines, timeout_s=120.0, interval_s=0.005, retry_on=())

    def request_stop(self) -> None:
        assert process_control.request_graceful_stop(self.shim, BOOT_ID)

    def set_lease(self, seconds: float) -> float:
        """Let the lease expire after `seconds`, and return that time."""
        ends_at_s = boot_clock.seconds_since_boot() + seconds
        shim_client.renew_lease(self.folder, ends_at_s)
        self.wake_shim()
        return ends_at_s

    def wake_shim(self) -> None:
        os.kill(self.shim.pid, signal.SIGCHLD)

    def wait_for_exit(self) -> ExitRecord:
        """Wait for a much shorter time than the default grace period, and check that no process has survived."""
        record = wait_until(lambda: shim_client.read_exit_record(self.folder), timeout_s=120.0, interval_s=0.005)
        assert record is not None
        assert not job_processes.find_job_pids(str(self.folder))
        return record


@contextmanager
def run_under_shim(
    folder: Path, argv: Sequence[str], env: Mapping[str, str] | None = None, **order_fields: Any
) -> Iterator[ShimJob]:
    job = ShimJob(folder, argv, env or {}, **order_fields)
    try:
        yield job
    finally:
        process_control.kill_shim_and_job(job.shim, folder, BOOT_ID)

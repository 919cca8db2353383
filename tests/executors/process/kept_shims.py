"""Shims that run a piece of Python code, and helpers that observe their processes."""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

from executors.machine import host
from executors.process import boot_clock, shim_client
from executors.process import control as process_control
from executors.process.shim_client import ExitRecord, ShimJobSpec
from tests.support.job_logs import read_log_text
from tests.support.waiting import wait_until

BOOT = host.boot_id()
wait_for_shim = partial(wait_until, timeout_s=60.0, interval_s=0.005, retry_on=())


class Kept:
    """A shim started by a test."""

    def __init__(self, folder: Path, code: str, lease_s: float, **terms: object) -> None:
        folder.mkdir()
        self.folder = folder
        environment = dict(os.environ) | {"RINGRIFT_JOB_DIR": str(folder)}
        order = ShimJobSpec((sys.executable, "-c", code), environment, str(folder), **terms)  # type: ignore[arg-type]
        self.identity = shim_client.start_shim(folder, order, boot_clock.seconds_since_boot() + lease_s, BOOT)

    @property
    def program(self) -> int:
        wait_for_shim(lambda: (self.folder / "pids.json").exists())
        return int(json.loads((self.folder / "pids.json").read_text())["pid"])

    def wait_for_output(self, text: str) -> None:
        wait_for_shim(lambda: text in read_log_text(self.folder))

    def set_lease(self, seconds: float) -> float:
        """Set the lease to expire after `seconds` and return the expiry time."""
        ends_at_s = boot_clock.seconds_since_boot() + seconds
        shim_client.renew_lease(self.folder, ends_at_s)
        os.kill(self.identity.pid, signal.SIGCHLD)  # wakes the shim, which otherwise reads the lease once a second
        return ends_at_s

    def ended(self) -> ExitRecord:
        wait_for_shim(lambda: shim_client.read_exit_record(self.folder) is not None)
        record = shim_client.read_exit_record(self.folder)
        assert record is not None
        wait_for_shim(lambda: not process_control.is_process_alive(self.identity, BOOT))
        return record


Keep = Callable[..., Kept]


def there(pid: int) -> bool:
    return process_control.read_process_start_ticks(pid) != 0


PARENT = """
import os, subprocess, sys, time, signal
code = {code!r}
child = subprocess.Popen([sys.executable, "-c", code], start_new_session={own})
print("child", child.pid, flush=True)
{then}
"""


def parent(then: str = "time.sleep(60)", own: bool = False) -> str:
    # No test waits for these sleeps. They keep the processes alive until the shim kills them.
    return PARENT.format(code="import time; time.sleep(60)", own=own, then=then)


def child_of(kept: Kept) -> int:
    kept.wait_for_output("\n")
    return int(read_log_text(kept.folder).split()[1])

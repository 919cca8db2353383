"""Runs the lanes of checks side by side, and records each result as soon as it is known."""

from __future__ import annotations

import asyncio
import os
import shlex
import signal
import time
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from tests.support.release_check.catalog import Check, Plan
from tests.support.release_check.checkout import CheckoutError, require_commit
from tests.support.release_check.record import Record, Result, Status, save_record
from tests.support.selection import NO_SKIPS_VARIABLE

#: A check that runs for longer is considered hung.
LIMIT_S = 75 * 60.0
#: How long a check that is being stopped gets to end its nodes, before it is killed.
GRACE_S = 30.0
#: With these variables, options of the outer make such as --ignore-errors would apply to every check.
_MAKE_VARIABLES = ("MAKEFLAGS", "MFLAGS", "MAKELEVEL")


class Runner:
    def __init__(
        self,
        checkout: Path,
        commit: str,
        inputs_by_check: Mapping[Check, str],
        record: Record,
        record_path: Path,
        lock_descriptor: int,
    ) -> None:
        self._checkout = checkout
        self._commit = commit
        self._inputs_by_check = inputs_by_check
        self._record = record
        self._record_path = record_path
        self._lock_descriptor = lock_descriptor
        self._started_s = time.monotonic() - record.duration_s

    async def run_plan(self, plan: Plan) -> None:
        """Run the checks that have not passed. Raises an exception group with CheckoutError if the files change."""
        for lanes in ((plan.first,), plan.lanes):
            queues = [deque(lane) for lane in lanes]
            async with asyncio.TaskGroup() as tasks:
                for queue in queues:
                    tasks.create_task(self._run_lane(_take_checks(queue, queues)))

    async def _run_lane(self, lane: Iterable[Check]) -> None:
        for check in lane:
            if self._record.has_passed(check, self._inputs_by_check[check]):
                continue
            if reason := check.find_skip_reason():
                self._add_result(check, Status.SKIPPED, 0.0, reason)
            else:
                await self._run_check(check)

    async def _run_check(self, check: Check) -> None:
        attempt_number = len(self._record.list_attempts(check.name)) + 1
        log = self._record_path.with_name(f"{check.name}.{attempt_number}.log")
        shown_log = log.relative_to(self._checkout)
        print(f"{'running':<12} {shlex.join(check.command)} > {shown_log}", flush=True)
        started_s = time.monotonic()
        try:
            failure = await self._run_command(check.command, log)
            require_commit(self._checkout, self._commit)
        except asyncio.CancelledError, CheckoutError:
            self._add_result(check, Status.INTERRUPTED, time.monotonic() - started_s)
            raise
        duration_s = time.monotonic() - started_s
        if failure:
            self._add_result(check, Status.FAILED, duration_s, f"{failure}; see {shown_log}")
        else:
            self._add_result(check, Status.PASSED, duration_s)

    async def _run_command(self, command: Sequence[str], log: Path) -> str:
        """Run a command, and return why it failed, or an empty string."""
        environment = {name: value for name, value in os.environ.items() if name not in _MAKE_VARIABLES}
        with log.open("wb") as output:
            process = await asyncio.create_subprocess_exec(
                *command,
                cwd=self._checkout,
                env={**environment, "PYTHONUNBUFFERED": "1", NO_SKIPS_VARIABLE: "1"},
                stdin=asyncio.subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
                # If the runner is killed, its checks keep the lock, so that a new run does not compete with them.
                pass_fds=(self._lock_descriptor,),
            )
        try:
            async with asyncio.timeout(LIMIT_S):
                exit_code = await process.wait()
        except TimeoutError:
            return f"stopped after the time limit of {LIMIT_S / 60:g} minutes"
        finally:
            if process.returncode is None:
                await _stop_process_group(process)
        return f"exit code {exit_code}" if exit_code else ""

    def _add_result(self, check: Check, status: Status, duration_s: float, reason: str = "") -> None:
        command, inputs = shlex.join(check.command), self._inputs_by_check[check]
        result = Result(check.name, command, self._commit, inputs, status, round(duration_s, 1), reason)
        self._record.results.append(result)
        self._record.duration_s = round(time.monotonic() - self._started_s, 1)
        save_record(self._record_path, self._record)
        print(result, flush=True)


def _take_checks(own_queue: deque[Check], queues: Sequence[deque[Check]]) -> Iterator[Check]:
    """Yield a lane's own checks, and then the last checks of other lanes, so that no lane is idle."""
    while own_queue:
        yield own_queue.popleft()
    for queue in queues:
        while queue:
            yield queue.pop()


async def _stop_process_group(process: asyncio.subprocess.Process) -> None:
    try:
        with suppress(ProcessLookupError, TimeoutError):
            # SIGINT makes pytest and the scenarios stop their nodes, which run in sessions of their own.
            os.killpg(process.pid, signal.SIGINT)
            async with asyncio.timeout(GRACE_S):
                await process.wait()
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    await process.wait()

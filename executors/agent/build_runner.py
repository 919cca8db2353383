"""`BuildRunner`: runs the command that builds a code version, enforces its limits and explains its failure.

A build runs under a shim like a job, so no build process is left running if the node stops or crashes.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
from collections.abc import Sequence
from concurrent.futures import Executor
from dataclasses import dataclass
from pathlib import Path

from executors.jobs import build_errors, error_summary, logs, secrets_file
from executors.jobs.environment import select_inherited_variables
from executors.jobs.job_secrets import mask_node_secrets
from executors.jobs.project_build import BuildFailed, BuildFailedOnNode, BuildOutOfSpace
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.host import Clock
from executors.process import control as process_control
from executors.process import shim_client
from executors.process.shim_client import ShimJobSpec
from executors.storage.file_copies import remove_tree
from executors.text.files import InvalidTextError
from executors.threads import run_in_thread_pool

#: Timeout for one build.
BUILD_TIMEOUT_S = 3_600.0
_TIMED_OUT = f"timed out after {BUILD_TIMEOUT_S / 60:.0f} min"
#: Lease duration and renewal interval. The shim stops a build whose lease this node does not renew.
LEASE_S, RENEW_S = 120.0, 10.0
#: Maximum number of lines of a failed build's log that its jobs show.
MAX_LOG_LINES = 10_000


@dataclass
class BuildRunner:
    """Runs the builds of one node. Use it only from the agent's event loop."""

    #: The directory of all builds, whose disk must keep `disk_floor` free.
    root: Path
    disk: Executor
    clock: Clock
    boot_id: str
    disk_floor: FreeSpaceThreshold
    program_env_file: Path | None

    async def run_build_command(self, folder: Path, arguments: Sequence[str]) -> None:
        """Run the build to completion, or stop it if this task is cancelled. Raises BuildFailed and OSError."""
        build_dir, clock = folder / "build", self.clock
        base_env = select_inherited_variables(os.environ)
        env_file = self.program_env_file
        try:
            secrets = await run_in_thread_pool(self.disk, secrets_file.read_secrets_file, env_file) if env_file else {}
        except InvalidTextError as error:
            raise BuildFailedOnNode(str(error)) from error
        order = ShimJobSpec(
            # Run outside the project directory, whose package names may shadow the node's own packages.
            argv=(sys.executable, "-m", *arguments),
            env={**base_env, "RINGRIFT_JOB_DIR": str(build_dir)},
            cwd=str(build_dir),
            nice=19,
            grace_s=5.0,
        )
        await run_in_thread_pool(self.disk, build_dir.mkdir, mode=0o700)
        deadline_s, abort_reason = clock.boot_s() + BUILD_TIMEOUT_S, ""
        lease_ends_s = clock.boot_s() + LEASE_S
        process = await run_in_thread_pool(
            self.disk, shim_client.start_shim, build_dir, order, lease_ends_s, self.boot_id, secrets
        )
        exit_task = asyncio.ensure_future(shim_client.wait_for_shim_exit(process, self.boot_id))
        try:
            while not exit_task.done():
                abort_reason = await run_in_thread_pool(self.disk, self._find_reason_to_abort_build, deadline_s)
                if abort_reason:
                    break
                await run_in_thread_pool(self.disk, shim_client.renew_lease, build_dir, clock.boot_s() + LEASE_S)
                await asyncio.wait([exit_task], timeout=RENEW_S)
        finally:
            if not exit_task.done():
                exit_task.cancel()
                await run_in_thread_pool(self.disk, process_control.kill_shim_and_job, process, build_dir, self.boot_id)
        failure = await run_in_thread_pool(self.disk, self._diagnose_build, build_dir, abort_reason)
        if failure is not None:
            raise failure

    def _diagnose_build(self, build_dir: Path, abort_reason: str) -> BuildFailed | None:
        """Return the failure of a build that has ended, or None if it succeeded. Blocking."""
        exit_record = shim_client.read_exit_record(build_dir)
        if not abort_reason and exit_record is not None and not exit_record.code and not exit_record.signal:
            return None
        # The message is stored in the cluster state, which every reader can see.
        message = mask_node_secrets(logs.tail_file(build_dir, "stderr", MAX_LOG_LINES).strip())
        build_log = mask_node_secrets(logs.tail_file(build_dir, "stdout", MAX_LOG_LINES))
        # A compiler deletes its partial output, so the disk may have space again.
        disk_problem = self._describe_disk_shortage() or build_errors.find_disk_error(message + build_log)
        failure: BuildFailed
        if disk_problem:
            failure = BuildOutOfSpace(f"the build ran out of disk space ({disk_problem}); free up space on the node")
        elif abort_reason:
            last_lines = build_log.splitlines()[-error_summary.MAX_LINES :]
            message = "\n".join([f"the build was stopped: {abort_reason}", *last_lines])
            kind = BuildFailed if abort_reason == _TIMED_OUT else BuildFailedOnNode
            failure = kind(build_errors.shorten_build_error(message, error_summary.MAX_CHARS))
        elif message:
            failure = BuildFailed(message)
        else:
            failure = BuildFailedOnNode("the build was killed")
        failure.log = build_log
        return failure

    def _find_reason_to_abort_build(self, deadline_s: float) -> str:
        """Return the reason to abort a build (timeout or low disk space), or an empty string. Blocking."""
        if self.clock.boot_s() >= deadline_s:
            return _TIMED_OUT
        return self._describe_disk_shortage()

    def _describe_disk_shortage(self) -> str:
        usage = shutil.disk_usage(self.root)
        return self.disk_floor.describe_disk_shortage(usage.free, usage.total)

    def kill_and_delete_build(self, folder: Path) -> None:
        """Kill the remaining processes of a build and delete its directory. Blocking."""
        build_dir = folder / "build"
        if shim_process := process_control.find_job_shim_process(build_dir, self.boot_id):
            process_control.kill_shim_and_job(shim_process, build_dir, self.boot_id)
        if build_dir.exists():
            process_control.kill_leftover_processes(build_dir, self.boot_id)
        remove_tree(folder)

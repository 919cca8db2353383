"""Runs a probe (a short Python script) like a job: in a job directory, under a shim, through the machine's driver."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from executors.drivers.base import Driver
from executors.jobs import secrets_file
from executors.jobs.environment import select_inherited_variables
from executors.jobs.job_dir import JobDir
from executors.jobs.job_secrets import mask_node_secrets
from executors.jobs.logs import tail_file
from executors.machine.host import Clock, HostClock
from executors.process import control as process_control
from executors.process import shim_client
from executors.process.shim_client import ShimJobSpec
from executors.storage.file_copies import remove_tree
from executors.text.files import InvalidTextError
from statemachine.settings.templates import Template

#: A probe needs no grace period, so its lease only has to exceed its timeout by the shim's safety margin.
LEASE_MARGIN_S = 1.0
MAX_OUTPUT_LINES = 20


class ProbeError(Exception):
    """A probe did not complete. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class ProbeRunner:
    """Runs probes on one machine. Probes do not occupy a job slot and are not recorded in the cluster state."""

    driver: Driver
    data_dir: Path
    #: CPU cores that jobs may use. Empty means all cores.
    cpus: tuple[int, ...] = ()
    env_file: Path | None = None
    #: Python interpreter for the scripts. Default: the interpreter that `{python}` expands to in a template.
    python: str = ""
    clock: Clock = field(default_factory=HostClock)

    async def run(self, script: str, timeout_s: float, env: Mapping[str, str] | None = None) -> str:
        """Run a script and return the last line that it printed. Raises ProbeError."""
        name = f"self-check-{secrets.token_hex(6)}"
        folder = JobDir(self.data_dir, name, 0, work=name)
        try:
            async with self.clock.timeout(timeout_s) as timeout:
                return await self._run_script_under_shim(folder, script, timeout_s, env or {})
        except ProbeError:
            raise
        except Exception as error:  # The purpose of a probe is to find unexpected failures.
            if timeout.expired():
                raise ProbeError(f"the test job did not finish within {timeout_s:g} s") from error
            raise ProbeError(f"the test job did not start: {type(error).__name__}: {error}") from error
        finally:
            with contextlib.suppress(OSError):  # The periodic cleanup of job directories deletes any leftovers.
                await self.driver.delete_job_files(folder, checkpoint=name)
                remove_tree(folder.path)

    async def _run_script_under_shim(
        self, folder: JobDir, script: str, timeout_s: float, env: Mapping[str, str]
    ) -> str:
        program = self.driver.build_program_context(folder)
        template = Template(argv=(self.python or program.python, "-c", script))
        inherited = select_inherited_variables(program.environ)
        order = ShimJobSpec(
            argv=template.argv,
            env={**inherited, **env, "RINGRIFT_JOB_DIR": str(program.folder)},
            cwd=str(program.folder),
            grace_s=0.0,
            margin_s=LEASE_MARGIN_S,
            cpus=self.cpus,
        )
        variables = await asyncio.to_thread(self._prepare_job_directory, folder)
        await self.driver.populate_job_dir(folder, {}, template, None)
        lease_ends_at_s = self.clock.boot_s() + timeout_s + 2 * LEASE_MARGIN_S
        process = await self.driver.start_shim(folder.path, order, lease_ends_at_s, variables)
        try:
            await self.driver.wait_for_shim_exit(folder.path, process)
        except asyncio.CancelledError:
            # If this fails, the probe is stopped when its lease expires.
            with contextlib.suppress(OSError, TimeoutError):
                async with self.clock.timeout(LEASE_MARGIN_S):
                    await asyncio.create_task(self.driver.kill_shim_and_job(folder.path, process))
            raise
        await self.driver.collect_outputs(folder.path, template)
        return await asyncio.to_thread(_read_probe_result, folder.path)

    def _prepare_job_directory(self, folder: JobDir) -> Mapping[str, str]:
        """Create the job directory and return the variables that the node adds to every job."""
        process_control.ensure_private_dir(folder.path.parent)
        process_control.ensure_private_dir(folder.path)
        try:
            return secrets_file.read_secrets_file(self.env_file) if self.env_file is not None else {}
        except InvalidTextError:
            return {}  # The agent reports an unreadable file separately.


def _read_probe_result(folder: Path) -> str:
    """Return the last line of a finished probe's output. Raises ProbeError if the probe failed."""
    record = shim_client.read_exit_record(folder)
    if record is None:
        reason = _find_last_error_line(tail_file(folder, "shim", MAX_OUTPUT_LINES)) or "no output"
        raise ProbeError(f"the test job's shim exited without recording an exit status: {reason}")
    if record.error:
        raise ProbeError(record.error)
    if record.code or record.signal:
        ending = f"was killed by signal {record.signal}" if record.signal else f"exited with code {record.code}"
        reason = _find_last_error_line(tail_file(folder, "stderr", MAX_OUTPUT_LINES))
        detail = f": {mask_node_secrets(reason)}" if reason else ""
        raise ProbeError(f"the test job {ending}{detail}")
    return _extract_last_line(tail_file(folder, "stdout", MAX_OUTPUT_LINES))


def _find_last_error_line(text: str) -> str:
    """Return the last line that mentions an error. After a fatal error, Python prints a thread dump below that line."""
    return next((line for line in reversed(text.splitlines()) if "Error" in line), _extract_last_line(text))


def _extract_last_line(text: str) -> str:
    return text.strip().rpartition("\n")[2]

"""The `Driver` interface, through which an agent runs jobs on a machine.

    after a node restart    find_running_shim, has_exit_record
    once per agent          claim_machine
    to start a job          populate_job_dir, start_shim
    while the job runs      renew_lease, request_job_stop, request_job_kill, force_kill, wait_for_shim_exit
    after the job exits     collect_outputs, delete_job_files

A job directory is identified by its local path. A driver for a remote machine mirrors the remote directory to that
path: logs and progress while the job runs, and the results after it exits. Code that reads the directory therefore
does not need to know where the job runs.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Protocol

from executors.jobs.checkpoint_snapshot import CheckpointSnapshot
from executors.jobs.job_dir import JobDir, ProgramContext
from executors.machine import host
from executors.process.control import ProcessIdentity
from executors.process.shim_client import ShimJobSpec
from statemachine.settings.templates import Template


class Driver(Protocol):
    """Runs jobs on one machine.

    `request_job_stop`, `request_job_kill`, `force_kill` and `renew_lease` return immediately. The other methods may
    wait for the machine.
    """

    #: Identifies the current boot of the machine.
    boot_id: str

    def is_reachable(self) -> bool:
        """Return whether the machine responds. The agent sends no heartbeats while the machine is unreachable."""
        ...

    def count_free_job_slots(self) -> int:
        """Return how many more jobs may start now. The machine's slot limits apply in addition."""
        ...

    def read_host_facts(self) -> host.HostFacts:
        """Return the machine's name, platform and size. This call blocks."""
        ...

    def measure_disk_space(self) -> tuple[host.DiskSpace, ...]:
        """Return the disks that jobs write to, starting with the disk of the driver's machine. This call blocks."""
        ...

    def measure_load(self) -> host.HostLoad | None:
        """Return the machine's load since the last call, or None if it is unknown."""
        ...

    def get_claiming_incarnation(self) -> int:
        """Return the incarnation that had claimed the machine before this agent, or 0 if the machine records none."""
        ...

    async def claim_machine(self, incarnation: int, held: Collection[Path]) -> None:
        """Take exclusive ownership of the machine, and kill all jobs except those in `held`.

        Called once, after the agent has joined the cluster and before it starts its first job. Raises OSError.
        """
        ...

    def build_program_context(self, folder: JobDir, cache_name: str = "") -> ProgramContext:
        """Return the paths and base environment as seen by the job's process. Without a name, the job has no cache."""
        ...

    async def populate_job_dir(
        self, folder: JobDir, files: Mapping[str, Path], template: Template, checkpoint: Path | None
    ) -> None:
        """Set up the job directory, inputs and checkpoint archive on the machine that runs the job.

        This call may be cancelled. Raises ProgramNotInstalled and OSError.
        """
        ...

    async def start_shim(
        self, folder: Path, order: ShimJobSpec, lease_ends_at_s: float, secrets: Mapping[str, str]
    ) -> ProcessIdentity:
        """Start the shim. `secrets` are environment variables for the job that must never be written to a file.

        Raises ProgramNotInstalled and OSError, in which case no process is left running.
        """
        ...

    async def find_running_shim(self, folder: Path, known: ProcessIdentity) -> ProcessIdentity | None:
        """Return the job's running shim, if any. If the known PID is 0, search process environments for it."""
        ...

    async def has_exit_record(self, folder: Path) -> bool:
        """Return whether the job has an exit record."""
        ...

    async def wait_for_shim_exit(self, folder: Path, process: ProcessIdentity) -> None:
        """Wait until the shim exits."""
        ...

    def request_job_stop(self, folder: Path, process: ProcessIdentity) -> None:
        """Signal the shim to stop its job gracefully."""
        ...

    def request_job_kill(self, folder: Path, process: ProcessIdentity) -> None:
        """Signal the shim to kill its job immediately."""
        ...

    def force_kill(self, folder: Path, process: ProcessIdentity) -> None:
        """Kill both the shim and its job. Use this if the shim ignored `request_job_kill`."""
        ...

    def renew_lease(self, folder: Path, ends_at_s: float) -> None:
        """Set the lease expiry, in seconds on the local boot-time clock. Raises OSError."""
        ...

    async def kill_shim_and_job(self, folder: Path, process: ProcessIdentity) -> None:
        """Kill a shim and its job, and wait until both have exited."""
        ...

    async def kill_leftover_processes(self, folder: Path) -> bool:
        """Kill the remaining processes of a job whose shim has exited. Return False if any survived."""
        ...

    async def collect_outputs(self, folder: Path, template: Template) -> None:
        """Fetch a finished job's outputs into the local job directory, and kill processes that its shim left behind.

        Raises OSError if a required file cannot be fetched completely.
        """
        ...

    async def discard_checkpoint(self, folder: JobDir) -> None:
        """Delete the checkpoint directory of a job's item on a remote machine, if the job runs on one.

        Raises OSError.
        """
        ...

    async def hash_checkpoint_contents(self, folder: JobDir) -> tuple[str, str]:
        """Return the fields of `CheckpointContents` for a populated job directory. Raises OSError."""
        ...

    async def snapshot_checkpoint(self, folder: JobDir, previous: str) -> CheckpointSnapshot:
        """Archive a running job's checkpoint as `SNAPSHOT` in the job directory, unless its fingerprint is `previous`.

        Raises OSError.
        """
        ...

    async def fetch_checkpoint_archive(self, folder: JobDir) -> Path | None:
        """Return a finished job's checkpoint archive, or None if its checkpoint directory is local. Raises OSError."""
        ...

    def run_result_command(self, folder: Path, template: Template) -> bytes:
        """Run the template's result command and return its output. This call blocks. Raises NoUsableResult."""
        ...

    async def delete_job_files(self, folder: JobDir, *, checkpoint: str = "") -> None:
        """Delete a job's files except its logs. If `checkpoint` is a work item ID, delete that checkpoint too."""
        ...

"""`Driver`: the machine on which the jobs of an agent run.

    find -> has_ended                                                                        after a restart of the node
    claim                                                                                    once for an agent
    populate -> start -> (renew, stop, kill, force_kill)* -> wait -> collect -> clear        one job

A job directory is named by its path on this machine. The driver of another machine keeps that directory up to date with
the one there: logs and progress while the program runs, and all that counts once it has ended. So who reads it need not
know where the program runs.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Protocol

from executors.jobs.checkpoint_snapshot import CheckpointSnapshot
from executors.jobs.job_dir import JobDir, ProgramContext
from executors.machine import host
from executors.process.control import ProcessIdentity
from executors.process.shim_client import ShimOrder
from statemachine.settings.templates import Template


class Driver(Protocol):
    """One machine. `stop`, `kill`, `force_kill` and `renew` return at once, the others may wait for the machine."""

    #: identifies the present boot of the machine
    boot_id: str

    def is_reachable(self) -> bool:
        """Whether the machine answers; while it does not, the agent sends no heartbeats."""
        ...

    def free_jobs(self) -> int:
        """How many more jobs may start now, besides the limits of the machine's slots."""
        ...

    def facts(self) -> host.HostFacts:
        """What does not change while the agent runs. Blocks."""
        ...

    def disks(self) -> tuple[host.Disk, ...]:
        """The disks on which jobs write, that of the machine first. Blocks."""
        ...

    def load(self) -> host.Load | None:
        """How busy the machine was since the last call; None when that is unknown."""
        ...

    async def claim(self, incarnation: int, held: Collection[Path]) -> None:
        """Become the only agent that starts jobs there, and end all jobs but those in `held`.

        Called once, after the agent has joined and before its first job. Raises OSError.
        """
        ...

    def program_context(self, folder: JobDir) -> ProgramContext:
        """Where a program finds its job directory and Python, and the environment it starts from."""
        ...

    async def populate(
        self, folder: JobDir, files: Mapping[str, Path], template: Template, checkpoint: Path | None
    ) -> None:
        """Bring the job directory, the inputs and a packed checkpoint to where the program runs; may be cancelled.

        Raises NotInstalled and OSError.
        """
        ...

    async def start(
        self, folder: Path, order: ShimOrder, lease_ends_at_s: float, secrets: Mapping[str, str]
    ) -> ProcessIdentity:
        """Start the shim. `secrets` are variables of its program that no file may have.

        Raises NotInstalled and OSError, and nothing runs then.
        """
        ...

    async def find(self, folder: Path, known: ProcessIdentity) -> ProcessIdentity | None:
        """The live shim of a job; searched by its environment when the known pid is 0."""
        ...

    async def has_ended(self, folder: Path) -> bool:
        """Whether a job has an exit record."""
        ...

    async def wait(self, folder: Path, process: ProcessIdentity) -> None:
        """Return when the shim has ended."""
        ...

    def stop(self, folder: Path, process: ProcessIdentity) -> None:
        """Tell the shim to end its program with grace."""
        ...

    def kill(self, folder: Path, process: ProcessIdentity) -> None:
        """Tell the shim to end its program at once."""
        ...

    def force_kill(self, folder: Path, process: ProcessIdentity) -> None:
        """Kill a shim that ignored `kill`, and its program."""
        ...

    def renew(self, folder: Path, ends_at_s: float) -> None:
        """Set the end of the lease, in seconds of this machine's boot-time clock. Raises OSError."""
        ...

    async def end(self, folder: Path, process: ProcessIdentity) -> None:
        """End a shim and its program, and return when they are gone."""
        ...

    async def end_leftovers(self, folder: Path) -> bool:
        """Kill what is left of a job whose shim is gone; False when something survived."""
        ...

    async def collect(self, folder: Path, template: Template) -> None:
        """Bring what the ended program left into the job directory here, and kill what its shim could not.

        Raises OSError when something that counts cannot be fetched completely.
        """
        ...

    async def snapshot_checkpoint(self, folder: JobDir, previous: str) -> CheckpointSnapshot:
        """Pack the checkpoint of a running job into `SNAPSHOT` in its directory, unless its fingerprint is `previous`.

        Raises OSError.
        """
        ...

    async def checkpoint(self, folder: JobDir) -> Path | None:
        """The packed checkpoint of an ended job; None when its directory is on this machine. Raises OSError."""
        ...

    def run_result_command(self, folder: Path, template: Template) -> bytes:
        """Run the result command of the template and return what it prints; blocks. Raises NoResult."""
        ...

    async def clear(self, folder: JobDir, *, checkpoint: str = "") -> None:
        """Delete all but the logs of a job; with a work id its checkpoint as well."""
        ...

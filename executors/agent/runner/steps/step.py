"""The interface of a step: the job that it works on, and the results that it passes to the next steps."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NoReturn, Protocol

from executors.agent.context import AgentContext
from executors.agent.reconcile import Phase
from executors.agent.runner.steps.orders import Cancelled, Orders
from executors.jobs.job_dir import Checkpoint, JobDir
from executors.process.control import ProcessIdentity
from executors.process.shim_client import ShimOrder
from executors.results.outcome import Failure, Success
from executors.tracking.recorder import LossRecorder
from statemachine.commands import Command
from statemachine.commands.jobs import CompleteJob
from statemachine.errors import Result
from statemachine.queries import Assignment
from statemachine.schema.jobs import Job
from statemachine.settings.templates import Template


@dataclass
class LocalRestarts:
    """How often one program was started again, and why."""

    #: a start that is waited for included
    count: int = 0
    #: the failure before the last restart
    failure: Failure | None = None
    #: when the program starts again; 0 when that is not waited for
    due_s: float = 0.0
    #: set when it may
    permitted: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def begun(self) -> int:
        """Restarts that were not only waited for."""
        return self.count - bool(self.due_s)


class JobContext(Protocol):
    """The part of a job's runner that its steps use. `JobRunner` implements and documents it."""

    context: AgentContext
    assignment: Assignment
    job: Job
    checkpoint: Checkpoint
    folder: JobDir
    losses: LossRecorder | None
    orders: Orders
    phase: Phase
    process: ProcessIdentity | None
    restarts: LocalRestarts
    started_at_s: float

    @property
    def key(self) -> tuple[str, int]: ...
    @property
    def grace_s(self) -> float: ...
    @property
    def lease_ends_s(self) -> float: ...

    def use_job_dir(self) -> None: ...
    def stop(self, cause: str) -> None: ...
    def kill(self) -> None: ...
    def release(self, reason: str) -> None: ...
    def report_starting(self) -> None: ...
    async def report(self, command: Command) -> Result | None: ...


class NotStarted(Exception):  # noqa: N818
    """The program could not be started."""

    def __init__(self, error_class: str, error: str) -> None:
        super().__init__(error)
        self.failure = Failure(error_class, error)


def hand_back(runner: JobContext, name: str, why: str, paths: Sequence[str] = (), *, lasting: bool = False) -> NoReturn:
    """End a job that cannot run on this machine: its item goes to another one. Raises Cancelled.

    `name` is its template or the version of its project, of which this node gets no more jobs for now.
    """
    context, assignment = runner.context, runner.assignment
    template = assignment.template if name == assignment.work.spec.template else None
    if paths and not any(path.startswith(str(runner.folder.path)) for path in paths):
        lasting = True  # until one of them is there; in the job's own folder that would never be seen
    context.programs.failed(name, why, context.clock.boot_s(), template, paths, lasting=lasting)
    runner.release(why)
    raise Cancelled(runner.orders.cancel_reason)


@dataclass
class Prepared:
    """What was made ready for a program."""

    #: with the files of its project in place of the name
    template: Template | None = None
    #: verified inputs by their names
    files: dict[str, Path] = field(default_factory=dict)
    order: ShimOrder | None = None


@dataclass
class End:
    """What was found out about the end of a program."""

    success: Success | None = None
    failure: Failure | None = None
    #: what it left is in the job directory
    collected: bool = True
    #: reports the success
    report: CompleteJob | None = None
    #: the steps that follow have nothing to do
    over: bool = False

    def failed(self, failure: Failure) -> None:
        self.success, self.failure = None, failure

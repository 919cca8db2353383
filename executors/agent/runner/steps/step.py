"""The interface of a job step: the job that a step works on, and the results that it passes to later steps."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NoReturn, Protocol

from executors.agent.events import AgentEvents
from executors.agent.reconcile import LocalJobPhase
from executors.agent.resources import NodeResources
from executors.agent.runner.steps.stop_requests import JobPreparationCancelled, JobStopRequests
from executors.agent.runtime_state import AgentRuntimeState
from executors.jobs.job_dir import CheckpointDirectory, JobDir
from executors.process.control import ProcessIdentity
from executors.process.shim_client import ShimJobSpec
from executors.results.outcome import Failure, Success
from executors.tracking.recorder import LossRecorder
from statemachine.commands import Command
from statemachine.commands.jobs import CompleteJob
from statemachine.errors import Result
from statemachine.queries import Assignment
from statemachine.schema.jobs import Job
from statemachine.settings.templates import Template
from statemachine.types import Output


@dataclass
class LocalRestartState:
    """The restart state of one job on this node."""

    #: Number of restarts, including a pending restart.
    count: int = 0
    #: The failure that caused the last restart.
    failure: Failure | None = None
    #: Time at which the pending restart is due, or 0 if no restart is pending.
    due_s: float = 0.0
    #: Set when the agent allows the pending restart to proceed.
    permitted: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def started_restart_count(self) -> int:
        """The number of restarts, excluding a pending restart."""
        return self.count - bool(self.due_s)


class JobContext(Protocol):
    """The part of a job's runner that its steps use. `JobRunner` implements and documents it."""

    resources: NodeResources
    runtime: AgentRuntimeState
    events: AgentEvents
    assignment: Assignment
    job: Job
    checkpoint: CheckpointDirectory
    folder: JobDir
    losses: LossRecorder | None
    stop_requests: JobStopRequests
    phase: LocalJobPhase
    process: ProcessIdentity | None
    restarts: LocalRestartState
    started_at_s: float
    is_uploading: bool

    @property
    def key(self) -> tuple[str, int]: ...
    @property
    def grace_s(self) -> float: ...
    @property
    def lease_ends_s(self) -> float: ...

    def switch_to_latest_job_dir(self) -> None: ...
    def stop(self, cause: str) -> None: ...
    def kill(self) -> None: ...
    def release_to_cluster(self, reason: str) -> None: ...
    def report_starting(self) -> None: ...
    async def report_to_cluster(self, command: Command) -> Result | None: ...


class JobStartError(Exception):
    """The job process could not be started."""

    def __init__(self, error_class: str, error: str, exit_code: int = 0) -> None:
        super().__init__(error)
        self.failure = Failure(error_class, error, exit_code)


def release_unrunnable_job(
    runner: JobContext, name: str, reason: str, paths: Sequence[str] = (), *, lasting: bool = False
) -> NoReturn:
    """Release a job that cannot run on this machine, so that its work item is rescheduled.

    `name` identifies the job's template or code version. For now, this node receives no more jobs that use it. Always
    raises JobPreparationCancelled.
    """
    resources, assignment = runner.resources, runner.assignment
    template = assignment.template if name == assignment.work.spec.template else None
    if paths and not any(path.startswith(str(runner.folder.path)) for path in paths):
        lasting = True  # Wait until one of the paths exists. A path inside the job's own directory would never appear.
    runner.runtime.program_failures.record_failure(
        name, reason, resources.clock.boot_s(), template, paths, lasting=lasting
    )
    runner.release_to_cluster(reason)
    raise JobPreparationCancelled(runner.stop_requests.cancel_reason)


@dataclass
class PreparedJob:
    """The results of the steps that prepare a job process."""

    #: The job's template, with the values of its variables, and with the project's built directory for its name.
    template: Template | None = None
    #: The variables of a command line, with their values.
    command_variables: dict[str, str] = field(default_factory=dict)
    #: Paths of the verified input files, by input name.
    files: dict[str, Path] = field(default_factory=dict)
    order: ShimJobSpec | None = None


@dataclass
class JobOutcome:
    """The outcome of a job process, filled in by the steps that run after it exits."""

    success: Success | None = None
    failure: Failure | None = None
    #: Whether the job's outputs are in the local job directory.
    collected: bool = True
    #: The command that reports a successful result.
    report: CompleteJob | None = None
    #: The archive of a user's command, which the report of a failure names too.
    results: Output | None = None
    #: Whether that command has produced nothing, so that there is no archive.
    is_silent: bool = False
    #: The line of a sweep whose outcome this is, if several lines have shared the job.
    last_line: str = ""
    #: Whether to skip the remaining steps.
    skip_remaining_steps: bool = False

    def record_failure(self, failure: Failure) -> None:
        self.success, self.failure = None, failure

"""What the steps before and after a program hand on to the next ones."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from executors.agent.runner.steps.orders import Cancelled
from executors.process.shim_client import ShimOrder
from executors.results.outcome import Failure, Success
from statemachine.commands.jobs import CompleteJob
from statemachine.settings.templates import Template

if TYPE_CHECKING:
    from executors.agent.runner.job_runner import JobRunner


class NotStarted(Exception):  # noqa: N818
    """The program could not be started."""

    def __init__(self, error_class: str, error: str) -> None:
        super().__init__(error)
        self.failure = Failure(error_class, error)


def hand_back(runner: JobRunner, name: str, why: str, paths: Sequence[str] = (), *, lasting: bool = False) -> NoReturn:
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

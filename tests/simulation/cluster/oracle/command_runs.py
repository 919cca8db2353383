"""Asserts that a command starts at most once unless a user retries it."""

from __future__ import annotations

from statemachine.commands import Command
from statemachine.commands.work import RetryWork
from statemachine.schema.jobs import Job
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.world import World


class CommandOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: The first job of each command since its last manual retry. A restore does not undo a start.
        self._first_jobs: dict[str, Job] = {}
        world.cluster.observers.append(self._observe_command)

    def _observe_command(self, command: Command) -> None:
        if isinstance(command, RetryWork):
            self._first_jobs.pop(command.work, None)

    def observe_start(self, job: Job) -> None:
        if not self._world.state.work[job.work].command:
            return
        first_job = self._first_jobs.setdefault(job.work, job)
        if first_job.fence != job.fence:
            description = f"{job.job} repeated the command that {first_job.job} had started"
            self._world.findings.report(Rule.RETRIES, description)

"""Asserts that a command starts at most once unless a user retries it, and that a batch is not urgent as a whole."""

from __future__ import annotations

from statemachine.commands import Command
from statemachine.commands.work import RetryWork, RunCommand
from statemachine.schema.jobs import Job
from statemachine.schema.work import OPEN_WORK, URGENT_COMMAND_PRIORITY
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
        if isinstance(command, RunCommand):
            self._check_priority(command)

    def _check_priority(self, command: RunCommand) -> None:
        items = self._world.state.work
        others = (item for item in items.values() if item.command and item.work != command.work)
        urgent_count = sum(
            item.status in OPEN_WORK and item.spec.priority == URGENT_COMMAND_PRIORITY for item in others
        )
        priority = items[command.work].spec.priority
        may_be_lowered = command.priority == URGENT_COMMAND_PRIORITY and urgent_count > 0
        is_wrongly_lowered = priority != command.priority and not may_be_lowered
        is_wrongly_urgent = priority == URGENT_COMMAND_PRIORITY and urgent_count >= 2
        if is_wrongly_lowered or is_wrongly_urgent:
            description = f"{command.work} got the priority {priority} beside {urgent_count} urgent commands"
            self._world.findings.report(Rule.PACING, description)

    def observe_start(self, job: Job) -> None:
        if not self._world.state.work[job.work].command:
            return
        first_job = self._first_jobs.setdefault(job.work, job)
        if first_job.fence != job.fence:
            description = f"{job.job} repeated the command that {first_job.job} had started"
            self._world.findings.report(Rule.RETRIES, description)

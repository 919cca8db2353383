"""Asserts that an item that ran out of shared memory neither returns to that node nor loses an attempt."""

from __future__ import annotations

from statemachine.commands import Command
from statemachine.commands.jobs import FailJob
from statemachine.commands.work import AddWork
from statemachine.schema.jobs import Job
from statemachine.work.shared_memory import SHARED_MEMORY
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.world import World


class RetriesOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        self._exhausted_placements: set[tuple[str, int, str, int]] = set()
        world.cluster.observers.append(self._observe_command)

    def _identify_placement(self, job: Job) -> tuple[str, int, str, int]:
        """Return the item, its last manual retry, and the process of the node."""
        return job.work, self._world.state.work[job.work].grants_before, job.peer, job.incarnation

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        if isinstance(command, AddWork) and command.work in state.work and not state.work[command.work].grants:
            # A test can reuse the ID of an item that has expired.
            placements = self._exhausted_placements
            self._exhausted_placements = {placement for placement in placements if placement[0] != command.work}
        if not isinstance(command, FailJob) or command.error_class != SHARED_MEMORY:
            return
        job = state.jobs[command.job]
        # Another failure can be the cause of a gang's end, and then decides about the retry.
        if job.gang:
            return
        self._exhausted_placements.add(self._identify_placement(job))
        item = state.work[job.work]
        if item.status in ("pending", "failed") and item.attempts >= item.grants - item.grants_before:
            self._world.findings.report(Rule.RETRIES, f"{job.job} lost an attempt for lack of shared memory")

    def observe_start(self, job: Job) -> None:
        if self._identify_placement(job) in self._exhausted_placements:
            self._world.findings.report(Rule.RETRIES, f"{job.job} returned to {job.peer}, which lacks shared memory")

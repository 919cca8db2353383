"""Asserts that torn checkpoints neither displace the last complete one nor fail their item.

An item may fail after its free failures to resume, or from a substitute for an unreachable checkpoint.
"""

from __future__ import annotations

from statemachine.commands import Command
from statemachine.commands.checkpoints import SaveCheckpoint2
from statemachine.commands.jobs import FailJob, ReinstateJob
from statemachine.jobs.checkpoint_fallback import FREE_RESUME_FAILURES
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.work.checkpoints import retained_checkpoints
from statemachine.work.gang_members import list_gang_members
from tests.simulation.cluster.checkpoints import LOAD_ERROR, Checkpoints, Save
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.world import World


class CheckpointOracle:
    def __init__(self, world: World, checkpoints: Checkpoints) -> None:
        self._world = world
        self._checkpoints = checkpoints
        #: The last complete save of each open item.
        self._complete_saves: dict[str, Save] = {}
        world.cluster.observers.append(self._observe_command)

    def observe_restore(self) -> None:
        self._complete_saves.clear()

    def check_step(self) -> None:
        state = self._world.state
        for name, save in list(self._complete_saves.items()):
            work = state.work.get(name)
            if work is None or work.status not in OPEN_WORK:
                del self._complete_saves[name]
            elif save not in (self._checkpoints.saves[row.digest] for row in retained_checkpoints(state, work)):
                self._world.findings.report(Rule.CHECKPOINTS, f"the last complete checkpoint of {name} was deleted")

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case SaveCheckpoint2(job=name, digest=digest) if digest in state.artifacts:
                if not (save := self._checkpoints.saves[digest]).is_torn:
                    self._complete_saves[state.jobs[name].work] = save
            case SaveCheckpoint2(job=name) if state.jobs[name].replaced:
                pass  # The item has continued without this job.
            case SaveCheckpoint2(job=name) if state.work[state.jobs[name].work].status is WorkStatus.CANCELLED:
                self._world.findings.report(Rule.CHECKPOINTS, f"the save of the cancelled job {name} was not kept")
            case ReinstateJob(job=name):
                self._follow_reinstated_job(name)
            case FailJob(job=name):
                work = state.work[state.jobs[name].work]
                if work.status is WorkStatus.FAILED and self._has_failed_for_torn_checkpoints(work):
                    self._world.findings.report(Rule.CHECKPOINTS, f"torn checkpoints used every attempt of {work.work}")

    def _follow_reinstated_job(self, name: str) -> None:
        """The saves of a job that continues supersede those of its replacement."""
        state = self._world.state
        work = state.work[state.jobs[name].work]
        saves = (self._checkpoints.saves[row.digest] for row in retained_checkpoints(state, work) if row.job == name)
        if complete_save := next((save for save in saves if not save.is_torn), None):
            self._complete_saves[work.work] = complete_save

    def _has_failed_for_torn_checkpoints(self, work: Work) -> bool:
        """Return whether an item's last attempts all failed to load the checkpoint that the cluster chose."""
        jobs = self._world.state.jobs
        if not work.spec.max_attempts <= work.grants - work.grants_before <= FREE_RESUME_FAILURES:
            return False
        numbers = range(work.grants, work.grants - work.spec.max_attempts, -1)
        attempts = (list_gang_members(jobs, jobs[f"{work.work}.{number}"]) for number in numbers)
        return all(
            any(job.error == LOAD_ERROR and job.fence not in self._checkpoints.substitutes for job in members)
            for members in attempts
        )

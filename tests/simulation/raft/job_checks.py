"""Replays the committed log to check the invariants of state transitions and job execution."""

from __future__ import annotations

from typing import Protocol

from statemachine.commands import Command, IdempotentCommand
from statemachine.commands.jobs import CompleteJob
from statemachine.entries import decode_entry
from statemachine.errors import Rejected, Result
from statemachine.machine import StateMachine
from statemachine.origins import is_controller_item
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import LIVE_WORK, WorkStatus
from statemachine.work.gang_members import list_gang_members, member_job_id
from tests.simulation.raft.world import World


class Running(Protocol):
    """A process that a simulated executor started."""

    node: str
    work: str
    job: str
    #: The job of rank 0, which is `job` unless the process is another member of a gang.
    first_job: str
    fence: int

    def has_valid_lease(self) -> bool:
        """Return whether the process runs under a lease that its executor currently considers valid."""
        ...


class JobChecks:
    """Applies each committed entry when the first replica does, and fails the run if an invariant is violated."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.machine = StateMachine()
        #: work item -> job that was counted
        self.completed: dict[str, str] = {}
        #: config -> games of all accepted selfplay reports
        self.games: dict[str, int] = {}
        self.fences: dict[int, str] = {}
        self.started = 0
        self.members_started = 0
        self.lost = 0
        #: The items of the pipeline whose jobs may overlap, because one of them was replaced.
        self._replaced_items: set[str] = set()
        self._running: list[Running] = []

    # The log

    def apply(self, index: int, term: int, entry: bytes) -> bytes:
        """Apply an entry and return the resulting chain hash."""
        machine = self.machine
        commands = decode_entry(entry).commands
        results = machine.apply(index, term, entry)
        for command, result in zip(commands, results, strict=True):
            self._record_completion(command, result, index)
        if machine.internal_errors:
            self._world.fail(f"entry {index}: a transition failed unforeseen: {results}")
        if commands:
            self._check_job_invariants(index)
        return machine.chain

    def _record_completion(self, command: Command, result: Result, index: int) -> None:
        inner = command.command if isinstance(command, IdempotentCommand) else command
        if not isinstance(inner, CompleteJob) or isinstance(result, Rejected):
            return
        said = result.value
        if not said.get("published") or said.get("repeat"):
            return
        work = self.machine.state.jobs[inner.job].work
        if work in self.completed:
            self._world.fail(f"entry {index}: {work} was completed by {self.completed[work]} and again by {inner.job}")
        self.completed[work] = inner.job
        row = self.machine.state.work[work]
        if row.spec.work_type == "selfplay":
            self.games[row.spec.config] = self.games.get(row.spec.config, 0) + inner.counts.get("games", 0)

    def _check_job_invariants(self, index: int) -> None:
        """Check that each item has at most one current attempt, fences are unique, and games match the reports."""
        state = self.machine.state
        held: dict[str, str] = {}
        for peer in state.peers:
            for name in state.index.live_jobs_of(peer):
                job = state.jobs[name]
                if self.fences.setdefault(job.fence, name) != name:
                    self._world.fail(f"entry {index}: fence {job.fence} is that of {self.fences[job.fence]} and {name}")
                first_job = job.gang.first_job if job.gang else name
                if job.gang and (problem := self._gang_problem(job)):
                    self._world.fail(f"entry {index}: the gang {first_job} {problem}")
                if job.replaced:
                    if is_controller_item(state.work[job.work]):
                        self._replaced_items.add(job.work)
                    elif job.desired is Desired.RUN:
                        self._world.fail(f"entry {index}: {name} belongs to a user, and may run beside another job")
                    continue
                if held.setdefault(job.work, first_job) != first_job:
                    self._world.fail(f"entry {index}: {job.work} has two live jobs, {held[job.work]} and {name}")
                work = state.work[job.work]
                if work.status in LIVE_WORK and work.job != first_job:
                    self._world.fail(f"entry {index}: {job.work} is under {work.job}, but {name} lives")
        for config, totals in state.totals.items():
            if totals.games != self.games.get(config, 0):
                self._world.fail(
                    f"entry {index}: {config} counts {totals.games} games, its reports {self.games.get(config, 0)}"
                )

    def _gang_problem(self, job: Job) -> str:
        """Describe how a live member's gang is incomplete or runs on after a failure, or return an empty string."""
        state = self.machine.state
        first_job = job.gang.first_job if job.gang else job.job
        rows = [state.jobs.get(member_job_id(first_job, rank)) for rank in range(job.needs.nodes)]
        if len({member.peer for member in rows if member is not None}) != job.needs.nodes:
            return "lacks a member"
        has_failed = any(member.actual in (Actual.FAILED, Actual.STOPPED, Actual.LOST) for member in rows if member)
        if job.desired is Desired.RUN and (has_failed or state.peers[job.peer].status is not PeerStatus.ALIVE):
            return "continues without one of its members"
        return ""

    def finish(self) -> str | None:
        """Describe an inconsistency in the final state, or return None."""
        done = {n for n, w in self.machine.state.work.items() if w.status is WorkStatus.COMPLETED}
        if done != self.completed.keys():
            return f"completed in the table but not by a report, or the other way round: {done ^ self.completed.keys()}"
        return None

    # The machines

    def start(self, process: Running) -> None:
        """Record a process start, and check that no other machine holds a valid lease for the same item."""
        self._running = [r for r in self._running if r.has_valid_lease()]
        for other in self._running:
            is_other_attempt = other.work == process.work and other.first_job != process.first_job
            if is_other_attempt and process.work not in self._replaced_items:
                self._world.fail(
                    f"{process.node} started {process.job} (fence {process.fence}) while {other.node} ran "
                    f"{other.job} (fence {other.fence}) on a lease"
                )
        job = self.machine.state.jobs[process.job]
        if job.gang:
            self.members_started += 1
            if not all(member.gang and member.gang.ready for member in list_gang_members(self.machine.state.jobs, job)):
                self._world.fail(f"{process.node} started {process.job} before all members were ready")
        self.started += 1
        self._running.append(process)

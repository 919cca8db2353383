"""Asserts that replacing a job is safe: one result counts, few jobs overlap, and nothing is blamed or lost."""

from __future__ import annotations

from collections.abc import Iterable

from statemachine.commands import Command
from statemachine.commands.gangs import PlaceGang
from statemachine.commands.jobs import (
    CompleteJob,
    FailJob,
    ReinstateJob,
    ReleaseJob,
    ReplaceJob,
    ReplaceLateJob,
    RevokeJob,
    StopJob,
)
from statemachine.commands.work import PlaceWork
from statemachine.origins import was_created_by_request
from statemachine.schema.figures import Totals
from statemachine.schema.jobs import Desired, Job
from statemachine.schema.peers import Peer
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import Process
from tests.simulation.cluster.programs import is_from_user
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World
from tests.support.node_failures import count_recorded_failures

#: The longest time for which a replaced program may run on a reachable machine, unless it is reinstated.
MAX_OVERLAP_MS = 3 * MINUTE_MS


def is_item_of_user(item: Work) -> bool:
    """The matches of a user's test have no mark, so only their stored origin identifies them."""
    return is_from_user(item) or was_created_by_request(item) or item.spec.work_type in ("report", "command")


def is_replacement_permitted(world: World, item: Work) -> bool:
    """The simulated programs belong to a project, so their config must set `replace_jobs`."""
    config = world.state.config(item.spec.config)
    is_enabled = config is not None and bool(config.replace_jobs)
    return is_enabled and not is_item_of_user(item) and item.spec.work_type != "selfplay"


def may_job_of_user_continue(world: World, item: Work) -> bool:
    """Return whether a user's item may get a second job, after the lease, while its first program still runs."""
    config = world.state.config(item.spec.config)
    is_exclusive = item.spec.unique or item.spec.work_type in ("training", "initial")
    is_forbidden = config is not None and config.replace_jobs is False
    return (is_item_of_user(item) or item.is_of_sweep) and not is_exclusive and not is_forbidden


def may_jobs_overlap(world: World, item: Work) -> bool:
    if item.spec.work_type != "selfplay":
        return is_replacement_permitted(world, item)
    config = world.state.config(item.spec.config)
    return config is not None and config.replace_jobs is not False and not is_item_of_user(item)


class ReplacementOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: The job whose result has counted, by the ID, creation time and last manual retry of its item.
        self._counted_jobs: dict[tuple[str, int, int], str] = {}
        #: The totals before the current command.
        self._totals: dict[str, Totals] = {}
        #: The item and node of each job that is replaced, or about to be, before the current command.
        self._earlier_rows: dict[str, tuple[Work, Peer]] = {}
        #: The replaced jobs that had not been asked to stop before the current command.
        self._wanted_jobs: set[str] = set()
        self._overlapping_since_ms: dict[str, int] = {}
        #: The replacements that each late job has had.
        self._rivals: dict[str, list[str]] = {}
        #: The number of lost races of each node before the current command.
        self._lost_races: dict[str, int] = {}
        world.cluster.observers.append(self._observe_command)
        world.cluster.decision_observers.append(self._observe_decision)

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.REPLACEMENTS, description)

    def observe_restore(self) -> None:
        self._counted_jobs.clear()
        self._earlier_rows.clear()
        self._rivals.clear()
        self._lost_races = self._count_lost_races()

    def _observe_decision(self, controller: str, commands: list[Command]) -> None:
        if controller != "replacement":
            return
        state = self._world.state
        self._earlier_rows.clear()
        self._remember_rows([*state.index.replaced_jobs, *(command.job for command in commands)])
        for command in commands:
            if isinstance(command, StopJob):
                self._check_stopped_job(state.jobs[command.job])

    def _remember_rows(self, job_ids: Iterable[str]) -> None:
        state = self._world.state
        for job in map(state.jobs.__getitem__, job_ids):
            self._earlier_rows[job.job] = state.work[job.work], state.peers[job.peer]

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case ReplaceJob() | ReplaceLateJob() | RevokeJob() | ReinstateJob():
                self._check_blame(state.jobs[command.job])
            case FailJob() | ReleaseJob() if state.jobs[command.job].replaced:
                self._check_blame(state.jobs[command.job])
            case CompleteJob():
                self._check_result(command)
                self._check_lost_races(state.jobs[command.job])
            case PlaceWork() | PlaceGang():
                self._check_placement(state.work[command.work])
        self._totals = dict(state.totals)
        self._remember_rows(state.index.replaced_jobs)
        self._wanted_jobs = {name for name in state.index.replaced_jobs if state.jobs[name].desired is Desired.RUN}

    def _check_blame(self, job: Job) -> None:
        state = self._world.state
        earlier_item, earlier_node = self._earlier_rows[job.job]
        item = state.work[job.work]
        if job.gang and not job.replaced:
            return  # The revocation has ended a gang, whose other member may have failed.
        if _count_failures(item) > _count_failures(earlier_item):
            self._report(f"the replacement of {job.job} counts as a failure of its item")
        if count_recorded_failures(state.peers[job.peer]) > count_recorded_failures(earlier_node):
            self._report(f"the replaced job {job.job} counts towards a quarantine of {job.peer}")

    def _check_result(self, result: CompleteJob) -> None:
        state = self._world.state
        job = state.jobs[result.job]
        item = state.work[job.work]
        is_added = _count_results(state.totals.get(job.config)) != _count_results(self._totals.get(job.config))
        if is_added or any(output.digest in state.artifacts for output in result.outputs):
            first_job = self._counted_jobs.setdefault((item.work, item.created_at_ms, item.grants_before), job.job)
            if first_job != job.job:
                self._report(f"the results of both {first_job} and {job.job} count")
        elif not result.stopped and self._could_serve_item(job):
            self._report(f"the result of {job.job} was discarded, although its item has no other result")

    def _count_lost_races(self) -> dict[str, int]:
        state = self._world.state
        nodes = map(state.peers.__getitem__, sorted(state.index.with_lost_races))
        return {node.peer: sum(races.count for races in node.lost_races.values()) for node in nodes}

    def _check_lost_races(self, job: Job) -> None:
        earlier_counts, self._lost_races = self._lost_races, self._count_lost_races()
        item = self._world.state.work[job.work]
        for node, count in self._lost_races.items():
            if count > earlier_counts.get(node, 0) and (node == job.peer or item.job != job.job or item.grants < 2):
                self._report(f"{node} is blamed, although {job.job} has not overtaken a job of that node")

    def _could_serve_item(self, job: Job) -> bool:
        """Return whether a job's item is open, has not been retried since, and has not preferred another job."""
        item = self._world.state.work[job.work]
        job_ids = (f"{item.work}.{number}" for number in range(item.grants_before + 1, item.grants + 1))
        return job.job in self._wanted_jobs and item.status in OPEN_WORK and job.job in job_ids

    def _check_placement(self, item: Work) -> None:
        state = self._world.state
        for job in map(state.jobs.__getitem__, sorted(state.index.replaced_jobs)):
            if job.work == item.work and state.peers[job.peer].status == "alive" and self._could_serve_item(job):
                rivals = self._rivals.setdefault(job.job, [])
                is_undecided = all(_is_interrupted(state.jobs[name]) for name in rivals)
                rivals.append(item.job)
                if not (job.late and is_undecided and state.jobs[item.job].peer != job.peer):
                    self._report(f"{item.job} was placed, although {job.job} runs on a reliable node")
            is_other_training = job.work != item.work and job.work_type == item.spec.work_type == "training"
            if is_other_training and job.config == item.spec.config and self._could_serve_item(job):
                self._report(f"{item.job} was placed, although the training job {job.job} can return")

    def _find_process(self, job: Job) -> Process | None:
        machine = self._world.machines.get(job.peer)
        return machine.processes.get(job.job) if machine else None

    def _check_stopped_job(self, job: Job) -> None:
        """Compare a program's real progress, which is known unless it has resumed, with that of its replacement."""
        state = self._world.state
        if not self._could_serve_item(job) or not (process := self._find_process(job)):
            return
        replacement = state.jobs.get(state.work[job.work].job)
        if replacement is None or replacement.actual != "running":
            self._report(f"{job.job} is stopped, although no replacement runs")
        elif not job.resumed and self._find_process(replacement):
            saved_ms = replacement.resumed.run_ms if replacement.resumed else 0
            replacement_ms = saved_ms + state.now_ms - replacement.started_at_ms
            if process.total_ms - process.remaining_ms > replacement_ms:
                self._report(f"{job.job} is stopped, although it is further along than {replacement.job}")

    def observe_start(self, job: Job) -> None:
        state = self._world.state
        item = state.work[job.work]
        if may_jobs_overlap(self._world, item):
            return
        processes = (pair for machine in self._world.machines.values() for pair in machine.processes.items())
        job_ids = (name for name, process in processes if process.remaining_ms)
        for other in filter(None, map(state.jobs.get, job_ids)):
            # A user can retry a lost command, or disable `replace_jobs` while a job runs.
            is_excused = other.outlasts_lease and (item.grants_before if item.command else not is_item_of_user(item))
            if other.outlasts_lease and is_item_of_user(item) and not item.command:
                has_lease_expired = (other.actual == "lost" and not other.full_lease_ms) or other.returned_at_ms
                is_excused = has_lease_expired and not item.spec.unique and item.spec.work_type != "training"
            if other.work == job.work and _get_first_job_id(other) != _get_first_job_id(job) and not is_excused:
                self._report(f"{job.job} started while {other.job} was running on {other.peer}")

    def check_step(self) -> None:
        world = self._world
        jobs = map(world.state.jobs.__getitem__, sorted(world.state.index.replaced_jobs))
        jobs = (job for job in jobs if not (job.late and self._could_serve_item(job)))
        job_ids = [job.job for job in jobs if self._find_process(job) and world.machines[job.peer].is_reachable]
        self._overlapping_since_ms = {name: self._overlapping_since_ms.get(name, world.now_ms) for name in job_ids}
        for name, since_ms in self._overlapping_since_ms.items():
            if world.now_ms - since_ms > MAX_OVERLAP_MS:
                self._report(f"the node of the replaced job {name} has returned, but no job was stopped")


def _get_first_job_id(job: Job) -> str:
    return job.gang.first_job if job.gang else job.job


def _count_failures(item: Work) -> int:
    ended_attempts = item.attempts - (item.status is WorkStatus.RUNNING)
    return ended_attempts + len(item.failed_on) + (item.status is WorkStatus.FAILED)


def _count_results(totals: Totals | None) -> int:
    return totals.games + totals.training_jobs + totals.evaluation_games if totals else 0


def _is_interrupted(job: Job) -> bool:
    return (
        bool(job.replaced) or job.actual in ("lost", "stopped") or job.error_class in ("lost", "preempted", "stopped")
    )

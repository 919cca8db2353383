"""Asserts that the training window respects the true memory of the trainer."""

from __future__ import annotations

from collections import Counter, defaultdict

from statemachine.commands import Command
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.work import AddWork, CancelWork
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.programs import MEMORY_ERROR, Programs, is_from_user
from tests.simulation.cluster.world import World

#: The number of jobs that may omit positions before the window fits, and the excess that it may keep.
MAX_OMISSIONS, MAX_WINDOW_RATIO = 2, 1.1
#: The number of consecutive training items that may run out of memory with the same code before the window shrinks.
MAX_OVERSIZED_ITEMS = 3
SHRUNK_WINDOW_RATIO = 0.75


class SizeOracle:
    def __init__(self, world: World, programs: Programs) -> None:
        self._world = world
        self._programs = programs
        self._omission_counts: Counter[str] = Counter()
        #: The window of each item that has run out of memory since the last success, by config and code version.
        self._oversized_items: dict[tuple[str, str], dict[str, int]] = defaultdict(dict)
        world.cluster.observers.append(self._observe_command)

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.SIZES, description)

    def observe_restore(self) -> None:
        self._omission_counts.clear()
        self._oversized_items.clear()

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case CompleteJob(job=name) if state.jobs[name].work_type == "training":
                self._observe_success(state.jobs[name])
            case FailJob(job=name, error=error) if error == MEMORY_ERROR and state.jobs[name].work_type == "training":
                self._check_memory_failure(state.jobs[name])
            case CancelWork(work=name):
                for items in self._oversized_items.values():
                    items.pop(name, None)  # The item might still have succeeded on another node.
            case AddWork(work=name, work_type="training") if not is_from_user(state.work[name]):
                self._check_window(state.work[name])

    def _observe_success(self, job: Job) -> None:
        item = self._world.state.work[job.work]
        if is_from_user(item) or item.status != "completed":
            return
        self._oversized_items.pop((job.config, job.version or ""), None)
        if "omitted_positions" in job.metrics:
            self._world.record_event("omitted positions", job.job)
            self._omission_counts[job.config] += 1

    def _check_memory_failure(self, job: Job) -> None:
        self._world.record_event("window too large", job.job)
        items = self._oversized_items[job.config, job.version or ""]
        item = self._world.state.work[job.work]
        games = self._programs.count_window_games(item)
        if items and games < SHRUNK_WINDOW_RATIO * max(items.values()):
            items.clear()
        items[job.work] = games
        if len(items) > MAX_OVERSIZED_ITEMS:
            self._report(f"the window did not return to a size that works: {items} ran out of memory")

    def _check_window(self, item: Work) -> None:
        key = item.spec.config
        if self._omission_counts[key] < MAX_OMISSIONS:
            return
        # A window consists of whole files, so its oldest file can exceed the size.
        games = sum(file.counts["games"] for file in self._programs.list_played_files(item)[1:])
        memory_games = self._programs.get_trainer(key).memory_games
        if games > MAX_WINDOW_RATIO * memory_games:
            self._report(f"{item.work} gets more than {games} games, although its trainer holds {memory_games}")

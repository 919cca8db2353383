"""The step loop of the simulations without faults. A subclass supplies the machines and the durations of jobs."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable

from ringrift_cluster.config.settings_profiles import Profile
from statemachine.cluster import control
from statemachine.schema.jobs import Job
from tests.simulation.scheduling.healthy_fleet import HealthyFleet
from tests.support.extensions import ALL_POLICIES
from tests.support.fleet import list_due_controllers

GIB = 1 << 30
#: A change wakes every controller of a real leader. To save CPU time, those with longer intervals wait for their turn.
PROMPT_CONTROLLERS = [name for name, (_, interval_s) in ALL_POLICIES.items() if interval_s <= 5]


class SteppedFleet(HealthyFleet, ABC):
    def __init__(self, seed: int, step_s: int, profile: Profile | None) -> None:
        super().__init__(seed, profile)
        self.step_s = step_s
        self.elapsed_s = 0
        self._previous_step_at_s = -1
        self._started_jobs: set[str] = set()
        #: The last log entry that needs no response from the controllers.
        self._quiet_index = 0
        self._read_indexes: dict[str, int] = {}

    @abstractmethod
    def _start_job(self, job: Job) -> None: ...

    @abstractmethod
    def _advance_jobs(self, jobs: list[Job], step_s: int) -> None:
        """Account for a step that has passed, and report the jobs that have ended in it."""

    def _choose_step_s(self, jobs: list[Job]) -> int:
        return self.step_s

    def run(self, seconds: float) -> None:
        end_s = self.elapsed_s + seconds
        while self.elapsed_s < end_s:
            self.step()

    def run_until(self, is_done: Callable[[], object], max_s: float = 7_200) -> None:
        end_s = self.elapsed_s + max_s
        while not is_done():
            assert self.elapsed_s < end_s, f"the condition is still false after {max_s} s"
            self.step()

    def step(self) -> None:
        self.run_controllers()
        jobs = self.list_live_jobs()
        for job in jobs:
            if job.job not in self._started_jobs:
                self._start_job(job)
        self._started_jobs = {job.job for job in jobs}
        step_s = self._choose_step_s(jobs)
        self.elapsed_s += step_s
        tick_count, remainder_ms = divmod(step_s * 1_000, control.MAX_STEP_MS)
        for _ in range(tick_count):
            self.apply(step_ms=control.MAX_STEP_MS)
        self.send_heartbeats(step_ms=remainder_ms)
        self._quiet_index = self.machine.index
        self._advance_jobs(jobs, step_s)

    def run_controllers(self) -> None:
        """Run the controllers that are due or that a change wakes, until they have no more commands."""
        names = set(list_due_controllers(self._previous_step_at_s * 1_000, self.elapsed_s * 1_000))
        self._previous_step_at_s = self.elapsed_s
        if self.machine.index > self._quiet_index:
            names.update(PROMPT_CONTROLLERS)
        while self.run_policies(0, filter(self._has_new_inputs, filter(names.__contains__, ALL_POLICIES))):
            names = set(PROMPT_CONTROLLERS)

    def _has_new_inputs(self, controller: str) -> bool:
        """Record that a controller reads the current state, and return whether that state is new to the controller."""
        is_new = self._read_indexes.get(controller) != self.machine.index
        self._read_indexes[controller] = self.machine.index
        return is_new

"""Runs the real controllers with the default timeouts, and jumps from the end of one job to the end of the next."""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from ringrift_cluster.scheduler.critical_path import is_urgent_work_about_to_be_queued
from statemachine.commands.artifacts import AddHolder
from statemachine.commands.jobs import CompleteJob, ReportJob
from statemachine.models.training_line import find_head
from statemachine.schema.jobs import Desired, Job
from statemachine.settings import Limits
from statemachine.types import Gpu, PeerFacts
from tests.simulation.generations.workloads import KEY, Workload
from tests.simulation.scheduling.healthy_fleet import FIRST_MODEL_ELO
from tests.simulation.scheduling.step_loop import GIB
from tests.simulation.scheduling.throughput import H100, ThroughputSimulation
from tests.support.copy_plans import CREATE_CLUSTER
from tests.support.state_machine import change_setting

FAST, OTHER_FAST, SLOW = H100, "NVIDIA GH200 480GB", "NVIDIA GeForce RTX 3060"
SPEEDS = {FAST: 1.0, OTHER_FAST: 1.0, SLOW: 0.1}
#: Each step sends one heartbeat, so a longer step would make the nodes suspect.
MAX_STEP_S = 40
#: A run that produces no model for this long has stalled.
MAX_GENERATION_S = 6 * 3_600
#: The built-in trainer only measures the files that do not fit into its memory, at this part of the cost of loading.
OMITTED_GAME_COST = 0.04
LATE_GAIN_ELO = 0.2


class Truth(NamedTuple):
    """The hidden properties of a model."""

    training_jobs: int
    #: The strength that its descendants inherit, without the model's own scatter.
    learned_elo: float


def compute_diminishing_gain(training_jobs: int) -> float:
    return LATE_GAIN_ELO + 100 * 0.85**training_jobs


class GenerationsSimulation(ThroughputSimulation):
    """The caller must let the cluster clock advance by `MAX_STEP_S` in one entry."""

    def __init__(self, workload: Workload, seed: int, scatter_elo: float) -> None:
        super().__init__(workload.costs, seed=seed, templates=workload.templates)
        self.max_training_games = workload.max_training_games
        self.draw_elo_gain = compute_diminishing_gain
        self.truths: dict[str, Truth] = {}
        #: The number of generations after which each kind of alert was active.
        self.alert_counts: Counter[str] = Counter()
        #: The machines' time, weighted by their speeds: all of it, and the part that training and matches occupy.
        self.capacity_s = 0.0
        self.other_work_s = 0.0
        self._scatter_elo = scatter_elo
        self._scatter = random.Random(f"scatter-{seed}")
        self._game_bytes = workload.game_bytes
        # Only a new cluster limits its stored games to the trainer's memory.
        self.apply(CREATE_CLUSTER)
        # Jobs that shared a GPU would not slow each other down here, so the fleet could exceed its capacity.
        self.apply(change_setting("limits", Limits(jobs_per_gpu=1)))
        self.set_config(KEY, workload.config)

    @property
    def generations(self) -> int:
        return self.state.totals[KEY].generations if KEY in self.state.totals else 0

    @property
    def head(self) -> Truth:
        head = find_head(self.state, KEY)
        assert head is not None
        return self.truths[head.model]

    def add_machine(self, gpu: str) -> None:
        name = f"node-{len(self._speeds)}"
        self._speeds[name] = SPEEDS[gpu]
        gpus, level = (Gpu(f"GPU-{name}", gpu, 12 * GIB),), self.state.cluster.feature_level
        self.join(name, PeerFacts(cpu_slots=8, ram_bytes=64 * GIB, gpus=gpus, feature_level=level))

    def run_generations(self, count: int, until: Callable[[], object] = lambda: False) -> None:
        for generation in range(self.generations, self.generations + count):
            self.run_until(lambda previous=generation: self.generations > previous, MAX_GENERATION_S)
            self.alert_counts.update(alert.kind for alert in find_state_alerts(self.state))
            if until():
                return

    def _start_job(self, job: Job) -> None:
        files = (self.state.artifacts[digest] for digest in self.state.work[job.work].reads)
        downloads = [AddHolder(file.digest, job.peer) for file in files if job.peer not in file.holders]
        self.apply(*downloads, ReportJob(job.job, job.fence, "running"), step_ms=0)
        omitted_games = max(sum(self._count_games_by_file(job).values()) - self.max_training_games, 0)
        work_s = self._compute_work_s(job) - (1 - OMITTED_GAME_COST) * omitted_games * self.costs.read_game_s
        work_s *= self._noise.uniform(0.9, 1.1) / self._speeds[job.peer]
        self._remaining_s[job.job] = [0, math.ceil(self.costs.start_s + work_s)]

    def _choose_step_s(self, jobs: list[Job]) -> int:
        is_hurried = any(job.desired is Desired.STOP for job in jobs) or is_urgent_work_about_to_be_queued(self.state)
        return int(min([2 if is_hurried else MAX_STEP_S, *(self._remaining_s[job.job][1] for job in jobs)]))

    def _advance_jobs(self, jobs: list[Job], step_s: int) -> None:
        occupied_nodes = {job.peer for job in jobs if job.work_type != "selfplay"}
        self.capacity_s += step_s * sum(self._speeds[name] for name in self.names)
        self.other_work_s += step_s * sum(self._speeds[name] for name in occupied_nodes)
        super()._advance_jobs(jobs, step_s)

    def _record_training(self, job: Job) -> None:
        if job.config == KEY:  # The samples of a growth attempt are not the config's throughput.
            super()._record_training(job)

    def _games(self, job: Job) -> CompleteJob:
        result = super()._games(job)
        file = replace(result.outputs[0], size_bytes=result.counts["games"] * self._game_bytes)
        return replace(result, outputs=(file,))

    def _model(self, job: Job) -> CompleteJob:
        result = super()._model(job)
        truth = Truth(0, FIRST_MODEL_ELO)
        if parent := self.truths.get(self.state.work[job.work].spec.model):
            truth = Truth(parent.training_jobs + 1, parent.learned_elo + self.draw_elo_gain(parent.training_jobs))
        digest = result.outputs[0].digest
        self.truths[digest] = truth
        self._elo_by_model[digest] = truth.learned_elo + self._scatter.gauss(0, self._scatter_elo)
        return result

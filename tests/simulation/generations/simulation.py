"""Runs the real controllers with the default timeouts, and jumps from the end of one job to the end of the next."""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Callable, Iterable
from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.controllers.manager import POLICIES
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from ringrift_cluster.scheduler.critical_path import is_urgent_work_about_to_be_queued
from statemachine.commands.artifacts import AddHolder
from statemachine.commands.jobs import CompleteJob, FailJob, ReportJob
from statemachine.jobs.results import AUDITED
from statemachine.models.training_line import find_head
from statemachine.schema.jobs import Desired, Job
from statemachine.settings import Limits
from statemachine.types import Gpu, PeerFacts
from tests.bench.goodput.simulation import KEY, MATCH_CONTROLLERS, OMITTED_GAME_COST
from tests.bench.goodput.workloads import Workload
from tests.simulation.scheduling.simulation import FIRST_MODEL_ELO, GIB
from tests.simulation.scheduling.throughput import H100, ThroughputSimulation
from tests.support.copy_plans import CREATE_CLUSTER
from tests.support.state_machine import change_setting

FAST, OTHER_FAST, SLOW = H100, "NVIDIA GH200 480GB", "NVIDIA GeForce RTX 3060"
SPEEDS = {FAST: 1.0, OTHER_FAST: 1.0, SLOW: 0.1}
#: Each step sends one heartbeat, so a longer step would make the nodes suspect.
MAX_STEP_S = 40
#: A run that produces no model for this long has stalled.
MAX_GENERATION_S = 6 * 3_600
QUEUE_CONTROLLERS = ("replacement", "training", "population", "yielding", "placement")
#: To save CPU time, the other controllers run after the jobs that concern them, and at this interval.
OTHER_CONTROLLERS_INTERVAL_S = 900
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
        self._ends_s: dict[str, int] = {}
        self._ended_work_types: set[str] = set()
        self._other_controllers_due_s = 0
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

    def step(self) -> None:
        self._run_controllers()
        jobs = self.list_live_jobs()
        self._ends_s = {job.job: self._ends_s.get(job.job) or self._start_job(job) for job in jobs}
        step_s = min([MAX_STEP_S, *(end_s - self.elapsed_s for end_s in self._ends_s.values())])
        if any(job.desired is Desired.STOP for job in jobs) or is_urgent_work_about_to_be_queued(self.state):
            step_s = min(step_s, 2)
        self.elapsed_s += step_s
        self.send_heartbeats(step_ms=step_s * 1_000)
        occupied_nodes = {job.peer for job in jobs if job.work_type != "selfplay"}
        self.capacity_s += step_s * sum(self._speeds[name] for name in self.names)
        self.other_work_s += step_s * sum(self._speeds[name] for name in occupied_nodes)
        for job in jobs:
            if job.desired is Desired.STOP or self._ends_s[job.job] <= self.elapsed_s:
                self._end_job(job)

    def _run_controllers(self) -> None:
        is_due = self.elapsed_s >= self._other_controllers_due_s or "training" in self._ended_work_types
        if is_due:
            self._other_controllers_due_s = self.elapsed_s + OTHER_CONTROLLERS_INTERVAL_S
            self._run_named_controllers(name for name in POLICIES if name not in QUEUE_CONTROLLERS + MATCH_CONTROLLERS)
        if is_due or self._ended_work_types - {"selfplay"}:
            while self._run_named_controllers(name for name in MATCH_CONTROLLERS if name != "rating"):
                pass
            self._run_named_controllers(["rating"])
        is_node_idle = not all(map(self.state.index.live_jobs_of, self.names))
        if is_due or is_node_idle or self._ended_work_types:
            self._run_named_controllers(QUEUE_CONTROLLERS)
        self._ended_work_types.clear()

    def _run_named_controllers(self, names: Iterable[str]) -> int:
        self.policies = [POLICIES[name][0] for name in names]
        return self.run_policies(step_ms=0)

    def _start_job(self, job: Job) -> int:
        """Return the time at which the job ends."""
        files = (self.state.artifacts[digest] for digest in self.state.work[job.work].reads)
        downloads = [AddHolder(file.digest, job.peer) for file in files if job.peer not in file.holders]
        self.apply(*downloads, ReportJob(job.job, job.fence, "running"), step_ms=0)
        work_s = self._compute_work_s(replace(job, work_type="evaluation") if job.work_type == "audit" else job)
        omitted_games = max(sum(self._count_games_by_file(job).values()) - self.max_training_games, 0)
        work_s -= (1 - OMITTED_GAME_COST) * omitted_games * self.costs.read_game_s
        work_s *= self._noise.uniform(0.9, 1.1) / self._speeds[job.peer]
        return self.elapsed_s + math.ceil(self.costs.start_s + work_s)

    def _end_job(self, job: Job) -> None:
        self._ended_work_types.add(job.work_type)
        if job.desired is Desired.STOP:
            self.apply(FailJob(job.job, job.fence, "stopped", "the job kept nothing"), step_ms=0)
        elif job.work_type == "audit":
            audited_match = self.state.matches[self.state.work[job.work].spec.params[AUDITED]]
            self.apply(replace(self._match(job), match=audited_match.result), step_ms=0)
        else:
            if job.config == KEY:  # The samples of a growth attempt are not the config's throughput.
                self._record_training(job)
            self.apply(self.result(job), step_ms=0)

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

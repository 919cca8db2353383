"""Simulates the throughput of training loops in virtual time. The real controllers make all decisions."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from msgspec.structs import replace

from ringrift_cluster.config.settings_profiles import builtin_job_templates
from ringrift_cluster.diagnostics.bottlenecks import BottleneckFinder
from ringrift_cluster.protocol.overview import Bottleneck
from statemachine.accounting.speeds import get_params_with_job_game_count
from statemachine.commands.artifacts import AddHolder
from statemachine.commands.jobs import CompleteJob, FailJob, ReportJob
from statemachine.schema.jobs import Desired, Job
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template
from statemachine.types import Gpu, PeerFacts
from tests.simulation.scheduling.healthy_fleet import FIRST_MODEL_ELO
from tests.simulation.scheduling.step_costs import GpuStepCosts
from tests.simulation.scheduling.step_loop import GIB, SteppedFleet
from tests.support.state_machine import change_setting

H100 = "NVIDIA H100 80GB HBM3"
#: The Elo gains of the generations of a config that is past its first hour.
ELO_GAINS = (0, 10, 20, 30)
#: The built-in trainer does not report a shorter time for loading its window.
MIN_REPORTED_LOAD_S = 5


@dataclass(frozen=True)
class ProgramCosts:
    """The seconds that the programs of a config need on a machine of speed 1."""

    start_s: float
    selfplay_game_s: float
    match_game_s: float
    #: A training job takes time for each optimizer step, for each game that it reads, and once to save its model.
    step_s: float = 0
    read_game_s: float = 0
    save_s: float = 0
    positions_per_game: int = 60
    #: Replaces `step_s` for a job with GPUs.
    gpu_step: GpuStepCosts | None = None
    #: If not 0, `selfplay_game_s` applies to this search depth, and a game takes time in proportion to its depth.
    simulations: int = 0
    #: Whether a trainer with steps reports their time, as the built-in trainer does.
    reports_step_time: bool = True


@dataclass
class TimeSpent:
    """The seconds for which jobs have occupied their slots."""

    start_s: float = 0
    #: By work type, without the start-up.
    work_s: Counter[str] = field(default_factory=Counter)

    @property
    def total_s(self) -> float:
        return self.start_s + self.work_s.total()


class ThroughputSimulation(SteppedFleet):
    """Jobs that share a GPU do not slow each other down, because their cores limit them."""

    def __init__(
        self,
        costs: ProgramCosts,
        *,
        seed: int = 1,
        step_s: int = 2,
        templates: Mapping[str, Template] | None = None,
    ) -> None:
        super().__init__(seed, step_s, profile=None)
        self.costs = costs
        self.spent = TimeSpent()
        #: Returns the Elo that a model gains over its parent, given its generation.
        self.draw_elo_gain: Callable[[int], float] = lambda generation: self._rng.choice(ELO_GAINS)
        #: The number of games in each file that a training job has read.
        self.trained_files: dict[str, int] = {}
        #: The number of positions that training jobs have sampled.
        self.samples = 0
        #: The games that fit into the trainer's memory. It reports the positions of further games as omitted.
        self.max_training_games = 10**12
        self._noise = random.Random(seed)
        self._speeds: dict[str, float] = {}
        #: The remaining seconds of start-up and of work, by job.
        self._remaining_s: dict[str, list[float]] = {}
        templates = templates or builtin_job_templates(nice=0)
        self.apply(*(change_setting(f"template/{name}", template) for name, template in templates.items()))

    def set_config(self, key: str, config: GameConfig) -> None:
        self.apply(change_setting(f"config/{key}", config))
        assert self.state.stored_configs[key] == config

    def add_nodes(
        self, count: int, *, slots: int = 1, speed: float = 1, gpu: str = "", gpu_count: int = 1
    ) -> list[str]:
        """Add nodes with CPU slots, or with GPUs and 32 cores for each."""
        names = [f"node-{len(self._speeds) + number}" for number in range(count)]
        for name in names:
            facts = PeerFacts(cpu_slots=slots, feature_level=self.state.cluster.feature_level)
            if gpu:
                uuids = [f"GPU-{name}", *(f"GPU-{name}-{number}" for number in range(1, gpu_count))]
                gpus = tuple(Gpu(uuid, gpu, 80 * GIB) for uuid in uuids)
                facts = replace(facts, cpu_slots=32 * gpu_count, ram_bytes=200 * GIB * gpu_count, gpus=gpus)
            self._speeds[name] = speed
            self.join(name, facts)
        return names

    def set_speed(self, speed: float, *nodes: str) -> None:
        """Change the speed of some or all nodes, as the load of other programs does. Running jobs keep their speed."""
        self._speeds |= dict.fromkeys(nodes or self._speeds, speed)

    def delay_job(self, job: Job, delay_s: float) -> None:
        self._remaining_s[job.job][1] += delay_s

    def remove_nodes(self, names: list[str]) -> None:
        """Stop the heartbeats of nodes, after copying their files to the first node."""
        for name in names:
            digests = list(self.state.index.digests_by_holder.get(name, ()))
            self.apply(*(AddHolder(digest, self.names[0]) for digest in digests), step_ms=0)
            self.names.remove(name)

    def _start_job(self, job: Job) -> None:
        work_s = self._compute_work_s(job) / self._speeds[job.peer] * self._noise.uniform(0.9, 1.1)
        self._remaining_s[job.job] = [self.costs.start_s, work_s]
        self.apply(ReportJob(job.job, job.fence, "running"), step_ms=0)

    def _advance_jobs(self, jobs: list[Job], step_s: int) -> None:
        for job in jobs:
            self._advance_job(job, step_s)

    def find_bottleneck(self, key: str) -> Bottleneck | None:
        self.run_controllers()
        return BottleneckFinder(self.state).find_bottleneck(key, self.state.configs()[key])

    def _compute_work_s(self, job: Job) -> float:
        params, costs = get_params_with_job_game_count(self.state.work[job.work], job), self.costs
        if job.work_type == "selfplay":
            depth_ratio = (
                int(params.get("simulations", costs.simulations)) / costs.simulations if costs.simulations else 1
            )
            return int(params["games"]) * costs.selfplay_game_s * depth_ratio
        if job.work_type in ("evaluation", "audit"):
            return int(params["games"]) * costs.match_game_s
        games = sum(self._count_games_by_file(job).values())
        step_s = costs.step_s
        if costs.gpu_step and job.needs.gpus and job.work_type == "training":
            step_s = costs.gpu_step.compute_step_s(int(params["batch_size"]), job.needs.gpus * job.needs.nodes)
        return int(params.get("steps", 0)) * step_s + games * costs.read_game_s + costs.save_s

    def _count_games_by_file(self, job: Job) -> dict[str, int]:
        files = (self.state.artifacts[digest] for digest in self.state.work[job.work].reads)
        return {file.digest: file.counts["games"] for file in files if file.kind == "games"}

    def _advance_job(self, job: Job, step_s: int) -> None:
        remaining_s = self._remaining_s[job.job]
        start_s = min(remaining_s[0], step_s)
        remaining_s[0] -= start_s
        remaining_s[1] -= step_s - start_s
        self.spent.start_s += start_s
        self.spent.work_s[job.work_type] += step_s - start_s
        if job.desired is Desired.STOP:
            self.apply(FailJob(job.job, job.fence, "stopped", "the job kept nothing"), step_ms=0)
        elif max(remaining_s) <= 0:
            self._record_training(job)
            self.apply(self.result(job), step_ms=0)
        else:
            return
        del self._remaining_s[job.job]

    def _record_training(self, job: Job) -> None:
        if job.work_type == "training":
            params = self.state.work[job.work].spec.params
            self.trained_files |= self._count_games_by_file(job)
            self.samples += int(params.get("steps", 0)) * int(params.get("batch_size", 0))

    def _model(self, job: Job) -> CompleteJob:
        games, positions_per_game = sum(self._count_games_by_file(job).values()), self.costs.positions_per_game
        omitted_games = games - self.max_training_games
        metrics = {"positions": str(min(games, self.max_training_games) * positions_per_game)}
        load_s = min(games, self.max_training_games) * self.costs.read_game_s / self._speeds.get(job.peer, 1)
        if load_s >= MIN_REPORTED_LOAD_S:
            metrics["load_seconds"] = str(round(load_s))
        if self.costs.reports_step_time and self.costs.step_s:
            run_s = (self.state.now_ms - self.state.jobs[job.job].started_at_ms) / 1_000
            fixed_s = self.costs.start_s + self.costs.save_s / self._speeds.get(job.peer, 1)
            metrics["total_step_seconds"] = str(round(run_s - fixed_s - load_s))
        if omitted_games > 0:
            metrics["omitted_positions"] = str(omitted_games * positions_per_game)
        return replace(super()._model(job), metrics=metrics)

    def _games(self, job: Job) -> CompleteJob:
        result = super()._games(job)
        counts = {**result.counts, "positions": result.counts["games"] * self.costs.positions_per_game}
        return replace(result, counts=counts, outputs=tuple(replace(file, counts=counts) for file in result.outputs))

    def _get_elo(self, digest: str) -> float:
        if digest not in self._elo_by_model:
            model = self.state.models[digest]
            elo = (
                self._get_elo(model.parent) + self.draw_elo_gain(model.generation) if model.parent else FIRST_MODEL_ELO
            )
            self._elo_by_model[digest] = elo
        return self._elo_by_model[digest]

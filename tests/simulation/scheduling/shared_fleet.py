"""Simulates configs whose trainers differ in speed, and measures each config's part of the GPU time."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from ringrift_cluster.projects.sizing import ProgramSpeed, choose_pipeline_sizes
from statemachine.schema.jobs import Desired, Job
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.types import Needs
from tests.simulation.scheduling.step_loop import GIB
from tests.simulation.scheduling.throughput import H100, ProgramCosts, ThroughputSimulation

COSTS = ProgramCosts(start_s=10, selfplay_game_s=1, match_game_s=0.2)
WHOLE_GPU, QUARTER_GPU = Needs(gpus=1), Needs(cpu_slots=8, gpus=1, vram_bytes=GIB)


class SharedFleet(ThroughputSimulation):
    """Each node has two GPUs."""

    def __init__(self, gpus: int, training_s: Mapping[str, int], needs: Needs = WHOLE_GPU, seed: int = 1) -> None:
        super().__init__(COSTS, seed=seed, step_s=30)
        self._training_s = training_s
        self._gpu_s: Counter[str] = Counter()
        #: The stopped self-play jobs. Matches are also stopped after each verdict.
        self.stopped_job_count = 0
        self._gpu_count = gpus
        self.add_nodes(gpus // 2, gpu=H100, gpu_count=2)
        for key, seconds in training_s.items():
            speeds = {
                "selfplay": ProgramSpeed(COSTS.start_s, COSTS.selfplay_game_s),
                "training": ProgramSpeed(seconds, 0.0001),
                "evaluation": ProgramSpeed(COSTS.start_s, COSTS.match_game_s),
            }
            sizes = choose_pipeline_sizes(speeds, gpus)
            selfplay = Selfplay(Stage("selfplay", needs=needs), **sizes["selfplay"])
            training = Training(Stage("training", needs=WHOLE_GPU), pacing="independent", **sizes["training"])
            gate = Gate(Stage("evaluation", needs=needs), **sizes["gate"])
            self.set_config(key, GameConfig(Stage("initial"), selfplay, training, gate))

    def measure_shares(self, hours: int) -> dict[str, float]:
        """Run, and return each config's part of the time of all GPUs. The rest of that time was idle."""
        self._gpu_s.clear()
        self.run(3_600 * hours)
        return {key: self._gpu_s[key] / (3_600 * hours * self._gpu_count) for key in self._training_s}

    def _compute_work_s(self, job: Job) -> float:
        return self._training_s[job.config] if job.work_type == "training" else super()._compute_work_s(job)

    def _advance_jobs(self, jobs: list[Job], step_s: int) -> None:
        job_counts = Counter(job.gpus for job in jobs)
        for job in jobs:
            self._gpu_s[job.config] += step_s * len(job.gpus) / job_counts[job.gpus]
        self.stopped_job_count += sum(job.desired is Desired.STOP for job in jobs if job.work_type == "selfplay")
        super()._advance_jobs(jobs, step_s)

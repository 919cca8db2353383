"""Simulates a fleet whose machines differ tenfold in speed, and compares its games with those that were possible."""

from __future__ import annotations

from itertools import pairwise
from typing import NamedTuple

from msgspec.structs import replace

from statemachine.schema.jobs import Job
from statemachine.types import Gpu, Needs, PeerFacts
from tests.simulation.generations.simulation import FAST, SLOW, GenerationsSimulation
from tests.simulation.generations.workloads import KEY, Workload
from tests.simulation.scheduling.step_loop import GIB

FAST_SPEED, SLOW_SPEED = 1, 0.1
#: The GPU of a machine by its speed, for each kind of fleet.
GPU_NAMES = {
    "gpu types": {FAST_SPEED: FAST, SLOW_SPEED: SLOW},
    "one gpu type": {FAST_SPEED: FAST, SLOW_SPEED: FAST},
    "cpu": {},
}


class Measurement(NamedTuple):
    games_per_s: float
    #: The share of the games that the machines could have played, without any start-up, beside training and matches.
    share_of_possible: float
    training_jobs: int
    training_moves: int


class MixedFleet(GenerationsSimulation):
    """Each machine runs one job at a time."""

    def __init__(self, workload: Workload, kind: str, seed: int = 1) -> None:
        super().__init__(workload, seed, scatter_elo=0)
        self._gpu_names = GPU_NAMES[kind]
        self.training_nodes: list[str] = []
        if not self._gpu_names:
            self._move_stages_to_cpus()

    def _move_stages_to_cpus(self) -> None:
        config, needs = self.state.stored_configs[KEY], Needs(cpu_slots=8)
        parts = {"selfplay": config.selfplay, "training": config.training, "gate": config.gate}
        parts = {name: replace(part, stage=replace(part.stage, needs=needs)) for name, part in parts.items()}
        self.set_config(KEY, replace(config, initial=replace(config.initial, needs=needs), **parts))

    def add_machines(self, count: int, speed: float) -> list[str]:
        names = [f"node-{len(self._speeds) + number}" for number in range(count)]
        level = self.state.cluster.feature_level
        for name in names:
            self._speeds[name] = speed
            gpus = (Gpu(f"GPU-{name}", self._gpu_names[speed], 12 * GIB),) if self._gpu_names else ()
            self.join(name, PeerFacts(cpu_slots=8, ram_bytes=64 * GIB, gpus=gpus, feature_level=level))
        return names

    def measure(self, seconds: int) -> Measurement:
        start_s, earlier_games = self.elapsed_s, self._count_played_games()
        self.capacity_s = self.other_work_s = 0
        self.training_nodes.clear()
        self.run(seconds)
        games = self._count_played_games() - earlier_games
        return Measurement(
            games / (self.elapsed_s - start_s),
            games * self.costs.selfplay_game_s / (self.capacity_s - self.other_work_s),
            len(self.training_nodes),
            sum(earlier != later for earlier, later in pairwise(self.training_nodes)),
        )

    def _count_played_games(self) -> float:
        """Count the finished part of each running job too, so that a short period gives an accurate rate."""
        games: float = self.state.totals[KEY].games
        for job in self.list_live_jobs():
            if job.work_type == "selfplay" and job.job in self._remaining_s:
                run_s = (self.state.now_ms - job.granted_at_ms) / 1_000
                games += (job.games or 0) * run_s / (run_s + self._remaining_s[job.job][1])
        return games

    def _start_job(self, job: Job) -> None:
        if job.work_type == "training":
            self.training_nodes.append(job.peer)
        super()._start_job(job)

"""Compares each optional rule of the scheduler with its absence, on a simulated workload that favors the rule.

    python -m tests.bench.scheduling_rules [--seeds 3] [COMPARISON ...]

The real controllers make all decisions in virtual time. The durations of jobs and downloads are assumed.
"""

from __future__ import annotations

import argparse
import dataclasses
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from functools import partial
from statistics import fmean, geometric_mean
from typing import NamedTuple
from unittest.mock import patch

from msgspec.structs import replace

from statemachine.schema.jobs import Job
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Step, Training
from statemachine.types import Needs
from tests.simulation.generations.simulation import MAX_STEP_S
from tests.simulation.generations.workloads import KEY, build_othello, build_project
from tests.simulation.scheduling.healthy_fleet import FIRST_MODEL_ELO
from tests.simulation.scheduling.mixed_fleet import FAST_SPEED, SLOW_SPEED, MixedFleet
from tests.simulation.scheduling.shared_fleet import SharedFleet
from tests.simulation.scheduling.simulation import Simulation, read
from tests.simulation.scheduling.throughput import H100, ProgramCosts, ThroughputSimulation
from tests.support.state_machine import TEMPLATE, define_template

type Figures = dict[str, float]

HOUR_S = 3_600
SCHEDULER = "ringrift_cluster.scheduler"
#: 100 Mbit/s, as between rented machines.
DOWNLOAD_BYTES_PER_S = 12_500_000


class OneLearningConfig(SharedFleet):
    """Each model of the config `learning` gains 50 Elo, and the models of the other configs gain nothing."""

    def _get_elo(self, digest: str) -> float:
        if not digest:
            return 0
        model = self.state.models[digest]
        return FIRST_MODEL_ELO + (50 * model.generation if model.config == "learning" else 0)


def measure_learning_config(seed: int) -> Figures:
    fleet = OneLearningConfig(8, dict.fromkeys(("learning", "stalled", "solved"), 60), seed=seed)
    fleet.run(2 * HOUR_S)
    earlier_generations = fleet.state.totals["learning"].generations
    share = fleet.measure_shares(hours=3)["learning"]
    return {
        "% of the GPU time for the config that learns": 100 * share,
        "generations of that config": fleet.state.totals["learning"].generations - earlier_generations,
    }


class SmallBoardsOnFastGpus(Simulation):
    """The games of a board with a width of 8 are no faster on any GPU than on a typical consumer card."""

    SMALL_BOARD_SPEED = 0.4

    def _duration_s(self, job: Job) -> float:
        duration_s = super()._duration_s(job)
        if job.gpus and job.work_type != "training" and "8_" in job.config:
            return duration_s * max(self.cards[job.gpus[0]].speed / self.SMALL_BOARD_SPEED, 1)
        return duration_s


def measure_boards(fleet_type: type[Simulation], seed: int) -> Figures:
    """Two small and two large boards have equal weights, and only play games."""
    fleet = fleet_type(read(), seed, step_s=30)
    keys = [key for key in fleet.configs if key.endswith("_2p")]
    only_selfplay = {"weight": 10, "training": {"games_between": 10**6}, "selfplay": {"ahead_games": 0}}
    for key in fleet.configs:
        fleet.change(f"config/{key}", only_selfplay if key in keys else {"enabled": False})
    fleet.run_until_hour(3)
    games = {key: fleet.state.totals[key].games for key in keys}
    return {
        "games of the small boards": games["hex8_2p"] + games["square8_2p"],
        "games of the large boards": games["square19_2p"] + games["hexagonal_2p"],
        "games per config, geometric mean": geometric_mean(games.values()),
    }


def measure_slow_trainers(gpus: int, slow_count: int, seed: int) -> Figures:
    """The training jobs of one config take a minute, and those of the others an hour."""
    fleet = SharedFleet(gpus, {"quick": 60, **{f"slow{number}": HOUR_S for number in range(slow_count)}}, seed=seed)
    fleet.run(2 * HOUR_S)
    shares = fleet.measure_shares(hours=6)
    return {"% of its share for the config that gets least": 100 * min(shares.values()) * len(shares)}


class FleetWithPreprocessing(ThroughputSimulation):
    """Preprocessing takes 30 seconds, and training five minutes."""

    def _compute_work_s(self, job: Job) -> float:
        return {"export": 30, "training": 300}.get(job.work_type) or super()._compute_work_s(job)


def measure_busy_trainer(seed: int) -> Figures:
    """The trainer needs all four GPUs of one node, and a preprocessing stage runs before each of its jobs."""
    costs = ProgramCosts(start_s=10, selfplay_game_s=1, match_game_s=0.3)
    fleet = FleetWithPreprocessing(costs, seed=seed, step_s=5)
    fleet.apply(define_template())
    fleet.add_nodes(1, gpu=H100, gpu_count=4)
    fleet.add_nodes(5, gpu=H100)
    needs = Needs(gpus=1)
    selfplay = Selfplay(Stage("selfplay", needs=needs), job_ms=300_000, ahead_games=0)
    fixed_sizes = ("games_between", "games_per_job", "ahead_games")
    training = Training(Stage("training", needs=Needs(gpus=4)), 1_000, pacing="independent", fixed_sizes=fixed_sizes)
    gate = Gate(Stage("evaluation", needs=needs), groups_per_job=50, cap_games=400)
    steps = (Step("export", Stage(TEMPLATE)),)
    fleet.set_config(KEY, GameConfig(Stage("initial"), selfplay, training, gate, steps=steps))
    fleet.run(3 * HOUR_S)
    return {"generations": fleet.state.totals[KEY].generations, "games": fleet.state.totals[KEY].games}


class FleetWithDownloads(MixedFleet):
    """A training job first downloads the files that its node lacks."""

    downloaded_bytes = 0

    def _start_job(self, job: Job) -> None:
        files = (self.state.artifacts[digest] for digest in self.state.work[job.work].reads)
        missing_bytes = sum(file.size_bytes for file in files if job.peer not in file.holders)
        super()._start_job(job)
        if job.work_type == "training":
            self.downloaded_bytes += missing_bytes
            self.delay_job(job, missing_bytes // DOWNLOAD_BYTES_PER_S)


def measure_training(fleet: FleetWithDownloads) -> Figures:
    earlier_generations, earlier_bytes = fleet.generations, fleet.downloaded_bytes
    measurement = fleet.measure(2 * HOUR_S)
    return {
        "games per second": measurement.games_per_s,
        "generations": fleet.generations - earlier_generations,
        "MB downloaded for training": (fleet.downloaded_bytes - earlier_bytes) / 1e6,
    }


def measure_equal_nodes(seed: int) -> Figures:
    """The trainer has time to spare, so self-play takes its node between two jobs."""
    workload = build_othello(6, start_s=10)
    costs = dataclasses.replace(workload.costs, selfplay_game_s=4 * workload.costs.selfplay_game_s)
    fleet = FleetWithDownloads(dataclasses.replace(workload, costs=costs), "one gpu type", seed)
    fleet.add_machines(6, FAST_SPEED)
    fleet.run(HOUR_S)
    return measure_training(fleet)


def measure_faster_nodes(seed: int) -> Figures:
    """Two machines join three that have the same GPU, and a tenth of their speed."""
    fleet = FleetWithDownloads(build_othello(3, start_s=10), "one gpu type", seed)
    fleet.add_machines(3, SLOW_SPEED)
    fleet.run(HOUR_S)
    fleet.add_machines(2, FAST_SPEED)
    return measure_training(fleet)


def measure_idle_nodes(seed: int) -> Figures:
    """In lockstep, other nodes are idle while training waits, and the window is small."""
    workload = build_project(6, start_s=10)
    config = workload.config
    config = replace(config, training=replace(config.training, pacing="lockstep"))
    fleet = FleetWithDownloads(dataclasses.replace(workload, config=config), "one gpu type", seed)
    fleet.add_machines(6, FAST_SPEED)
    fleet.run(HOUR_S / 4)
    return measure_training(fleet)


class Comparison(NamedTuple):
    measure: Callable[[int], Figures]
    #: The replacements that remove the rule, by dotted name.
    absence: Mapping[str, object]


NO_CURRICULUM = {f"{SCHEDULER}.fair_share.compute_curriculum_priorities": lambda configs: dict.fromkeys(configs, 0.0)}
NO_GPU_AFFINITY = {f"{SCHEDULER}.node_cache.find_max_power_for_small_boards": lambda *_: 0}
NO_POSTPONEMENT = {f"{SCHEDULER}.long_training.MIN_LONG_TRAINING_MS": 10**12}
NO_ROOM = {f"{SCHEDULER}.scheduling_pass.list_room_for_next_training": lambda *_, **__: []}
NO_PREVIOUS_NODE = {f"{SCHEDULER}.training_affinity.find_previous_node": lambda *_: ""}
NO_SLOW_NODES = {f"{SCHEDULER}.training_affinity.find_slow_nodes": lambda *_: set()}
NO_WAIT_ESTIMATE = {f"{SCHEDULER}.training_affinity.is_worth_staying": lambda *_: True}
COMPARISONS = {
    "curriculum": Comparison(measure_learning_config, NO_CURRICULUM),
    "gpu_affinity": Comparison(partial(measure_boards, SmallBoardsOnFastGpus), NO_GPU_AFFINITY),
    "gpu_affinity_equal_boards": Comparison(partial(measure_boards, Simulation), NO_GPU_AFFINITY),
    "long_training": Comparison(partial(measure_slow_trainers, 2, 5), NO_POSTPONEMENT),
    "training_room": Comparison(measure_busy_trainer, NO_ROOM),
    "previous_node": Comparison(measure_equal_nodes, NO_PREVIOUS_NODE),
    "slow_nodes": Comparison(measure_faster_nodes, NO_SLOW_NODES),
    "wait_estimate": Comparison(measure_idle_nodes, NO_WAIT_ESTIMATE),
}


def print_figures(label: str, runs: list[Figures]) -> None:
    for name in runs[0]:
        values = [run[name] for run in runs]
        print(f"  {label:<8} {fmean(values):11,.1f} ({min(values):,.1f} to {max(values):,.1f}) {name}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("comparisons", nargs="*", choices=COMPARISONS)
    parser.add_argument("--seeds", type=int, default=3)
    options = parser.parse_args()
    seeds = range(1, options.seeds + 1)
    for name in options.comparisons or COMPARISONS:
        measure, absence = COMPARISONS[name]
        print(name)
        with ExitStack() as patches:
            patches.enter_context(patch("statemachine.cluster.control.MAX_STEP_MS", MAX_STEP_S * 1_000))
            print_figures("with", [measure(seed) for seed in seeds])
            for target, replacement in absence.items():
                patches.enter_context(patch(target, replacement))
            print_figures("without", [measure(seed) for seed in seeds])


if __name__ == "__main__":
    main()

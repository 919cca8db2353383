"""Simulates the games per hour against the number of GPUs: python -m tests.bench.fleet_scaling

The real controllers run one Othello config with the defaults of `configs create --gpu`, in virtual time, without a
GPU. The machines have one H100 and 32 cores each. Self-play takes the times in `GAME_S_BY_DEPTH`, and the other jobs
the estimates in `OTHELLO_COSTS`. The figures cover the last hour of a run, and only the games that training has read.
"""

from __future__ import annotations

import argparse
import math
from statistics import fmean
from typing import NamedTuple

from executors.game_rules.openspiel_rules import measure_game_properties
from ringrift_cluster.extensions.learner import openspiel_settings
from statemachine.accounting.speeds import get_params_with_job_game_count
from statemachine.schema.jobs import Job
from statemachine.settings.search_depth import read_config_depth, read_depth
from tests.simulation.scheduling.step_costs import OTHELLO_STEP_COSTS
from tests.simulation.scheduling.throughput import H100, ProgramCosts, ThroughputSimulation

KEY = "othello"
#: The seconds per game of a job with 8 cores, from `gpu_feed --openspiel othello --depth N` on a Xeon at 2.0 GHz.
GAME_S_BY_DEPTH = {64: 53.4 / 4_165, 256: 74.6 / 1_036}
#: Estimates for the simulations that keep the depth fixed.
OTHELLO_COSTS = ProgramCosts(
    start_s=10,
    selfplay_game_s=74 / 4_166,
    match_game_s=0.065,
    step_s=OTHELLO_STEP_COSTS.compute_step_s(512, 1),
    gpu_step=OTHELLO_STEP_COSTS,
    read_game_s=0.8 / 3_333,
    save_s=2,
    simulations=64,
)
HOUR_S, STEP_S = 3_600, 4


class Throughput(NamedTuple):
    games_per_hour: float
    samples_per_position: float
    depth: int
    #: The mean number of machines that run a job.
    busy_machines: float


class TrainedTotals(NamedTuple):
    """What training has read up to the end of one of its jobs."""

    at_s: int
    games: int
    samples: int


def estimate_game_s(depth: int) -> float:
    """Fit a power of the depth through the two measurements."""
    (low_depth, low_s), (high_depth, high_s) = GAME_S_BY_DEPTH.items()
    return low_s * (depth / low_depth) ** math.log(high_s / low_s, high_depth / low_depth)


class OthelloFleet(ThroughputSimulation):
    def __init__(self, seed: int) -> None:
        templates = openspiel_settings.build_openspiel_job_templates()
        super().__init__(OTHELLO_COSTS, seed=seed, step_s=STEP_S, templates=templates)
        self.history = [TrainedTotals(0, 0, 0)]
        self.busy_machine_counts: list[int] = []

    def step(self) -> None:
        super().step()
        self.busy_machine_counts.append(len({job.peer for job in self.list_live_jobs()}))
        if self.samples > self.history[-1].samples:
            self.history.append(TrainedTotals(self.elapsed_s, sum(self.trained_files.values()), self.samples))

    def _compute_work_s(self, job: Job) -> float:
        if job.work_type != "selfplay":
            return super()._compute_work_s(job)
        params = get_params_with_job_game_count(self.state.work[job.work], job)
        return int(params["games"]) * estimate_game_s(read_depth(params))


def simulate_othello(gpus: int, hours: int, seed: int) -> Throughput:
    facts = measure_game_properties("othello")
    sizes = openspiel_settings.choose_default_hyperparameters(facts, gpu=True)
    fleet = OthelloFleet(seed)
    fleet.add_nodes(gpus, gpu=H100)
    fleet.set_config(KEY, openspiel_settings.build_openspiel_game_config(facts, sizes, gpu=True))
    fleet.run((hours - 1) * HOUR_S)
    first = fleet.history[-1]
    fleet.busy_machine_counts.clear()
    fleet.run(HOUR_S)
    fleet.run_until(lambda: fleet.history[-1] != first)
    last = fleet.history[-1]
    games = last.games - first.games
    return Throughput(
        games * HOUR_S / (last.at_s - first.at_s),
        (last.samples - first.samples) / games / OTHELLO_COSTS.positions_per_game,
        read_config_depth(fleet.state.configs()[KEY]),
        fmean(fleet.busy_machine_counts),
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gpus", type=int, nargs="+", default=[1, 2, 4, 8, 16, 50])
    parser.add_argument("--hours", type=int, default=3, help="virtual hours of each run, from an empty cluster")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    if min(*options.gpus, options.hours) < 1:
        parser.error("--gpus and --hours must be at least 1")
    print("| GPUs | Busy GPUs | Depth | Games per hour | Samples per position |")
    print("|--:|--:|--:|--:|--:|")
    for gpus in options.gpus:
        run = simulate_othello(gpus, options.hours, options.seed)
        print(
            f"| {gpus} | {run.busy_machines:.1f} | {run.depth} | {round(run.games_per_hour, -3):,.0f} "
            f"| {run.samples_per_position:.1f} |",
            flush=True,
        )


if __name__ == "__main__":
    main()

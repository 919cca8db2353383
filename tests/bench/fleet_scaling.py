"""Simulates searched positions against the number of GPUs: python -m tests.bench.fleet_scaling [--chart FILE]

The real controllers run one Othello config with the defaults of `configs create --gpu`, in virtual time, without a
GPU. The machines have one H100 and 32 cores each, and the durations of jobs are the estimates in `OTHELLO_COSTS`.
The figures cover the last hour of a run, and only the games that training has read.
"""

from __future__ import annotations

import argparse
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from executors.game_rules.openspiel_rules import measure_game_properties
from ringrift_cluster.extensions.learner import openspiel_settings
from statemachine.commands.jobs import CompleteJob
from statemachine.schema.jobs import Job
from statemachine.settings.search_depth import read_config_depth, read_depth
from tests.simulation.scheduling.step_costs import OTHELLO_STEP_COSTS
from tests.simulation.scheduling.throughput import H100, ProgramCosts, ThroughputSimulation

KEY = "othello"
#: A self-play job with 8 cores plays 4,166 games in 74 s.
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
    searched_positions_per_hour: float
    samples_per_position: float
    #: The search depths of the whole run, in order.
    depths: list[int]


class TrainedTotals(NamedTuple):
    """What training has read up to the end of one of its jobs."""

    at_s: int
    games: int
    searched_positions: int
    samples: int


class OthelloFleet(ThroughputSimulation):
    def __init__(self, seed: int) -> None:
        templates = openspiel_settings.build_openspiel_job_templates()
        super().__init__(OTHELLO_COSTS, seed=seed, step_s=STEP_S, templates=templates)
        self.depths: list[int] = []
        self.history = [TrainedTotals(0, 0, 0, 0)]
        self._depth_by_file: dict[str, int] = {}

    def step(self) -> None:
        super().step()
        depth = read_config_depth(self.state.configs()[KEY])
        if self.depths[-1:] != [depth]:
            self.depths.append(depth)
        if self.samples > self.history[-1].samples:
            files = self.trained_files
            searches_per_ply = sum(games * self._depth_by_file[digest] for digest, games in files.items())
            searched_positions = searches_per_ply * self.costs.positions_per_game
            self.history.append(TrainedTotals(self.elapsed_s, sum(files.values()), searched_positions, self.samples))

    def _games(self, job: Job) -> CompleteJob:
        result = super()._games(job)
        depth = read_depth(self.state.work[job.work].spec.params)
        self._depth_by_file |= {file.digest: depth for file in result.outputs}
        return result


def simulate_othello(gpus: int, hours: int, seed: int, *, has_fixed_depth: bool) -> Throughput:
    facts = measure_game_properties("othello")
    sizes = openspiel_settings.choose_default_hyperparameters(facts, gpu=True)
    config = openspiel_settings.build_openspiel_game_config(facts, sizes, gpu=True, has_fixed_depth=has_fixed_depth)
    fleet = OthelloFleet(seed)
    fleet.add_nodes(gpus, gpu=H100)
    fleet.set_config(KEY, config)
    fleet.run((hours - 1) * HOUR_S)
    first = fleet.history[-1]
    fleet.run(HOUR_S)
    fleet.run_until(lambda: fleet.history[-1] != first)
    last = fleet.history[-1]
    measured_hours, games = (last.at_s - first.at_s) / HOUR_S, last.games - first.games
    return Throughput(
        games / measured_hours,
        (last.searched_positions - first.searched_positions) / measured_hours,
        (last.samples - first.samples) / games / OTHELLO_COSTS.positions_per_game,
        fleet.depths,
    )


def draw_chart(gpu_counts: Sequence[int], rates: Mapping[str, Sequence[float]], path: Path) -> None:
    from matplotlib.figure import Figure

    figure = Figure(figsize=(7, 3.6), layout="constrained")
    axes = figure.subplots()
    for mode, positions_per_hour in rates.items():
        axes.plot(gpu_counts, [rate / 1e9 for rate in positions_per_hour], marker="o", label=f"{mode} search depth")
    axes.set_xticks(gpu_counts)
    axes.set_title("One Othello config (simulated)")
    axes.set(xlabel="Simulated H100 GPUs", ylabel="Billion searched positions per hour")
    axes.set_ylim(bottom=0)
    axes.grid(alpha=0.3)
    axes.legend()
    figure.savefig(path, dpi=130)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gpus", type=int, nargs="+", default=[1, 2, 4, 16, 50])
    parser.add_argument("--hours", type=int, default=3, help="virtual hours of each run, from an empty cluster")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--chart", type=Path, help="write a chart to this PNG file")
    options = parser.parse_args()
    if min(*options.gpus, options.hours) < 1:
        parser.error("--gpus and --hours must be at least 1")
    print("| GPUs | Depth | Games per hour | Billion searched positions per hour | Samples per position | Depths |")
    print("|--:|---|--:|--:|--:|---|")
    rates: dict[str, list[float]] = {"automatic": [], "fixed": []}
    for gpus in options.gpus:
        for mode, mode_rates in rates.items():
            run = simulate_othello(gpus, options.hours, options.seed, has_fixed_depth=mode == "fixed")
            mode_rates.append(run.searched_positions_per_hour)
            print(
                f"| {gpus} | {mode} | {run.games_per_hour:,.0f} | {run.searched_positions_per_hour / 1e9:.2f} "
                f"| {run.samples_per_position:.1f} | {', '.join(map(str, run.depths))} |",
                flush=True,
            )
    if options.chart:
        draw_chart(options.gpus, rates, options.chart)


if __name__ == "__main__":
    main()

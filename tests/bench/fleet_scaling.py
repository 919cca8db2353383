"""Simulates games per hour against the number of GPUs: python -m tests.bench.fleet_scaling [--chart FILE]

The real controllers run one Othello config with the defaults of `configs create --gpu`, in virtual time, without a
GPU. The machines have one H100 and 32 cores each, and the durations of jobs are the estimates in `OTHELLO_COSTS`.
"""

from __future__ import annotations

import argparse
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import mean
from typing import NamedTuple

from executors.game_rules.openspiel_rules import measure_game_properties
from ringrift_cluster.extensions.learner import openspiel_settings
from statemachine.feature_levels import INDEPENDENT_STAGES, SUPPORTED_FEATURE_LEVEL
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
)
#: The feature level whose defaults a config has, by its pacing.
LEVELS = {"independent": SUPPORTED_FEATURE_LEVEL, "lockstep": INDEPENDENT_STAGES - 1}


class Throughput(NamedTuple):
    #: The games that training has read, per hour from the start to the moment at which it took the last of them.
    games_per_hour: float
    samples_per_position: float
    bottleneck: str


def simulate_othello(gpus: int, pacing: str, hours: float, seed: int) -> Throughput:
    facts, level = measure_game_properties("othello"), LEVELS[pacing]
    sizes = openspiel_settings.choose_default_hyperparameters(facts, gpu=True, level=level)
    simulation = ThroughputSimulation(
        OTHELLO_COSTS, seed=seed, templates=openspiel_settings.build_openspiel_job_templates()
    )
    simulation.add_nodes(gpus, gpu=H100)
    simulation.set_config(KEY, openspiel_settings.build_openspiel_game_config(facts, sizes, gpu=True, level=level))
    simulation.run(hours * 3_600)
    state = simulation.state
    trainings = [item for item in state.work.values() if item.spec.work_type == "training" and item.finished_at_ms]
    games = sum(simulation.trained_files.values())
    bottleneck = simulation.find_bottleneck(KEY)
    return Throughput(
        games * 3_600_000 / max(item.created_at_ms for item in trainings),
        simulation.samples / games / OTHELLO_COSTS.positions_per_game,
        bottleneck.kind if bottleneck else "",
    )


def draw_chart(gpu_counts: Sequence[int], rates: Mapping[str, Sequence[float]], path: Path) -> None:
    from matplotlib.figure import Figure

    figure = Figure(figsize=(7, 3.6), layout="constrained")
    axes = figure.subplots()
    for pacing, games_per_hour in rates.items():
        axes.plot(gpu_counts, [rate / 1e6 for rate in games_per_hour], marker="o", label=f"pacing = {pacing}")
    axes.set_xscale("log", base=2)
    axes.set_xticks(gpu_counts, [str(count) for count in gpu_counts])
    axes.set(xlabel="Simulated H100 GPUs", ylabel="Million games per hour", title="One Othello config (simulated)")
    axes.set_ylim(bottom=0)
    axes.grid(alpha=0.3)
    axes.legend()
    figure.savefig(path, dpi=130)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gpus", type=int, nargs="+", default=[1, 2, 4, 8, 16, 32])
    parser.add_argument("--hours", type=float, default=1, help="virtual hours of each run, from an empty cluster")
    parser.add_argument("--seeds", type=int, default=5, help="the number of runs that each figure averages")
    parser.add_argument("--chart", type=Path, help="write a chart to this PNG file")
    options = parser.parse_args()
    if min(*options.gpus, options.seeds) < 1 or options.hours < 0.25:
        parser.error("--gpus and --seeds must be at least 1, and --hours at least 0.25")
    print("| GPUs | Pacing | Games per hour | Range | Samples per position | Limited by |\n|--:|---|--:|--:|--:|---|")
    rates: dict[str, list[float]] = {pacing: [] for pacing in LEVELS}
    for gpus in options.gpus:
        for pacing in LEVELS:
            runs = [simulate_othello(gpus, pacing, options.hours, seed) for seed in range(1, options.seeds + 1)]
            run_rates = [run.games_per_hour for run in runs]
            rates[pacing].append(mean(run_rates))
            print(
                f"| {gpus} | {pacing} | {mean(run_rates):,.0f} | {min(run_rates):,.0f} to {max(run_rates):,.0f} "
                f"| {mean(run.samples_per_position for run in runs):.1f} "
                f"| {', '.join(sorted({run.bottleneck for run in runs}))} |",
                flush=True,
            )
    if options.chart:
        draw_chart(options.gpus, rates, options.chart)


if __name__ == "__main__":
    main()

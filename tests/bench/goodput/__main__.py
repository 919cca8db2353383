"""Simulates goodput against the lifetime of machines: python -m tests.bench.goodput [--chart FILE]

Goodput is the training in the head's line per machine hour, relative to the same fleet without failures. It is the
lower of the ratios for the games that the line has read and for its optimizer steps.
"""

from __future__ import annotations

import argparse
import gc
import math
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.bench.goodput.simulation import GoodputSimulation, Outcome, Rental
from tests.bench.goodput.workloads import WORKLOADS, Workload

LABELS = {"othello": "Built-in Othello", "project": "Project with state and checkpoints"}


def simulate_runs(workload: Workload, lifetime_hours: float, options: argparse.Namespace) -> list[Outcome]:
    rental = Rental(options.machines, lifetime_hours * 3_600, options.mbit_per_s)
    outcomes = []
    for seed in options.seeds:
        simulation = GoodputSimulation(workload, rental, seed)
        if options.checkpoint_s is not None:
            simulation.set_checkpoint_interval(options.checkpoint_s)
        outcomes.append(simulation.measure_training(options.hours * 3_600))
        gc.collect()
    return outcomes


def sum_outcomes(outcomes: Sequence[Outcome]) -> Outcome:
    return Outcome(*map(sum, zip(*outcomes, strict=True)))


def compute_training_ratio(outcome: Outcome, baseline: Outcome) -> float:
    return min(outcome.games / baseline.games, outcome.steps / baseline.steps)


def compute_goodput(outcome: Outcome, baseline: Outcome) -> float:
    return compute_training_ratio(outcome, baseline) * baseline.machine_s / outcome.machine_s


def measure_workload(name: str, options: argparse.Namespace) -> list[float]:
    """Print a row for each lifetime, and return the goodputs."""
    workload = WORKLOADS[name](options.machines, options.start_s)
    baseline = sum_outcomes(simulate_runs(workload, math.inf, options))
    goodputs = []
    for lifetime_hours in options.lifetimes:
        runs = simulate_runs(workload, lifetime_hours, options)
        total = sum_outcomes(runs)
        goodputs.append(compute_goodput(total, baseline))
        goodput_by_seed = ", ".join(f"{compute_goodput(run, baseline):.1%}" for run in runs)
        speed = compute_training_ratio(total, baseline) * baseline.elapsed_s / total.elapsed_s
        games_per_machine_hour = total.games * 3_600 / total.machine_s
        print(
            f"| {name} | {lifetime_hours:g} h | {goodputs[-1]:.1%} | {goodput_by_seed} | {speed:.1%} "
            f"| {games_per_machine_hour:,.0f} |",
            flush=True,
        )
    return goodputs


def draw_chart(lifetimes: Sequence[float], goodputs: Mapping[str, Sequence[float]], machines: int, path: Path) -> None:
    from matplotlib.figure import Figure
    from matplotlib.ticker import PercentFormatter

    figure = Figure(figsize=(7, 3.6), layout="constrained")
    axes = figure.subplots()
    for name, ratios in goodputs.items():
        axes.plot(lifetimes, ratios, marker="o", label=LABELS[name])
    axes.set_xscale("log", base=2)
    axes.set_xticks(lifetimes, [f"{hours:g}" for hours in lifetimes])
    axes.yaxis.set_major_formatter(PercentFormatter(1))
    title = f"{machines} rented machines that are lost without warning (simulated)"
    axes.set(xlabel="Mean lifetime of a machine, in hours", ylabel="Goodput", title=title)
    axes.set_ylim(0, max(1.05, axes.get_ylim()[1]))
    axes.grid(alpha=0.3)
    axes.legend(loc="lower right")
    figure.savefig(path, dpi=130)


def parse_options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    parser.add_argument("--lifetimes", type=float, nargs="+", default=[0.5, 2, 8], help="mean hours until a loss")
    parser.add_argument("--machines", type=int, default=20)
    parser.add_argument("--hours", type=float, default=12, help="virtual hours of each run, from an empty cluster")
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3], help="the runs that each figure averages")
    parser.add_argument("--mbit-per-s", type=float, default=500, help="the link of a rented machine")
    parser.add_argument("--start-s", type=float, default=10, help="the start-up time of each program")
    parser.add_argument("--checkpoint-s", type=int, help="replaces the default of timing.checkpoint_ms")
    parser.add_argument("--chart", type=Path, help="write a chart to this PNG file")
    options = parser.parse_args(arguments)
    if min(*options.lifetimes, options.machines, options.mbit_per_s, options.start_s) <= 0 or options.hours < 0.25:
        parser.error("--lifetimes, --machines, --mbit-per-s and --start-s must be positive, and --hours at least 0.25")
    if (options.checkpoint_s or 0) < 0:
        parser.error("--checkpoint-s must not be negative")
    return options


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(arguments)
    print("| Workload | Lifetime | Goodput | By seed | Training per elapsed hour | Games per machine hour |")
    print("|---|--:|--:|--:|--:|--:|")
    goodputs = {name: measure_workload(name, options) for name in options.workloads}
    if options.chart:
        draw_chart(options.lifetimes, goodputs, options.machines, options.chart)


if __name__ == "__main__":
    gc.disable()  # A run creates few cycles, so one collection after it suffices.
    main()

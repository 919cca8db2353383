"""Evaluates branch comparisons and population-based training on recorded Connect Four runs.

    python -m tests.bench.branches record DIR    # two runs at a time; 100 minutes on two cores
    python -m tests.bench.branches read DIR

Each run gets 10 minutes of CPU time on one core (see learning.py). There are 8 runs with the usual learning rate, 4
with a rate 10 times too high, 4 with a rate 10 times too low, and 4 populations that search between those two rates.
The models from the last quarter of each run play each other without search, as in the demo's gating matches.

Over all selections of three runs per side, `read` reports how often the branch comparison rates the high learning rate
as worse, and how often it reports a difference between equal settings. It then compares the populations with the single
runs.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import combinations
from pathlib import Path
from random import Random
from statistics import fmean, stdev

from executors.workloads import games, players
from ringrift_cluster.controllers.experiments.comparison import (
    SCORED_FRACTION,
    average_elo_over_end_of_run,
    compare_mean_elo_of_runs,
)
from tests.bench import matches, strength

MINUTES = 10
RATES = {"usual": (0.004, 8), "high": (0.04, 4), "low": (0.0004, 4)}  # Learning rate and number of runs.
POPULATIONS = 4
RUNS = 3  # Runs per side of a comparison.
OPPONENTS, GROUPS = 8, 40  # Per model; a group is two games.


def record(folder: Path, at_once: int) -> None:
    """Perform the runs that are missing from the folder, starting with some of each kind."""
    runs = [
        (n, name, ["tests.bench.learning", f"--set=learning_rate={rate}"])
        for name, (rate, count) in RATES.items()
        for n in range(count)
    ]
    between = f"{RATES['low'][0]}..{RATES['high'][0]},log"
    runs += [(n, "population", ["tests.bench.population", f"--rates={between}"]) for n in range(POPULATIONS)]

    def run(seed: int, name: str, words: Sequence[str]) -> None:
        done, out = folder / name, folder / f"{name}.part"
        if done.exists():
            return
        out.mkdir(parents=True, exist_ok=True)
        with (out / "log").open("wb") as log:
            arguments = [f"--minutes={MINUTES}", f"--seed={seed}", f"--out={out}"]
            subprocess.run([sys.executable, "-m", *words, *arguments], stdout=log, check=True)
        out.rename(done)
        print(name, flush=True)

    with ThreadPoolExecutor(at_once) as pool:
        started = [pool.submit(run, seed, f"{name}-{n}", words) for seed, (n, name, words) in enumerate(sorted(runs))]
        for one in started:
            one.result()


def read(folder: Path) -> None:
    """Print the analysis of the recorded runs."""
    since = 60 * MINUTES * (1 - SCORED_FRACTION)
    runs = {run: sorted(run.glob("*.pt")) for run in sorted(folder.iterdir()) if not run.suffix}
    elo = _ratings([model for models in runs.values() for model in models if int(model.stem) >= since])
    found: dict[str, list[float]] = {}
    for run, models in runs.items():
        line = [(float(model.stem), elo[model]) for model in models if model in elo]
        number = average_elo_over_end_of_run(line, 0, 60 * MINUTES)
        assert number is not None
        found.setdefault(run.name.partition("-")[0], []).append(number)
    for name, numbers in found.items():
        spread = f", spread {stdev(numbers):>4.0f}" if len(numbers) > 1 else ""
        print(f"{name:<12} {fmean(numbers):>6.0f} Elo{spread}:", *map(round, numbers))

    usual = found["usual"]
    high = [
        compare_mean_elo_of_runs("high", ours, others).verdict
        for ours in combinations(found["high"], RUNS)
        for others in combinations(usual, RUNS)
    ]
    equal = [
        compare_mean_elo_of_runs("same", ours, others).verdict
        for ours in combinations(usual, RUNS)
        for others in combinations([one for one in usual if one not in ours], RUNS)
    ]
    print(f"the high rate is found worse in {_share(high, 'worse')}, and better in {_share(high, 'better')}")
    print(f"equal settings are called different in {_share(equal, 'worse', 'better')}")
    single = fmean([fmean(found[name]) for name in RATES])
    print(f"populations are {fmean(found['population']) - single:+.0f} Elo from the mean of the three rates")


def _share(verdicts: Sequence[str], *wanted: str) -> str:
    count = sum(verdict in wanted for verdict in verdicts)
    return f"{count} of {len(verdicts)} choices ({count / len(verdicts):.0%})" if verdicts else "too few runs"


def _ratings(models: Iterable[Path]) -> dict[Path, float]:
    """Return each model's Elo rating, from games against a sample of the models of other runs."""
    game = games.load(strength.CONFIG)
    chosen = argparse.Namespace(device="cpu", threads=1)
    nets = {model: players.network(model, game, chosen) for model in models}
    pairs = [(a, b) for a, b in combinations(sorted(nets), 2) if a.parent != b.parent]
    drawn = Random(1).sample(pairs, min(len(pairs), OPPONENTS * len(nets) // 2))
    met = [matches.play((str(a), str(b)), (nets[a], nets[b]), GROUPS, seed) for seed, (a, b) in enumerate(drawn)]
    return {Path(row.participant): row.elo for row in matches.rated(met)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("action", choices=("record", "read"))
    parser.add_argument("folder", type=Path)
    parser.add_argument("--at-once", type=int, default=2)
    chosen = parser.parse_args()
    if chosen.action == "record":
        record(chosen.folder, chosen.at_once)
    else:
        read(chosen.folder)


if __name__ == "__main__":
    main()

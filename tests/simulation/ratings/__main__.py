"""`make simulate-ratings ARGS="--seeds 20"`: print how close the ratings of simulated runs are to the truth."""

from __future__ import annotations

import argparse
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context
from statistics import pstdev

from tests.simulation.ratings.known_strengths import GAINS
from tests.simulation.ratings.outcomes import average_outcomes, list_scenarios, simulate_run


def main() -> None:
    parser = argparse.ArgumentParser(prog="make simulate-ratings", description=__doc__)
    parser.add_argument("--generations", type=int, nargs="+", choices=list(GAINS), default=list(GAINS))
    parser.add_argument("--seeds", type=int, default=20)
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--jobs", type=int, default=2)
    args = parser.parse_args()
    seeds = range(args.first_seed, args.first_seed + args.seeds)
    print("generations  shape    players  promote  true gain  reported  spread  accurate runs  within interval")
    with ProcessPoolExecutor(args.jobs, get_context("fork")) as pool:
        for generations in args.generations:
            for scenario in list_scenarios(generations):
                outcomes = list(pool.map(partial(simulate_run, scenario), seeds))
                mean = average_outcomes(outcomes)
                spread = pstdev(outcome.reported_gain - outcome.true_gain for outcome in outcomes)
                accurate_runs = f"{sum(outcome.is_gain_accurate for outcome in outcomes)} of {len(outcomes)}"
                print(
                    f"{generations:>11}  {scenario.shape:<7}  {scenario.players:>7}  {scenario.promote:<7}  "
                    f"{mean.true_gain:>+9.0f}  "
                    f"{mean.reported_gain:>+8.0f}  {spread:>6.0f}  {accurate_runs:>13}  {mean.coverage:>15.1%}",
                    flush=True,
                )


if __name__ == "__main__":
    main()

"""`make simulate-cluster`: run seeds of the whole-system simulation, and report those that violate an assertion."""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from multiprocessing import get_context

from tests.simulation.cluster.reverts import REVERTS, revert_fix
from tests.simulation.cluster.run import Outcome, simulate


def main(arguments: list[str] | None = None) -> int:
    options = _parse_options(arguments)
    seeds = range(options.first_seed, options.first_seed + options.seeds)
    if options.seed is not None:
        seeds = range(options.seed, options.seed + 1)
    return _run_seeds(seeds, options)


def _parse_options(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.cluster", description=__doc__)
    parser.add_argument("--seeds", type=int, default=40, help="the number of seeds")
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--seed", type=int, help="run only this seed, and print its faults, commands and alerts")
    parser.add_argument("--hours", type=float, default=12, help="virtual hours with faults in each run")
    parser.add_argument("--jobs", type=int, default=2, help="the number of processes")
    parser.add_argument("--counts", action="store_true", help="print how often each fault and command happened")
    parser.add_argument("--revert", choices=REVERTS, metavar="FAULT", help=f"revert a fix: {', '.join(REVERTS)}")
    options = parser.parse_args(arguments)
    if min(options.seeds, options.jobs, options.hours) <= 0:
        parser.error("--seeds, --jobs and --hours must be greater than 0")
    return options


def _run_seeds(seeds: range, options: argparse.Namespace) -> int:
    started_s = time.time()
    counts: Counter[str] = Counter()
    passed = failed = 0
    with ProcessPoolExecutor(options.jobs, get_context("fork")) as pool:
        for outcome in pool.map(partial(_run_seed, options), seeds):
            counts += outcome.counts
            if outcome.findings:
                failed += 1
                _print_findings(outcome, options)
            else:
                passed += 1
    if options.counts:
        print("\n".join(f"{count:>9,}  {name}" for name, count in sorted(counts.items())))
    print(f"{passed + failed} seeds of {options.hours:g} virtual hours in {time.time() - started_s:.0f} s")
    print(f"simulation: {passed} passed, {failed} failed")
    return int(failed > 0)


def _run_seed(options: argparse.Namespace, seed: int) -> Outcome:
    with revert_fix(options.revert):
        return simulate(seed, options.hours, None if options.seed is None else partial(print, flush=True))


def _print_findings(outcome: Outcome, options: argparse.Namespace) -> None:
    revert = f" --revert {options.revert}" if options.revert else ""
    print(f"seed {outcome.seed} failed: {outcome.scenario}")
    print("\n".join(map(str, outcome.findings)))
    print(f"  to reproduce: python -m tests.simulation.cluster --seed {outcome.seed} --hours {options.hours:g}{revert}")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())

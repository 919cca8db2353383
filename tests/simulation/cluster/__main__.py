"""`make simulate-cluster`: run seeds of the whole-system simulation, and report those that violate an assertion."""

from __future__ import annotations

import argparse
import math
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from tests.simulation.cluster.reverts import REVERTS, find_failing_seed, revert_fix
from tests.simulation.cluster.run import Outcome, simulate


def main(arguments: list[str] | None = None) -> int:
    options = _parse_options(arguments)
    seeds = range(options.first_seed, options.first_seed + options.seeds)
    if options.proof:
        return _prove_detection(seeds, options)
    return _run_seeds(seeds if options.seed is None else range(options.seed, options.seed + 1), options)


def _parse_options(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.cluster", description=__doc__)
    parser.add_argument("--seeds", type=int, default=40, help="the number of seeds")
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--seed", type=int, help="run only this seed, and print its faults, commands and alerts")
    parser.add_argument("--hours", type=float, default=12, help="virtual hours with faults in each run")
    parser.add_argument("--jobs", type=int, default=2, help="the number of processes")
    parser.add_argument("--max-seconds", type=float, default=math.inf, help="start no seed after this time")
    parser.add_argument("--counts", action="store_true", help="print how often each fault and command happened")
    parser.add_argument("--revert", choices=REVERTS, metavar="FAULT", help=f"revert a fix: {', '.join(REVERTS)}")
    parser.add_argument("--proof", action="store_true", help="revert each fix, and print the first seed that fails")
    options = parser.parse_args(arguments)
    if min(options.seeds, options.jobs, options.hours, options.max_seconds) <= 0:
        parser.error("--seeds, --jobs, --hours and --max-seconds must be greater than 0")
    if options.proof and (options.seed is not None or options.counts or options.max_seconds < math.inf):
        parser.error("--proof cannot be combined with --seed, --counts or --max-seconds")
    return options


def _run_seeds(seeds: range, options: argparse.Namespace) -> int:
    started_s = time.time()
    counts: Counter[str] = Counter()
    passed = failed = 0
    with ProcessPoolExecutor(options.jobs) as pool:
        outcomes = pool.map(partial(_run_seed, options, started_s + options.max_seconds), seeds)
        for outcome in filter(None, outcomes):
            counts += outcome.counts
            if outcome.findings:
                failed += 1
                _print_findings(outcome, options)
            else:
                passed += 1
    if options.counts:
        print("\n".join(f"{count:>9,}  {name}" for name, count in sorted(counts.items())))
    print(f"{passed + failed} seeds of {options.hours:g} virtual hours in {time.time() - started_s:.0f} s")
    print(f"simulation: {passed} passed, {failed} failed, {len(seeds) - passed - failed} skipped")
    return int(failed > 0)


def _run_seed(options: argparse.Namespace, deadline_s: float, seed: int) -> Outcome | None:
    if time.time() > deadline_s:
        return None
    with revert_fix(options.revert):
        return simulate(seed, options.hours, None if options.seed is None else partial(print, flush=True))


def _print_findings(outcome: Outcome, options: argparse.Namespace) -> None:
    revert = f" --revert {options.revert}" if options.revert else ""
    print(f"seed {outcome.seed} failed: {outcome.scenario}")
    print("\n".join(map(str, outcome.findings)))
    print(f"  to reproduce: python -m tests.simulation.cluster --seed {outcome.seed} --hours {options.hours:g}{revert}")
    sys.stdout.flush()


def _prove_detection(seeds: range, options: argparse.Namespace) -> int:
    faults = [options.revert] if options.revert else list(REVERTS)
    undetected = 0
    with ProcessPoolExecutor(options.jobs) as pool:
        outcomes = pool.map(partial(find_failing_seed, seeds=seeds, hours=options.hours), faults)
        for fault, outcome in zip(faults, outcomes, strict=True):
            if outcome is None:
                undetected += 1
                print(f"{fault}: NOT DETECTED in {len(seeds)} seeds", flush=True)
            else:
                print(f"{fault}: seed {outcome.seed}\n{outcome.findings[0]}", flush=True)
    print(f"proof: {len(faults) - undetected} passed, {undetected} failed")
    return int(undetected > 0)


if __name__ == "__main__":
    sys.exit(main())

"""Run simulation seeds and report which ones fail."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Iterable, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from multiprocessing import get_context

from tests.simulation.raft.failed_seeds import FAILED_SEEDS
from tests.simulation.raft.run import Options, Outcome, simulate
from tests.simulation.raft.shrink import shrink
from tests.simulation.raft.switches import BY_MESSAGES, SWITCHES

TRACE_LINES = 60
#: The number of seeds between progress reports.
REPORT_EVERY = 100


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.raft", description=__doc__)
    parser.add_argument("--seeds", type=int, default=40, help="how many")
    parser.add_argument("--first-seed", type=int, default=1)
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1)
    parser.add_argument("--seconds", type=float, default=20.0, help="virtual seconds of one run")
    parser.add_argument("--seed", type=int, help="run this one alone")
    parser.add_argument("--once-broken", action="store_true", help="run the seeds that once broke")
    parser.add_argument("--trace", action="store_true", help="print what happens in --seed")
    parser.add_argument(
        "--only", type=parse_numbers, help="of the seed's faults those with these numbers: 3,7,8 or none"
    )
    parser.add_argument("--faults", type=parse_names, default=(), help="kinds of faults: crash,partition")
    parser.add_argument("--voters", type=int, default=0, help="3 or 5; left out, the seed chooses")
    parser.add_argument("--held-up", type=float, default=0.0, help="turns pause for up to so long, in seconds")
    parser.add_argument("--gangs", action="store_true", help="also run work items that need two nodes")
    parser.add_argument("--old-log", action="store_true", help="start from the log of a cluster that needs an upgrade")
    parser.add_argument("--disable", type=parse_names, default=(), help=f"switch corrections off: {','.join(SWITCHES)}")
    parser.add_argument("--whole", action="store_true", help="do not look for a shorter run that fails too")
    parser.add_argument(
        "--proof", action="store_true", help="switch off one correction after the other, or those of --disable"
    )
    args = parser.parse_args()
    if os.environ.get("PYTHONHASHSEED") != "0":
        # Sets of nodes iterate in hash order, and the order changes a run.
        os.environ["PYTHONHASHSEED"] = "0"
        os.execv(sys.executable, [sys.executable, "-m", "tests.simulation.raft", *sys.argv[1:]])
    if args.proof:
        return prove_corrections_are_needed(args.seeds, args.first_seed, args.disable)
    if args.once_broken:
        started = time.perf_counter()
        return print_summary(list(map(rerun_failed_seed, FAILED_SEEDS)), time.perf_counter() - started)
    options = Options(
        args.seconds, args.faults, args.only, args.disable, args.voters, args.held_up, args.gangs, args.old_log
    )
    seeds = range(args.first_seed, args.first_seed + args.seeds) if args.seed is None else [args.seed]
    run = partial(simulate, options=options, trace=args.trace)
    started = time.perf_counter()
    outcomes: list[Outcome] = []
    with ExitStack() as stack:
        if args.jobs == 1 or len(seeds) == 1:
            ended: Iterable[Outcome] = map(run, seeds)
        else:
            ended = stack.enter_context(ProcessPoolExecutor(args.jobs, get_context("fork"))).map(run, seeds)
        for outcome in ended:
            outcomes.append(report_outcome(outcome, options, args.whole or args.trace))
            if len(outcomes) % REPORT_EVERY == 0:
                print(
                    f"{len(outcomes)} of {len(seeds)} seeds, {sum(bool(o.broken) for o in outcomes)} broken", flush=True
                )
    return print_summary(outcomes, time.perf_counter() - started)


def parse_names(text: str) -> tuple[str, ...]:
    return tuple(name for name in text.split(",") if name)


def parse_numbers(text: str) -> tuple[int, ...]:
    return () if text == "none" else tuple(int(number) for number in text.split(","))


def report_outcome(outcome: Outcome, options: Options, whole: bool) -> Outcome:
    """Print the shortest run that still fails, and the command that reproduces it."""
    if outcome.broken:
        print(f"seed {outcome.seed} broke: {outcome.broken}", flush=True)
        shown = options
        shortest = outcome
        if not whole:
            shortest, shown = shrink(outcome, options)
            print(f"    with {len(shown.plan(outcome.seed))} of {len(options.plan(outcome.seed))} faults:")
        for line in shortest.history[-TRACE_LINES:]:
            print(f"    {line}")
        print(
            f"    again: python -m tests.simulation.raft --seed {outcome.seed}{shown.as_arguments()} --trace",
            flush=True,
        )
    return outcome


def rerun_failed_seed(what: str) -> Outcome:
    """Rerun a seed that failed in the past."""
    seed, options = FAILED_SEEDS[what]
    outcome = simulate(seed, options)
    if outcome.broken:
        print(f"It is back: {what}")
    return report_outcome(outcome, options, whole=True)


def prove_corrections_are_needed(seeds: int, first_seed: int, only: Sequence[str]) -> int:
    """Find, for each correction, the first seed that fails without it. Return 1 if a correction has no such seed.

    The same seed must pass with the correction enabled. Corrections that no run can exercise are covered by tests that
    send the messages that break pysyncobj.
    """
    missed = 0
    print(f"{'off':11} {'seed':>4} {'found at':>10}  {'without it':<46} what noticed", flush=True)
    for name, switch in SWITCHES.items():
        if only and name not in only:
            continue
        options = Options(kinds=switch.kinds, size=switch.size, disabled=(name,), held_up_s=switch.held_up_s)
        runs = (simulate(seed, options) for seed in range(first_seed, first_seed + seeds))
        caught = next((outcome for outcome in runs if outcome.broken), None)
        if caught is None:
            missed += 1
            print(f"{name:11} {'-':>4} {'-':>10}  {switch.description:<46} nothing in {seeds} seeds", flush=True)
            continue
        control = simulate(caught.seed, replace(options, disabled=())).broken
        missed += control is not None
        noticed = f"{caught.broken}" + (f"; BUT WITH THE CORRECTION: {control}" if control else "")
        print(f"{name:11} {caught.seed:>4} {caught.virtual_s:>8.1f} s  {switch.description:<46} {noticed}", flush=True)
    for name, (description, tests) in BY_MESSAGES.items():
        if only and name not in only:
            continue
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", tests]
        ran = subprocess.run(command, capture_output=True, text=True, check=False)
        missed += ran.returncode != 0
        result = (ran.stdout.strip().splitlines() or [ran.stderr])[-1].partition(" in ")[0]
        print(f"{name:11} {'-':>4} {'messages':>10}  {description:<46} {result}: {tests}", flush=True)
    return 1 if missed else 0


def print_summary(outcomes: list[Outcome], wall_s: float) -> int:
    """Print a one-line summary of all runs and return the exit code."""
    broken = [o for o in outcomes if o.broken]
    virtual = sum(o.virtual_s for o in outcomes)
    cpu = sum(o.cpu_s for o in outcomes)
    counted = ", ".join(f"{sum(o.counts[name] for o in outcomes)} {name}" for name in outcomes[0].counts)
    print(
        f"{len(outcomes)} seeds, {len(broken)} broken; {virtual:.0f} virtual s in {cpu:.1f} CPU s "
        f"({virtual / max(cpu, 1e-9):.1f} x), {wall_s:.1f} s on the wall; {counted}"
    )
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())

"""Loses one machine in each of several clusters, and prints the seconds until the interrupted work runs again."""

from __future__ import annotations

import argparse
import multiprocessing
import shutil
import signal
import sys
import tempfile
import traceback
from collections.abc import Callable
from functools import partial
from multiprocessing.connection import wait
from multiprocessing.process import BaseProcess
from pathlib import Path

from tests.system.nemesis import network
from tests.system.recovery.commands import measure_commands
from tests.system.recovery.pipelines import measure_pipelines
from tests.system.recovery.site import FAULTS, ROLES, VOTER_ROLES

#: In these cases the machine returns after two minutes. They start first, because they take the longest.
RETURNING = (("leader", "cut-off"), ("follower", "frozen"), ("ephemeral", "cut-off"))
#: Without these cases, each role is still lost once with its connections closing, and once silently.
OPTIONAL_CASES = ("leader-frozen", "voter-cut-off", "follower-cut-off", "ephemeral-frozen", "commands-voter-cut-off")


def build_cases() -> dict[str, Callable[[Path], dict[str, float]]]:
    cases = {}
    for role, fault in (*RETURNING, *((role, fault) for fault in FAULTS for role in ROLES)):
        returns = (role, fault) in RETURNING
        cases[f"{role}-{fault}"] = partial(measure_pipelines, role=role, fault=fault, returns=returns)
    for role in VOTER_ROLES:
        for fault in ("destroyed", "cut-off"):
            cases[f"commands-{role}-{fault}"] = partial(measure_commands, role=role, fault=fault)
    return cases


def run_case(name: str, keep: bool) -> bool:
    """Print the times of a case or its error, and return whether the case passed."""
    folder = Path(tempfile.mkdtemp(prefix=f"recovery-{name}-"))
    try:
        times = build_cases()[name](folder)
    except Exception:  # noqa: BLE001 - the other cases continue.
        print(f"{name}: FAILED; the logs are in {folder}\n{traceback.format_exc()}", flush=True)
        return False
    details = "".join(f"\n    {work:24}{seconds:5.1f} s" for work, seconds in times.items() if len(times) > 1)
    print(f"{name}: {max(times.values()):.1f} s{details}", flush=True)
    if not keep:
        shutil.rmtree(folder)
    return True


def run_cases(names: list[str], clusters: int, keep: bool) -> list[bool]:
    """Run each case in a new process, which moves into the network of its cluster.

    A pool would keep idle workers, and one of those can miss its termination signal and hang the run.
    """
    context = multiprocessing.get_context("fork")
    processes: list[BaseProcess] = []
    for name in names:
        while len(sentinels := [process.sentinel for process in processes if process.is_alive()]) >= clusters:
            wait(sentinels)
        processes.append(context.Process(target=lambda name=name: sys.exit(not run_case(name, keep)), daemon=True))
        processes[-1].start()
    for process in processes:
        process.join()
    return [process.exitcode == 0 for process in processes]


def main() -> int:
    cases = build_cases()
    parser = argparse.ArgumentParser(prog="python -m tests.system.recovery", description=__doc__)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"any of {', '.join(cases)}")
    parser.add_argument("--all", action="store_true", help=f"also run {', '.join(OPTIONAL_CASES)}")
    parser.add_argument("--clusters", type=int, default=4, help="the number of cases that run at the same time")
    parser.add_argument("--keep", action="store_true", help="also keep the logs of cases that pass")
    args = parser.parse_args()
    if unknown := set(args.cases) - set(cases):
        parser.error(f"unknown case {', '.join(sorted(unknown))}; choose from {', '.join(cases)}")
    if reason := network.missing():
        parser.error(f"cannot run the check: {reason}")
    names = args.cases or [name for name in cases if args.all or name not in OPTIONAL_CASES]
    network.sweep()
    # The cases inherit this handler, so that they stop their nodes when this process exits and terminates them.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    results = run_cases(names, args.clusters, args.keep)
    print(f"{sum(results)} of {len(results)} cases passed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())

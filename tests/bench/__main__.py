"""Runs `make bench`: measures this project and the reference systems in one run and compares them. Takes 10 minutes.

    python -m tests.bench [PART ...]

Default parts: etcd propose cluster postgres failover feed heartbeats

Parts that run only when named, each with its own table: state_machine api_requests executor million transfers
dashboard growth aged_state placing answers write_cost small_files large_files backup short_jobs sweeps
interfaces transfers_and_listings
"""

from __future__ import annotations

import importlib
import sys

from tests.bench.results import Results, machine

PARTS = ("etcd", "propose", "cluster", "postgres", "failover", "feed", "heartbeats")
ALONE = (
    "state_machine",
    "api_requests",
    "executor",
    "million",
    "transfers",
    "small_files",
    "large_files",
    "backup",
    "dashboard",
    "growth",
    "aged_state",
    "placing",
    "answers",
    "write_cost",
    "sweeps",
    "short_jobs",
    "interfaces",
    "transfers_and_listings",
)


def main() -> None:
    chosen = sys.argv[1:] or [*PARTS, "state_machine"]
    unknown = [name for name in chosen if name not in PARTS + ALONE]
    if unknown:
        sys.exit(f"no benchmark is called {', '.join(unknown)}; there are {', '.join(PARTS + ALONE)}")
    print(machine(), flush=True)
    results = Results()
    for name in chosen:
        print(f"\n== {name}", flush=True)
        part = importlib.import_module(f"tests.bench.{name}")
        if name in ALONE:
            sys.argv = [name]
            part.main()
            continue
        try:
            part.run(results)
        except AssertionError as error:
            # If a part fails on a busy machine, still report the results of the other parts.
            results.not_measured(f"{name} failed: {error}")
    if results.figures:
        print(f"\n{results.table()}")


if __name__ == "__main__":
    main()

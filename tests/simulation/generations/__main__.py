"""Simulates a config for thousands of generations, and fails if a figure is outside its bounds."""

from __future__ import annotations

import argparse
import gc
import sys
import time
from itertools import product

from tests.simulation.generations.phases import WORKLOADS, run_all_phases, run_until_plateau

#: The result of `tests.bench.model_scatter` for a mature Othello config.
MEASURED_SCATTER_ELO = 15


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.generations", description=__doc__)
    parser.add_argument("--workloads", nargs="+", choices=[*WORKLOADS, "plateau"], default=["othello", "plateau"])
    parser.add_argument("--seeds", type=int, nargs="+", default=[1])
    parser.add_argument("--generations", type=int, default=2_000, help="the generations before the first fault")
    parser.add_argument(
        "--scatter", type=float, default=MEASURED_SCATTER_ELO, help="the standard deviation of a model's Elo"
    )
    options = parser.parse_args()
    has_failed = False
    for name, seed in product(options.workloads, options.seeds):
        print(f"== {name}, seed {seed}")
        start_s = time.process_time()
        if name == "plateau":
            figures = run_until_plateau(seed, options.scatter)
        else:
            figures = run_all_phases(WORKLOADS[name](), seed, options.generations, options.scatter)
        for figure in figures:
            failure = "" if figure.is_acceptable else f"  FAILED: expected {figure.minimum:g} to {figure.maximum:g}"
            print(f"{figure.name:60}{figure.value:8.1f}{failure}", flush=True)
            has_failed |= not figure.is_acceptable
        print(f"{'CPU seconds':60}{time.process_time() - start_s:8.1f}")
        gc.collect()
    return int(has_failed)


if __name__ == "__main__":
    gc.disable()  # A run creates few cycles, so one collection after it suffices.
    sys.exit(main())

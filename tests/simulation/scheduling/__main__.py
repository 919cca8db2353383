"""`make simulate-scheduling`: simulate a fleet of mixed GPUs for several hours of virtual time."""

from __future__ import annotations

import argparse
from pathlib import Path

from tests.simulation.scheduling.long_run import LongRun
from tests.simulation.scheduling.simulation import DEFAULT, Simulation, read


def main() -> None:
    parser = argparse.ArgumentParser(prog="make simulate-scheduling", description=__doc__)
    parser.add_argument("--fleet", type=Path, default=DEFAULT, help="the machines, as in fleet.toml")
    parser.add_argument("--hours", type=float, default=12)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--branches", type=int, default=0, help="so many ways of learning beside hex8_2p, after an hour"
    )
    parser.add_argument("--days", type=int, default=0, help="make the long run of so many days, such as 60, instead")
    options = parser.parse_args()
    if options.days:
        for line in LongRun(options.seed).report_days(options.days):
            print(line, flush=True)
        return
    simulation = Simulation(read(options.fleet), options.seed)
    if options.branches:
        simulation.run_until_hour(min(1, options.hours))
        simulation.branch("hex8_2p", [f"way-{n}" for n in range(1, options.branches + 1)], hours=10)
    simulation.run_until_hour(options.hours)
    print(simulation.report())


if __name__ == "__main__":
    main()

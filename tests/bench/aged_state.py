"""The cost of months of training: the controllers' time on the consensus thread, or the resources of real nodes.

    python -m tests.bench.aged_state [--models 6000] [--files 30000]
    python -m tests.bench.aged_state --workload project --days 1 90 [--machines 40] [--followers 10] [--details]

In the first form, the state has one config with `target_elo`, 8 GPUs, and the given numbers of models and game files. A
match is recorded before every pass, so that no pass can use a cached result. Times are CPU time, over 5 passes.

The second form loads the history of a workload into real nodes, and needs up to 12 GB of memory.
"""

from __future__ import annotations

import argparse
import gc
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.target_elo import collect_rating_inputs
from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.matches import RecordMatch
from statemachine.entries import encode_entry
from statemachine.errors import Done
from statemachine.machine import StateMachine
from statemachine.settings import codec as settings_codec
from statemachine.state import State
from statemachine.types import MatchResult, Tally
from tests.bench.aged_figures import AgedCluster
from tests.bench.aged_history import add_history
from tests.bench.aged_sample import GENERATIONS_PER_DAY, MAX_DAYS, WORKLOADS, simulate_sample
from tests.bench.results import machine as hardware
from tests.support.extensions import ALL_POLICIES, collect_all_alerts
from tests.support.large_states import HARNESS, ClusterSize, build_aged_state, list_config_keys

PASSES = 5


def aged_state(models: int = 6_000, files: int = 30_000) -> StateMachine:
    """Build the state, with a `target_elo` that the champion has not reached."""
    size = ClusterSize(nodes=2, gpus=4, configs=1, models=models, matches=12 * models, waiting=20, files=files)
    machine = build_aged_state(size)
    (key,) = list_config_keys(size)
    config = replace(machine.state.configs()[key], target_elo=4_000)
    _apply(machine, ChangeSetting(f"config/{key}", settings_codec.encode(config)))
    return machine


def _apply(machine: StateMachine, command: Command) -> None:
    (result,) = machine.apply(machine.index + 1, 1, encode_entry(1, 0, [encode_command(command)]))
    assert isinstance(result, Done), result


def pass_times_ms(machine: StateMachine, controller: Callable[[State], object]) -> list[float]:
    """Time the passes of one controller, without applying its commands."""
    ((key, champion),) = machine.state.index.champions.items()
    result = MatchResult(f"{champion}@{HARNESS}", "random", (Tally(1, 1, 3, 1, 0),))
    times = []
    for _ in range(PASSES):
        _apply(machine, RecordMatch(f"match-{machine.index}", key, result))
        start = time.process_time()
        controller(machine.state)
        times.append(1_000 * (time.process_time() - start))
    return times


def print_figures_of_nodes(options: argparse.Namespace) -> None:
    sample = simulate_sample(options.workload, options.machines)
    generations_per_day = GENERATIONS_PER_DAY.get((options.workload, options.machines), 0)
    for days in options.days:
        tables = add_history(sample, days, generations_per_day, has_details=options.details)
        gc.freeze()
        files = len(tables["artifacts"])
        print(f"\n| {options.workload}, {len(tables['models']):,} models, {files:,} files | day {days} |\n|---|--:|")
        with tempfile.TemporaryDirectory() as folder:
            for name, value in AgedCluster(tables, Path(folder), options.followers).measure():
                print(f"| {name} | {value:,.1f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--models", type=int, default=6_000)
    parser.add_argument("--files", type=int, default=30_000)
    parser.add_argument("--workload", choices=WORKLOADS)
    parser.add_argument("--days", type=int, nargs="+", choices=range(1, MAX_DAYS), default=[1, 90], metavar="DAYS")
    parser.add_argument("--machines", type=int, default=40)
    parser.add_argument("--followers", type=int, default=10, help="the number of followers that join at once")
    parser.add_argument("--details", action="store_true", help="retain as much as a cluster from feature level 7")
    options = parser.parse_args()
    print(hardware())
    if options.workload:
        print_figures_of_nodes(options)
        return
    machine = aged_state(options.models, options.files)
    # A node freezes its loaded state too, so that full collections do not scan it.
    gc.freeze()
    controllers = {name: controller for name, (controller, _) in ALL_POLICIES.items()}
    print("| controller | median, ms | maximum, ms |\n|---|---|---|")
    for name, controller in {
        **controllers,
        "target_elo": collect_rating_inputs,
        "alerts": collect_all_alerts,
    }.items():
        times = pass_times_ms(machine, controller)
        print(f"| {name} | {statistics.median(times):.1f} | {max(times):.1f} |")


if __name__ == "__main__":
    main()

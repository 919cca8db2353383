"""Estimates how busy self-play jobs keep a SIMULATED GPU of an H100's estimated speed.

    python -m tests.bench.gpu_feed [--games N] [--batch N] [--serial]
    python -m tests.bench.gpu_feed --openspiel othello [--games N] [--batch N] [--depth N] [--keep DIR]

Real self-play runs from its first move to its last. A table lookup replaces the network. The CPU time between the calls
of the network is recorded. The recording is then replayed in virtual time with one core for each process, so other load
does not affect the result.

By default, one, two and three jobs of `square19_2p` with the fleet profile's settings share the device. With
--openspiel, one job with 8 cores and the default GPU settings is compared with the job of release 0.7.0.
"""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path

import numpy as np

from executors.workloads import games, players, selfplay
from executors.workloads.contract import StopSignal
from ringrift_cluster.config.settings_profiles import fleet_hyperparameters
from tests.bench import gpu_feed_openspiel
from tests.bench.gpu_feed_job import OutputTable, RecordingNetwork
from tests.bench.gpu_feed_replay import SimulatedGpu, busy_share

CONFIG = "square19_2p"


def measure_builtin_game(args: argparse.Namespace) -> None:
    sizes = fleet_hyperparameters("square19", 2)
    game_count, batch = args.games or sizes.games_between, args.batch or sizes.concurrent_games
    game = games.load(CONFIG)
    gpu = SimulatedGpu.for_network(game.height * game.width, sizes.channels, sizes.blocks)
    options = selfplay.parser().parse_args(["--config", CONFIG, "--simulations", str(sizes.simulations)])
    network, generator = RecordingNetwork(OutputTable(game)), np.random.default_rng(1)
    engine = players.search_engine(game, network.__call__ if args.serial else network, generator, options)
    recorder, seating = selfplay.Recorder(game, 1, game_count), selfplay.Seating(game, [engine])
    for _ in selfplay.play(game, seating, recorder, game_count, batch, sizes.selfplay_plies, generator, StopSignal()):
        pass
    moves = len(recorder.drain())
    network.record(-1, 0)
    events = network.events
    positions, cpu_s = sum(event.positions for event in events), sum(event.cpu_s for event in events)
    print(f"{game_count} games, {batch} at a time, {moves / game_count:.0f} moves per game, {positions:,} positions")
    print(f"{positions / (len(events) // 2):.0f} positions per call, {1e6 * cpu_s / positions:.1f} CPU us per position")
    for jobs in (1, 2, 3):
        print(
            f"{jobs} at a time: SIMULATED device {busy_share(gpu, events, jobs, 0):.0%} busy, "
            f"{busy_share(gpu, events, jobs, args.startup):.0%} with {args.startup:g} s between jobs"
        )


def measure_openspiel_game(args: argparse.Namespace) -> None:
    with tempfile.TemporaryDirectory() as temporary_dir:
        directory = (args.keep or Path(temporary_dir)).resolve()
        directory.mkdir(parents=True, exist_ok=True)
        share_games = gpu_feed_openspiel.record_jobs(args.openspiel, directory, args.games, args.batch, args.depth)
        gpu_feed_openspiel.report_comparison(args.openspiel, directory, share_games, args.startup)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    game_options = parser.add_mutually_exclusive_group()
    game_options.add_argument("--openspiel", help="an OpenSpiel game, such as othello")
    game_options.add_argument("--serial", action="store_true", help="do not overlap the search with inference")
    parser.add_argument("--games", type=int, help="default: the job size on a fast GPU")
    parser.add_argument("--batch", type=int, help="default: that of the default settings")
    parser.add_argument("--depth", type=int, help="simulations per move with --openspiel (default: the lowest)")
    parser.add_argument("--startup", type=float, default=10, help="seconds between two jobs in the same slot")
    parser.add_argument("--keep", type=Path, help="a new directory in which --openspiel keeps its recordings")
    args = parser.parse_args()
    if args.openspiel:
        measure_openspiel_game(args)
    else:
        measure_builtin_game(args)


if __name__ == "__main__":
    main()

"""Compares the strength per CPU minute with that of release 0.5.0, and with GRhino or GNU Go.

    python -m tests.bench.openspiel_strength GAME [--directory DIR] [--seed 1] [--minutes 5] [--engine-games 100]
    python -m tests.bench.openspiel_strength GAME --start-from RECORDS
    python -m tests.bench.openspiel_strength GAME --set NAME=VALUE [--set ...]

Each release trains in a real cluster of one voter and one follower with one CPU slot, with default settings. Minutes
are the CPU time of both nodes and all their jobs. The two champions then play each other. For a match against the
outside engine, the current code trains three times as long. All models search with 64 simulations.

With --start-from, the current code trains with and without imported games instead. The import counts as CPU time.
With --set, it trains with these values and with the defaults at the same time, and both champions also play the engine.

The champions are kept in DIR, and a training run whose champions are already there is not repeated.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np

from executors.workloads import evaluation, games
from executors.workloads.contract import StopSignal
from executors.workloads.games.openspiel import OpenSpielGame
from tests.bench import gtp_opponents
from tests.bench.openspiel import KEY, SIMULATIONS, cpu_seconds, searching_player
from tests.compat.upgrade import unpack
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

RELEASE = "8e63233"
ROOT = Path(__file__).parents[2]
PAIRS, OPENING_PLIES = 100, 4
POLL_S = 1
LONG_RUN_FACTOR = 3


def train_champions(
    key: str,
    rules: str,
    tree: Path,
    files_by_minutes: dict[float, Path],
    records: Path | None = None,
    values: Sequence[str] = (),
) -> None:
    """Train with the code in `tree`, and save the champion after each number of CPU minutes."""
    with tempfile.TemporaryDirectory(prefix="strength-") as folder:
        cluster = TestCluster(Path(folder), voters=1, followers=1, cpu_slots=1)
        cluster.configure_nodes()
        for node in cluster.nodes.values():
            node.launcher = ("env", "-C", str(tree), f"PYTHONPATH={tree}")
        voter = next(iter(cluster.nodes.values()))

        def run_command(*words: str) -> None:
            command = [*voter.launcher, f"RINGRIFT_API={voter.url}", sys.executable, "-m", "ringrift_cluster", *words]
            subprocess.run(command, check=True)

        try:
            for node in cluster.nodes.values():
                node.start()
            wait_until(lambda: voter.get("/status")["ready"], "the voter to be ready")
            run_command("configs", "create", key, "--openspiel", rules, *values)
            before_import = os.times()
            if records:
                run_command("games", "add", key, str(records))
            import_seconds = sum(os.times()[2:4]) - sum(before_import[2:4])
            for minutes, path in sorted(files_by_minutes.items()):
                while cpu_seconds(cluster) + import_seconds < 60 * minutes:
                    time.sleep(POLL_S)  # The cluster trains in real time.
                print(f"the champion after {cpu_seconds(cluster) + import_seconds:.0f} CPU seconds:", flush=True)
                run_command("models", "get", key, "--out", str(path))
            run_command("elo", key)
        finally:
            cluster.stop()


def play_models(
    game: OpenSpielGame, model: Path, opponent: Path, pairs: int = PAIRS, simulations: int = SIMULATIONS
) -> gtp_opponents.MatchResult:
    """Play each random opening twice, once with each color."""
    openings = gtp_opponents.deal_openings(game, pairs, OPENING_PLIES, 0).take(np.arange(pairs).repeat(2))
    seats = np.tile(evaluation.seatings(2), (pairs, 1))
    engines = (searching_player(game, path, simulations) for path in (model, opponent))
    winner = evaluation.play_out(game, openings, seats, *engines, StopSignal())
    points = np.where(winner == evaluation.DRAW, 0.5, seats[np.arange(2 * pairs), winner])
    return gtp_opponents.MatchResult(opponent.stem, tuple(map(tuple, points.reshape(-1, 2).tolist())), Counter())


def compare_releases(rules: str, directory: Path, seed: int, minutes: float, engine_games: int) -> None:
    key = f"{KEY}{seed}"  # The seeds of all jobs derive from the config's name.
    game = games.load(key, rules)
    plays_engine = engine_games and gtp_opponents.find_opponent(game)
    released, current, longer = (directory / f"{name}-{seed}.pt" for name in ("release", "current", "current-longer"))
    if not released.exists():
        with tempfile.TemporaryDirectory(prefix="release-") as folder:
            train_champions(key, rules, unpack(RELEASE, Path(folder) / "tree"), {minutes: released})
    files_by_minutes = {minutes: current} | ({LONG_RUN_FACTOR * minutes: longer} if plays_engine else {})
    if not all(path.exists() for path in files_by_minutes.values()):
        train_champions(key, rules, ROOT, files_by_minutes)
    print(f"RESULT {current.stem} against {released.stem}: {play_models(game, current, released)}", flush=True)
    if plays_engine:
        result = gtp_opponents.play_match(game, searching_player(game, longer), None, engine_games)
        print(f"RESULT {longer.stem} against {result.opponent}: {result}", flush=True)


def compare_starts(rules: str, directory: Path, seed: int, minutes: float, records: Path) -> None:
    key = f"{KEY}{seed}"
    imported, current = (directory / f"{name}-{seed}.pt" for name in ("imported", "current"))
    for path, start in ((imported, records.resolve()), (current, None)):
        if not path.exists():
            train_champions(key, rules, ROOT, {minutes: path}, start)
    result = play_models(games.load(key, rules), imported, current)
    print(f"RESULT {imported.stem} against {current.stem}: {result}", flush=True)


def compare_values(
    rules: str, directory: Path, seed: int, minutes: float, engine_games: int, values: list[str]
) -> None:
    key = f"{KEY}{seed}"
    changed, default = (directory / f"{name}-{seed}.pt" for name in (",".join(values), "default"))
    with ThreadPoolExecutor() as pool:
        runs = [
            pool.submit(train_champions, key, rules, ROOT, {minutes: path}, values=run_values)
            for path, run_values in ((changed, values), (default, []))
            if not path.exists()
        ]
    for run in runs:
        run.result()
    game = games.load(key, rules)
    print(f"RESULT {changed.stem} against {default.stem}: {play_models(game, changed, default)}", flush=True)
    if engine_games and gtp_opponents.find_opponent(game):
        for path in (changed, default):
            result = gtp_opponents.play_match(game, searching_player(game, path), None, engine_games)
            print(f"RESULT {path.stem} against {result.opponent}: {result}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("game", help="such as othello or go(board_size=7)")
    parser.add_argument("--directory", type=Path, metavar="DIR", help="default: a temporary directory")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--minutes", type=float, default=5)
    parser.add_argument("--engine-games", type=int, default=100, help="games against the outside engine; may be 0")
    parser.add_argument("--start-from", type=Path, metavar="RECORDS", help="a file or directory for `games add`")
    parser.add_argument("--set", action="append", metavar="NAME=VALUE", help="a value for `configs create`")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="champions-") as folder:
        directory = (args.directory or Path(folder)).resolve()
        directory.mkdir(parents=True, exist_ok=True)
        if args.start_from:
            compare_starts(args.game, directory, args.seed, args.minutes, args.start_from)
        elif args.set:
            compare_values(args.game, directory, args.seed, args.minutes, args.engine_games, args.set)
        else:
            compare_releases(args.game, directory, args.seed, args.minutes, args.engine_games)


if __name__ == "__main__":
    main()

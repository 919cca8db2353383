"""Compares the strength per CPU minute with that of release 0.4.0, and with GRhino or GNU Go.

    python -m tests.bench.openspiel_strength GAME [--directory DIR] [--minutes 15] [--engine-games 100]

Each release trains in a real cluster of one voter and one follower with one CPU slot, with default settings. Minutes
are the CPU time of both nodes and all their jobs. The current champion after a third of the time then plays the
release's final champion, and the final champions play the outside engine. All models search with 64 simulations.

The champions are kept in DIR, and a training run whose champions are already there is not repeated.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

import numpy as np

from executors.workloads import evaluation, games
from executors.workloads.contract import StopSignal
from executors.workloads.games.openspiel import OpenSpielGame
from statemachine.feature_levels import OPENSPIEL_GAMES
from tests.bench import gtp_opponents
from tests.bench.openspiel import KEY, cpu_seconds, searching_player
from tests.compat.upgrade import unpack
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

RELEASE = "8a3e49f"
ROOT = Path(__file__).parents[2]
PAIRS, OPENING_PLIES = 100, 4
POLL_S = 1


def train_champions(rules: str, tree: Path, files_by_minutes: dict[float, Path]) -> None:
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
            wait_until(lambda: voter.get("/status")["feature_level"] >= OPENSPIEL_GAMES, "the cluster's feature level")
            run_command("games", "create", KEY, "--openspiel", rules)
            for minutes, path in sorted(files_by_minutes.items()):
                while cpu_seconds(cluster) < 60 * minutes:
                    time.sleep(POLL_S)  # The cluster trains in real time.
                print(f"the champion after {cpu_seconds(cluster):.0f} CPU seconds:", flush=True)
                run_command("models", "get", KEY, "--out", str(path))
            run_command("elo", KEY)
        finally:
            cluster.stop()


def play_models(game: OpenSpielGame, model: Path, opponent: Path) -> gtp_opponents.MatchResult:
    """Play each random opening twice, once with each color."""
    openings = gtp_opponents.deal_openings(game, PAIRS, OPENING_PLIES, 0).take(np.arange(PAIRS).repeat(2))
    seats = np.tile(evaluation.seatings(2), (PAIRS, 1))
    engines = (searching_player(game, path) for path in (model, opponent))
    winner = evaluation.play_out(game, openings, seats, *engines, StopSignal())
    points = np.where(winner == evaluation.DRAW, 0.5, seats[np.arange(2 * PAIRS), winner])
    return gtp_opponents.MatchResult(opponent.stem, tuple(map(tuple, points.reshape(-1, 2).tolist())), Counter())


def compare_releases(rules: str, directory: Path, minutes: float, engine_games: int) -> None:
    released, early, final = (directory / f"{name}.pt" for name in ("release-final", "current-early", "current-final"))
    if not released.exists():
        with tempfile.TemporaryDirectory(prefix="release-") as folder:
            train_champions(rules, unpack(RELEASE, Path(folder) / "tree"), {minutes: released})
    if not final.exists():
        train_champions(rules, ROOT, {minutes / 3: early, minutes: final})
    game = games.load(KEY, rules)
    print(f"RESULT {early.stem} against {released.stem}: {play_models(game, early, released)}", flush=True)
    if not engine_games or not gtp_opponents.find_opponent(game):
        return
    for model in (final, released):
        result = gtp_opponents.play_match(game, searching_player(game, model), None, engine_games)
        print(f"RESULT {model.stem} against {result.opponent}: {result}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("game", help="such as othello or go(board_size=7)")
    parser.add_argument("--directory", type=Path, metavar="DIR", help="default: a temporary directory")
    parser.add_argument("--minutes", type=float, default=15)
    parser.add_argument("--engine-games", type=int, default=100, help="games against the outside engine; may be 0")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="champions-") as folder:
        directory = (args.directory or Path(folder)).resolve()
        directory.mkdir(parents=True, exist_ok=True)
        compare_releases(args.game, directory, args.minutes, args.engine_games)


if __name__ == "__main__":
    main()

"""Compares the ratings of a real training run with direct matches between its champions.

    python -m tests.bench.rating_accuracy GAME [--minutes 15] [--games 1000] [--state FILE]

A cluster of one voter and one follower with one CPU slot trains with default settings. Minutes are the CPU time of both
nodes and all their jobs. The last champion then plays the champions of the first quarter and the first half of the run,
with the search settings of the rated games. The ratings are read before those matches.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from tests.bench.openspiel import KEY, cpu_seconds
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

POLL_S = 1
RUN_FRACTIONS = (0.25, 0.5, 1.0)


def run_command(node: NodeProcess, *words: str) -> str:
    command = [sys.executable, "-m", "ringrift_cluster", *words, "--api", node.url]
    return subprocess.run(command, check=False, stdout=subprocess.PIPE, text=True).stdout


def read_champion_periods(node: NodeProcess) -> list[dict[str, Any]]:
    return node.get(f"/elo/champions?config={KEY}")["configs"][KEY]["periods"]


def train_champions(cluster: TestCluster, node: NodeProcess, minutes: float) -> list[str]:
    """Train until the time is used up, and return the champion at each of `RUN_FRACTIONS`."""
    champions = []
    for fraction in RUN_FRACTIONS:
        while cpu_seconds(cluster) < 60 * minutes * fraction:
            time.sleep(POLL_S)  # The cluster trains in real time.
        champions.append(read_champion_periods(node)[-1]["model"])
        run_command(node, "models", "pin", champions[-1])
    return champions


def compare_with_direct_match(node: NodeProcess, later: dict[str, Any], earlier: dict[str, Any], games: int) -> None:
    test_id = f"direct-g{earlier['generation']}"
    players = later["model"], earlier["model"]
    run_command(node, "tests", "start", KEY, *players, "--fixed", "--games", str(games), "--id", test_id, "--wait")
    match = node.get(f"/abtest/status?test_id={test_id}")
    print(
        f"RESULT g{later['generation']} ({later['elo']:.0f}) against g{earlier['generation']} ({earlier['elo']:.0f}): "
        f"the ratings differ by {later['elo'] - earlier['elo']:+.0f}; {match['games']} direct games give "
        f"{match['elo']:+.0f} ({match['elo_low']:+.0f} to {match['elo_high']:+.0f})",
        flush=True,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("game", help="such as othello or go(board_size=7)")
    parser.add_argument("--minutes", type=float, default=15)
    parser.add_argument("--games", type=int, default=1_000, help="games of each direct match")
    parser.add_argument("--state", type=Path, metavar="FILE", help="save the state from before the direct matches")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="ratings-") as folder:
        cluster = TestCluster(Path(folder), voters=1, followers=1, cpu_slots=1)
        cluster.configure_nodes()
        voter = next(iter(cluster.nodes.values()))
        try:
            for node in cluster.nodes.values():
                node.start()
            wait_until(lambda: voter.get("/status")["ready"], "the voter to be ready")
            print(run_command(voter, "configs", "create", KEY, "--openspiel", args.game), flush=True)
            *earlier_champions, last_champion = train_champions(cluster, voter, args.minutes)
            run_command(voter, "configs", "pause", KEY)
            periods = {period["model"]: period for period in read_champion_periods(voter)}
            print(run_command(voter, "elo", KEY), flush=True)
            if args.state:
                args.state.write_text(run_command(voter, "state", "dump", "--json"))
            for champion in dict.fromkeys(earlier_champions):
                if champion != last_champion:
                    compare_with_direct_match(voter, periods[last_champion], periods[champion], args.games)
        finally:
            cluster.stop()


if __name__ == "__main__":
    main()

"""Measures how well a project uses machines that join later: python -m tests.bench.joining_machines [--start-s 1]

A project whose programs only sleep is added to a cluster with 1 slot. After its first training job, three nodes with
8 slots each join. The measurement starts two minutes later. All nodes are real processes on this machine.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import tempfile
import time
from pathlib import Path

from tests.bench.releases import Release
from tests.compat.upgrade import ROOT
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

KEY = "sleeper"
JOINING_NODES, SLOTS_PER_NODE = 3, 8
SETTLING_S = 120
PROJECT = """
configs = ["sleeper"]
[initial]
shell = true
run = "echo {seed} > {out}/model"
outputs = [{ glob = "model", kind = "model" }]
[selfplay]
shell = true
run = "test -s {model}; sleep START; sleep $(({games} * GAME_MS))e-3; seq -f {seed}-%g {games} > {out}/games.txt"
outputs = [{ glob = "games.txt", kind = "games", count = "lines", unit = "games" }]
[training]
shell = true
run = "sleep START; sleep 5; cat {init} {each:games} | cksum > {out}/model"
outputs = [{ glob = "model", kind = "model" }]
[evaluation]
shell = true
run = '''test -s {a}; test -s {b}; sleep START; sleep $(({games} * GAME_MS / 2))e-3
echo $(({games} * 2 / 3)) won, $(({games} - {games} * 2 / 3)) lost, 0 drawn'''
summary = '(?P<wins>\\d+) won, (?P<losses>\\d+) lost, (?P<draws>\\d+) drawn'
seats_a = 1
[loop.training]
pacing = "PACING"
"""


def run_command(node: NodeProcess, *words: str) -> str:
    command = Release("current", ROOT).build_command(*words)
    environment = {**os.environ, "RINGRIFT_API": node.url}
    return subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True, check=True).stdout


def read_total(node: NodeProcess, name: str) -> int:
    return int(node.get("/status")["totals"].get(KEY, {}).get(name, 0))


def measure_games(cluster: TestCluster, project: Path, seconds: float) -> int:
    """Return the number of games that the 25 slots play in this time."""
    cluster.configure_nodes()
    voter, first_node, *joining_nodes = cluster.nodes.values()
    first_node.cpu_slots = 1
    voter.start()
    first_node.start()
    wait_until(lambda: first_node.get("/status")["ready"])
    print(run_command(voter, "projects", "add", str(project)))
    wait_until(lambda: read_total(voter, "training_jobs"), "the first training job", 3_600)
    for node in joining_nodes:
        node.start()
    # The sizes get a fixed time to adapt. Waiting for a condition would hide a slow adaptation.
    time.sleep(SETTLING_S)
    earlier_games = read_total(voter, "games")
    # This is the measured interval of wall time, and nothing is asserted about it.
    time.sleep(seconds)
    games = read_total(voter, "games") - earlier_games
    print(run_command(voter, "configs", "show", KEY))
    return games


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--start-s", type=float, default=1, help="the start-up time of each program")
    parser.add_argument("--game-ms", type=int, default=500, help="the duration of a self-play game")
    parser.add_argument("--minutes", type=float, default=5, help="the duration of the measurement")
    parser.add_argument("--pacing", choices=("independent", "lockstep"), default="independent")
    options = parser.parse_args()
    text = PROJECT.replace("START", str(options.start_s)).replace("GAME_MS", str(options.game_ms))
    with tempfile.TemporaryDirectory() as directory:
        project = Path(directory, KEY)
        project.mkdir()
        (project / "ringrift.toml").write_text(text.replace("PACING", options.pacing))
        cluster = TestCluster(Path(directory), voters=1, followers=1 + JOINING_NODES, cpu_slots=SLOTS_PER_NODE)
        try:
            games = measure_games(cluster, project, 60 * options.minutes)
        finally:
            cluster.stop()
    possible_games = (1 + JOINING_NODES * SLOTS_PER_NODE) * 60_000 * options.minutes / options.game_ms
    print(f"{games:,} of {possible_games:,.0f} possible games: {games / possible_games:.0%}")


if __name__ == "__main__":
    main()

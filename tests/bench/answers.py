"""Measures how long a model of a built-in game takes to respond to a human move, on one core.

    python -m tests.bench.answers [CONFIG ...]

Times are CPU time, which equals the waiting time on an idle core. The networks have the sizes used on a GPU fleet.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import time

from executors.workloads import games, players
from executors.workloads.nn.modelfile import NetSpec
from executors.workloads.play import ModelPlayer
from ringrift_cluster.config.settings_profiles import fleet_hyperparameters

CONFIGS = ("connect4_2p", "hex8_2p", "hex8_4p", "square19_2p", "hexagonal_4p")
ROUNDS = 8


def main() -> None:
    chosen = argparse.Namespace(device="cpu", threads=1, seed=1)
    print(f"{'config':<14} {'net':>8} {'median s':>9} {'longest s':>10} {'positions a move':>17}")
    for config in sys.argv[1:] or CONFIGS:
        game = games.load(config)
        sizes = fleet_hyperparameters(config.rpartition("_")[0], game.players)
        network = players.network(
            NetSpec(config, sizes.channels, sizes.blocks, lines=sizes.lines == "on"), game, chosen
        )
        opponent, moves, seconds = ModelPlayer(game, network, time.process_time), list[str](), list[float]()
        for _ in range(ROUNDS):
            began = time.process_time()
            # The model moves for every opponent and then evaluates the human player's position.
            for _ in range(game.players):
                turn = opponent.turn(moves)
                moves.append(turn.choice or "1")
                if not turn.moves:
                    moves.clear()
            seconds.append(time.process_time() - began)
        net = f"{sizes.channels}x{sizes.blocks}"
        found = f"{statistics.median(seconds):>9.2f} {max(seconds):>10.2f} {opponent.simulations:>17}"
        print(f"{config:<14} {net:>8} {found}", flush=True)


if __name__ == "__main__":
    main()

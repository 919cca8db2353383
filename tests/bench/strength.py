"""Measures how often Connect Four models find an optimal move in exactly solved positions.

    python -m tests.bench.strength MODEL.pt ... [--simulations 16 64] [--score-scale 1.0]

Each position has 12 to 20 discs, no immediate win, and at least one suboptimal move (see connect_four.py). Random moves
are optimal in 40 % of the cases. The standard error is 2 to 3 percentage points.
"""

from __future__ import annotations

import argparse
from pathlib import Path

import numpy as np

from executors.workloads import games, players
from executors.workloads.evaluator import Evaluator
from executors.workloads.games.base import Array
from executors.workloads.games.dropk import Drop, DropK
from executors.workloads.search import GumbelSearch
from tests.bench import connect_four

CONFIG = "connect4_2p"


def positions(game: DropK) -> tuple[Drop, Array]:
    """Return the solved positions and a mask of their optimal actions: bool [positions, actions]."""
    rows = connect_four.solved()
    state = game.start(len(rows))
    for ply in range(connect_four.MOST_PLIES):
        going = np.array([number for number, (plies, _) in enumerate(rows) if len(plies) > ply])
        action = np.array([rows[number][0][ply] for number in going])
        state.put(going, game.step(state.take(going), action))
    best = np.array([[action in moves for action in range(game.actions)] for _, moves in rows])
    return state, best


def share(action: Array, best: Array) -> float:
    return float(best[np.arange(len(action)), action].mean())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("models", nargs="+", type=Path, metavar="MODEL.pt")
    parser.add_argument("--simulations", nargs="+", type=int, default=[16, 64])
    parser.add_argument("--score-scale", type=float, default=1.0)
    parser.set_defaults(device="cpu", threads=1)
    chosen = parser.parse_args()
    game = games.load(CONFIG)
    state, best = positions(game)
    print(f"{'best moves':<32} {'policy':>8}" + "".join(f"{f'{count} sims':>10}" for count in chosen.simulations))
    for model in chosen.models:
        network = players.network(model, game, chosen)
        bare = Evaluator(game, network, foresight=False)(state).logits.argmax(1)
        found = f"{model.name[:32]:<32} {share(bare, best):>8.1%}"
        for simulations in chosen.simulations:
            evaluate = Evaluator(game, network, foresight=True)
            search = GumbelSearch(game, evaluate, simulations, score_scale=chosen.score_scale)
            action = search.run(state, np.zeros(best.shape)).action
            found += f"{share(action, best):>10.1%}"
        print(found, flush=True)


if __name__ == "__main__":
    main()

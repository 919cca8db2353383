"""Measures the CPU time of the built-in search without its network, beside bare OpenSpiel calls.

    python -m tests.bench.search_cost [GAME ...] [--depths 64 256] [--positions 65536] [--rounds 2] [--mctx]

A GAME is an OpenSpiel game or a built-in config. The search gets positions from random games, and a table in place of
the network. A batch has `--positions` simulations in total, as on a GPU. The times are microseconds per requested
simulation.

--mctx also times mctx on the games that pgx has, and requires `pip install '.[mctx]'`.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable

import numpy as np

from executors.workloads import engines, games
from executors.workloads.games.base import AnyGame, Array, State
from executors.workloads.games.boards import CONFIGS
from executors.workloads.games.openspiel import OpenSpielGame

GAMES = ("othello", "go(board_size=9)", "hex", "chess", "connect4_2p", "square19_2p")
LAST_PLY = 50
TABLE_ROWS = 251


class TableDevice:
    """Returns pseudo-random outputs with the spread of a trained network. The search treats it as a GPU."""

    def __init__(self, game: AnyGame) -> None:
        generator = np.random.default_rng(0)
        self._keys = generator.integers(1 << 16, size=game.observe(game.start(1)).size).astype(np.uint32)
        self._logits = generator.normal(0, 2, (TABLE_ROWS, game.actions)).astype(np.float32)
        self._scores = generator.dirichlet([8] * game.players, 4093).astype(np.float32)
        self.cpu_s = 0.0
        self.positions = 0

    def __call__(self, observation: Array) -> tuple[Array, Array]:
        start_s = time.process_time()
        values = observation.view(f"u{observation.itemsize}").reshape(len(observation), -1)
        rows = np.einsum("ij,j->i", values, self._keys)
        outputs = self._logits[rows % TABLE_ROWS], self._scores[rows % len(self._scores)]
        self.cpu_s += time.process_time() - start_s
        self.positions += len(observation)
        return outputs

    def submit(self, observation: Array) -> Callable[[], tuple[Array, Array]]:
        outputs = self(observation)
        return lambda: outputs


def deal_positions(game: AnyGame, count: int) -> State:
    """Return unfinished positions after up to LAST_PLY random moves."""
    generator = np.random.default_rng(1)
    state, lengths = game.start(count), generator.integers(4, LAST_PLY, size=count)
    for ply in range(LAST_PLY):
        rows = np.flatnonzero(lengths > ply)
        moving = state.take(rows)
        children = game.step(moving, engines.sample(game.legal(moving), generator))
        is_open = ~game.done(children)
        state.put(rows[is_open], children.take(is_open))
    return state


def measure_bare_calls(game: OpenSpielGame, state: State) -> float:
    """Return the microseconds of the four calls of OpenSpiel that a new position needs. No position is kept."""
    moves = [(position, choices[0]) for position, choices in zip(state.states, state.choices, strict=True)]
    moves *= 8_192 // len(moves) + 1
    start_s = time.process_time()
    for position, action in moves:
        child = position.child(action)
        child.legal_actions()
        game._fill_tensor(child, max(child.current_player(), 0))
    return 1e6 * (time.process_time() - start_s) / len(moves)


def measure_search(name: str, depth: int, positions: int, rounds: int) -> str:
    """Return one row of the table."""
    key, rules = (name, "") if name in CONFIGS else ("bench", name)
    game = games.load(key, rules)
    state = deal_positions(game, max(positions // depth, 2))
    device = TableDevice(game)
    searcher = engines.GumbelMcts(game, device, np.random.default_rng(2), depth, 16, 1.0, foresight=not rules)
    cpu_s, moves = 0.0, 0
    for round_ in range(1 + rounds):
        start_s = time.process_time() - device.cpu_s
        actions = searcher.decide(state).action
        if round_:  # The first round fills the caches and the allocator.
            cpu_s += time.process_time() - device.cpu_s - start_s
            moves += len(actions)
        state = game.step(state, actions)
        state = state.take(~game.done(state))
    bare_calls = f"{measure_bare_calls(game, state):.1f}" if isinstance(game, OpenSpielGame) else ""
    return f"| {name} | {depth} | {1e6 * cpu_s / moves / depth:.1f} | {bare_calls} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("games", nargs="*", default=GAMES, metavar="GAME")
    parser.add_argument("--depths", type=int, nargs="+", default=[64, 256])
    parser.add_argument("--positions", type=int, default=65_536)
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--mctx", action="store_true")
    args = parser.parse_args()
    print("| Game | Depth | Search | Bare OpenSpiel calls |")
    print("|---|--:|--:|--:|")
    for name in args.games:
        for depth in args.depths:
            print(measure_search(name, depth, args.positions, args.rounds), flush=True)
    if args.mctx:
        from tests.bench.search_cost_mctx import PGX_NAMES, measure_mctx

        for name in filter(PGX_NAMES.__contains__, args.games):
            for depth in args.depths:
                print(f"mctx, {name}, depth {depth}: {measure_mctx(name, depth):.0f}", flush=True)


if __name__ == "__main__":
    main()

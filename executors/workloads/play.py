"""Answer people who play against a model: ``python -m executors.workloads.play CONFIG MODEL``.

What it is asked and answers is in `executors.engines.protocol`. How far it searches follows from how fast it is here.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec
import numpy as np

from executors.engines.protocol import BadMove, Turn
from executors.workloads import games, players
from executors.workloads.contract import WorkloadError
from executors.workloads.games.base import Array
from executors.workloads.games.dropk import Drop, DropK
from executors.workloads.games.grid import LEAST_SHARE, Grid, shares
from executors.workloads.search import Evaluator, GumbelSearch, Improved, Network

OTHERS = "The built-in program plays its own games alone; [play] in ringrift.toml names one that plays yours"
#: positions that a search looks at: at first, and at most
BEGIN, MOST = 2, 256
#: searches before the first question, which find out how fast they are
TRIALS = 3
#: what all players together may take for their moves
ROUND_S = 0.8


class ModelPlayer:
    """A model at the board. Moves are columns, counted from 1."""

    def __init__(self, game: DropK, network: Network, clock: Callable[[], float] = time.perf_counter) -> None:
        self._game = game
        self._evaluate = Evaluator(game, self._ask, foresight=True)
        self._network = network
        #: positions about which the net was asked; those that were searched before cost next to nothing
        self._asked = 0
        self._clock = clock
        self._grid = Grid(game)
        self.simulations = BEGIN
        for _ in range(TRIALS):
            self._search(game.start(1))

    def _ask(self, observation: Array) -> tuple[Array, Array]:
        self._asked += len(observation)
        return self._network(observation)

    def _search(self, state: Drop) -> Improved:
        """Search, and let the next one be as long as the time allows."""
        began, before = self._clock(), self._asked
        search = GumbelSearch(self._game, self._evaluate, self.simulations)
        found = search.run(state, np.zeros((1, self._game.actions)))
        if new := self._asked - before:
            fitting = int(ROUND_S / self._game.players * new / max(self._clock() - began, 1e-6))
            self.simulations = min(max(fitting, 1), 2 * self.simulations, MOST)
        return found

    def turn(self, moves: Sequence[str]) -> Turn:
        """The position after these moves, and what to play in it. Raises BadMove."""
        game, grid = self._game, self._grid
        state = game.start(1)
        for move in moves:
            state = game.step(state, np.array([self._column(state, move)]))
        board = grid.lines(state.cells[0])
        if game.done(state)[0]:
            return Turn(board, grid.kind, value=shares(game.scores(state)[0]))
        found, mover = self._search(state), int(game.mover(state)[0])
        policy = found.policy[0]
        landing = {int(column): grid.landing(state, 0, int(column)) for column in np.flatnonzero(game.legal(state)[0])}
        return Turn(
            board,
            grid.kind,
            player=mover + 1,
            text=f"column {found.action[0] + 1}",
            policy=tuple(
                (*cell, round(min(float(policy[column]), 1.0), 3))
                for column, cell in landing.items()
                if policy[column] >= LEAST_SHARE
            ),
            value=shares(self._expected(state, mover, float(found.score[0]))),
            moves={str(column + 1): (cell,) for column, cell in landing.items()},
            choice=str(found.action[0] + 1),
        )

    def _column(self, state: Drop, move: str) -> int:
        game = self._game
        if game.done(state)[0]:
            raise BadMove(f"the game was over before the move {move!r}")
        if not move.isdecimal() or not 1 <= int(move) <= game.actions:
            raise BadMove(f"{move!r} is no column; they are 1 to {game.actions}")
        if not game.legal(state)[0, int(move) - 1]:
            raise BadMove(f"column {move} is full")
        return int(move) - 1

    def _expected(self, state: Drop, mover: int, searched: float) -> Array:
        """What each player will score: the mover as the search found it, the others share the rest as the net says."""
        scores: Array = self._evaluate(state).scores[0].astype(np.float64)
        scores[mover] = 0
        scores *= (1 - searched) / max(scores.sum(), 1e-9)
        scores[mover] = searched
        return scores


def main(arguments: Sequence[str]) -> None:
    """Answer each line until there is none. Raises WorkloadError."""
    parser = argparse.ArgumentParser(prog="python -m executors.workloads.play", allow_abbrev=False)
    parser.add_argument("config", help="such as connect4_2p")
    parser.add_argument("model", type=Path)
    chosen = parser.parse_args(arguments)
    try:
        game = games.load(chosen.config)
        network = players.network(chosen.model, game, argparse.Namespace(device="cpu", threads=1))
    except WorkloadError as error:
        raise WorkloadError(f"{OTHERS}: {error}") from error
    opponent = ModelPlayer(game, network)
    for line in sys.stdin:
        try:
            answer: object = opponent.turn(msgspec.json.decode(line)["moves"])
        except BadMove as error:
            answer = {"error": str(error)}
        sys.stdout.write(msgspec.json.encode(answer).decode() + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except WorkloadError as error:
        sys.exit(str(error))

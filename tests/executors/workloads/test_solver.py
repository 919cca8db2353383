"""The solver by which the strength of Connect Four models is measured."""

from __future__ import annotations

import random

import numpy as np
import pytest

from executors.workloads import games
from executors.workloads.games.dropk import Drop, DropK
from tests.bench import connect_four

pytestmark = pytest.mark.system


def exhaustive(game: DropK, state: Drop) -> float:
    """Return the score of the player to move by exhaustive search, using the game's rules and no pruning."""
    if game.done(state)[0]:
        return float(game.scores(state)[0, game.mover(state)[0]])
    actions = np.flatnonzero(game.legal(state)[0])
    return max(1 - exhaustive(game, game.step(state, np.array([action]))) for action in actions)


def test_the_solver_agrees_with_an_exhaustive_search_of_the_last_plies() -> None:
    game, generator = games.load("connect4_2p"), random.Random(2)
    checked = 0
    while checked < 12:
        state, plies = game.start(1), []
        while len(plies) < 36 and not game.done(state)[0]:
            plies.append(generator.choice(np.flatnonzero(game.legal(state)[0]).tolist()))
            state = game.step(state, np.array([plies[-1]]))
        if game.done(state)[0]:
            continue
        checked += 1
        worth = {
            int(action): 1 - exhaustive(game, game.step(state, np.array([action])))
            for action in np.flatnonzero(game.legal(state)[0])
        }
        best = {action for action, score in worth.items() if score == max(worth.values())}
        assert connect_four.Solver().best_moves(*connect_four.after(plies)) == best


def test_the_stored_answers_are_those_of_the_solver() -> None:
    rows = connect_four.solved()
    assert len(rows) == 300
    late = [row for row in rows if len(row[0]) == connect_four.MOST_PLIES]
    for plies, best in late[:5]:
        assert connect_four.Solver().best_moves(*connect_four.after(plies)) == best

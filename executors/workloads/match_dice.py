"""Decides the chance events of a match, so that all games of a group have the same luck in the same seat.

The games of a group diverge as soon as their players choose differently, so the n-th chance event of one game soon has
another meaning in the next. An event is therefore identified by its turn, its number of outcomes, and the number of
such events earlier in that turn. An additional roll in Pig then leaves later turns unchanged, and the first roll of a
turn in Yacht does not depend on the rerolls before it. No two events of one game have the same identity, so each game
by itself has fair and independent dice.
"""

from __future__ import annotations

from collections import Counter
from typing import cast

import numpy as np

from executors.workloads.games.base import AnyGame, Array, State
from executors.workloads.games.chance import find_chance, pick_outcomes
from executors.workloads.games.openspiel import OpenSpielState


class MatchDice:
    """The dice of a batch of games. ``groups``, int64 [games], numbers the group of each game within its job."""

    def __init__(self, seed: int, groups: Array) -> None:
        self._seed = seed
        self._groups = groups
        self._movers = np.zeros(len(groups), np.int64)
        #: A turn ends when another player is to move.
        self._turns = np.zeros(len(groups), np.int64)
        self._event_counts = Counter[tuple[int, int, int]]()

    def roll(self, game: AnyGame, state: State, game_ids: Array) -> State:
        """Return the positions after their due chance events. Call this method at the start and after every move."""
        while True:
            movers = game.mover(state)
            self._turns[game_ids] += movers != self._movers[game_ids]
            self._movers[game_ids] = movers
            rows = np.flatnonzero(find_chance(state))
            if not len(rows):
                return state
            nodes = cast(OpenSpielState, state.take(rows))
            events = zip(game_ids[rows].tolist(), nodes.states, strict=True)
            quantiles = np.array([self._draw_quantile(game_id, len(node.legal_actions())) for game_id, node in events])
            state = type(state).join([state])  # The caller's batch must not change.
            state.put(rows, game.step(nodes, pick_outcomes(nodes, quantiles)))

    def _draw_quantile(self, game_id: int, outcome_count: int) -> float:
        """Derive the number from the event alone, so that an audit repeats a group even if other groups differ."""
        turn = int(self._turns[game_id])
        self._event_counts[game_id, turn, outcome_count] += 1
        event = (turn, outcome_count, self._event_counts[game_id, turn, outcome_count])
        return np.random.default_rng([self._seed, self._groups[game_id], *event]).random()

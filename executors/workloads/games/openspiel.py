"""OpenSpiel's games behind the batched `Game` interface. OpenSpiel supplies the rules and the observation tensors."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import chain
from typing import Any

import numpy as np

from executors.engines import openspiel_rules
from executors.workloads.contract import WorkloadError
from executors.workloads.games.base import Array, State, Symmetry
from executors.workloads.games.symmetries import discover_symmetries


@dataclass(frozen=True, slots=True)
class OpenSpielState(State):
    """A batch of OpenSpiel positions.

    - ``states``, object [batch]: OpenSpiel's states. They are never modified, so batches can share them.
    - ``choices``, object [batch]: the list of legal actions, which is empty if the game is over.
    - ``mover``, int64 [batch]: the seat of the player to move, or 0 if the game is over.
    - ``done``, bool [batch]: whether the game is over.
    - ``passed``, bool [batch]: whether the last action was not a cell of the board, such as a pass.
    """

    states: Array
    choices: Array
    mover: Array
    done: Array
    passed: Array


class OpenSpielGame:
    """An OpenSpiel game, implementing ``Game[OpenSpielState]``.

    An observation is float16 [batch, planes, height, width]. A tensor that is not a board is treated as a board of one
    cell. The planes are, in order:

    1. OpenSpiel's observation tensor for the player to move.
    2. With one action per cell: the legal actions, and whether the last action was a pass. Two passes end a game of Go,
       but OpenSpiel's tensor does not show the first one.
    3. The number of plies played, as a fraction of ``longest``.
    4. One plane per seat, which is 1 for the player to move. Most tensors do not show whose turn it is.

    ``actions_per_cell`` is the number of consecutive actions that appear to belong to each cell, or 0. It is inferred
    from the sizes alone, so the network must not depend on it being right.
    """

    def __init__(self, key: str, rules: str) -> None:
        try:
            self._game = openspiel_rules.load(rules)
        except openspiel_rules.UnsupportedGameError as error:
            raise WorkloadError(str(error)) from None
        from open_spiel.python.observation import make_observation

        self.key = key
        self.openspiel = str(self._game)  # The canonical spelling, which models and shards are checked against.
        self.players: int = self._game.num_players()
        self.actions: int = self._game.num_distinct_actions()
        self.longest: int = min(self._game.max_game_length(), openspiel_rules.MAX_PLIES)
        self._observer = make_observation(self._game)
        self.tensor_planes, self.height, self.width = openspiel_rules.infer_observation_shape(self._game)
        self.cells = self.height * self.width
        per_cell, other_actions = divmod(self.actions, self.cells)
        self.actions_per_cell = per_cell if self.cells > 1 and other_actions <= 2 else 0
        self.planes = self.tensor_planes + 2 * (self.actions_per_cell == 1) + 1 + self.players
        self.preference = np.ones(self.actions)
        self._hash_keys = np.random.default_rng(0).integers(2**64, size=self.planes * self.cells, dtype=np.uint64)

    @cached_property
    def symmetries(self) -> tuple[Symmetry, ...]:
        return discover_symmetries(self)

    def start(self, count: int) -> OpenSpielState:
        return self._build_state_batch([self._game.new_initial_state()] * count, np.zeros(count, np.bool_))

    def legal(self, state: OpenSpielState) -> Array:
        counts = np.fromiter(map(len, state.choices), np.int64, len(state.choices))
        mask = np.zeros((len(counts), self.actions), np.bool_)
        mask[np.arange(len(counts)).repeat(counts), np.fromiter(chain.from_iterable(state.choices), np.int64)] = True
        return mask

    def winning(self, state: OpenSpielState) -> Array:
        mask = np.zeros((len(state.states), self.actions), np.bool_)
        for row, (position, choices, mover) in enumerate(zip(state.states, state.choices, state.mover, strict=True)):
            for action in choices:
                child = position.child(action)
                if child.is_terminal():
                    mask[row, action] = _convert_returns_to_scores(child.returns())[mover] == 1
        return mask

    def step(self, state: OpenSpielState, action: Array) -> OpenSpielState:
        moves = zip(state.states, state.done.tolist(), action.tolist(), strict=True)
        children = [position if done else position.child(move) for position, done, move in moves]
        return self._build_state_batch(children, action >= self.cells)

    def observe(self, state: OpenSpielState) -> Array:
        count = len(state.states)
        planes = np.zeros((count, self.planes, self.cells), np.float32)
        flat, observer = planes.reshape(count, self.planes * self.cells), self._observer
        size = len(observer.tensor)
        for row, (position, mover) in enumerate(zip(state.states, state.mover.tolist(), strict=True)):
            observer.set_from(position, mover)
            flat[row, :size] = observer.tensor
        if self.actions_per_cell == 1:
            planes[:, self.tensor_planes] = self.legal(state)[:, : self.cells]
            planes[:, self.tensor_planes + 1] = state.passed[:, None]
        plies = np.array([position.move_number() for position in state.states], np.float32)
        planes[:, -1 - self.players] = plies[:, None] / self.longest
        planes[np.arange(count), state.mover - self.players] = 1
        return planes.astype(np.float16).reshape(count, self.planes, self.height, self.width)

    def identity(self, state: OpenSpielState) -> Array:
        """Hash the observations, because the network cannot tell positions with equal observations apart."""
        bits = self.observe(state).view(np.uint16).reshape(-1, len(self._hash_keys))
        sums: Array = bits.astype(np.uint64) @ self._hash_keys
        # The low bits of a float16 are usually 0, and the search indexes its cache with the low bits of the hash.
        sums ^= sums >> np.uint64(32)
        return sums

    def mover(self, state: OpenSpielState) -> Array:
        return state.mover

    def done(self, state: OpenSpielState) -> Array:
        return state.done

    def scores(self, state: OpenSpielState) -> Array:
        """Split each game's point among the players with the highest return. A game that was cut off is a draw."""
        scores = np.full((len(state.states), self.players), 1 / self.players, np.float32)
        for row in np.flatnonzero(state.done):
            if state.states[row].is_terminal():
                scores[row] = _convert_returns_to_scores(state.states[row].returns())
        return scores

    def _build_state_batch(self, states: Sequence[Any], passed: Array) -> OpenSpielState:
        count = len(states)
        choices = [position.legal_actions() if position.move_number() < self.longest else [] for position in states]
        done = np.fromiter((not actions for actions in choices), np.bool_, count)
        mover = np.fromiter((position.current_player() for position in states), np.int64, count)
        return OpenSpielState(
            np.fromiter(states, object, count), np.fromiter(choices, object, count), mover * ~done, done, passed
        )


def _convert_returns_to_scores(returns: Sequence[float]) -> Array:
    is_best = np.array(returns) == max(returns)
    shares: Array = is_best / is_best.sum()
    return shares

"""OpenSpiel's games behind the batched `Game` interface. OpenSpiel supplies the rules and the observation tensors."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import chain
from operator import methodcaller
from typing import Any

import numpy as np

from executors.game_rules import openspiel_defects, openspiel_rules
from executors.workloads.contract import WorkloadError
from executors.workloads.games.base import Array, State, Symmetry
from executors.workloads.games.symmetries import discover_symmetries

#: The bits of the float16 number 1.
_ONE = np.uint16(0x3C00)
#: OpenSpiel's `current_player` at a chance node.
CHANCE_PLAYER = -1


@dataclass(frozen=True, slots=True)
class OpenSpielState(State):
    """A batch of OpenSpiel positions.

    - ``states``, object [batch]: OpenSpiel's states. They are never modified, so batches can share them.
    - ``choices``, object [batch]: the list of legal actions, which is empty at a chance node and if the game is over.
    - ``mover``, int64 [batch]: the seat of the player to move, or 0 if the game is over. At a chance node, it is the
      last player who has moved, or 0.
    - ``done``, bool [batch]: whether the game is over.
    - ``passed``, bool [batch]: whether the last action was not a cell of the board, such as a pass.
    - ``ply``, int64 [batch]: the number of actions and chance outcomes so far.
    - ``chance``, bool [batch]: whether the position is a chance node, whose `Game.step` takes an outcome as its action.
    - ``continued``, bool [batch]: whether the player to move also made the previous ply, in a game with chance.
    """

    states: Array
    choices: Array
    mover: Array
    done: Array
    passed: Array
    ply: Array
    chance: Array
    continued: Array


class OpenSpielGame:
    """An OpenSpiel game, implementing ``Game[OpenSpielState]``.

    An observation is float16 [batch, planes, height, width]. A tensor that is not a board is treated as a board of one
    cell. The planes are, in order:

    1. OpenSpiel's observation tensor for the player to move.
    2. With one action per cell: the legal actions, and whether the last action was a pass. Two passes end a game of Go,
       but OpenSpiel's tensor does not show the first one.
    3. With chance: whether the position is a chance node, and whether the player to move also made the previous ply.
       Backgammon's tensor does not show whether half of a double has been played.
    4. The number of plies played, as a fraction of ``longest``.
    5. One plane per seat, which is 1 for the player to move. Most tensors do not show whose turn it is.

    ``height``, ``width`` and ``longest`` follow OpenSpiel's declarations even where those are wrong, because stored
    models and games depend on them. ``board`` is the true arrangement of a plane's values. A game can exceed
    ``longest``, and is cut off only at ``max_plies``.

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
        self.longest: int = min(max(self._game.max_game_length(), 1), openspiel_rules.MAX_PLIES)
        self.has_chance = openspiel_rules.has_chance(self._game)
        self.has_luck = openspiel_rules.has_luck(self._game)
        self.max_plies = openspiel_rules.limit_plies(self._game)
        self._observer = make_observation(self._game)
        self.tensor_shape: tuple[int, ...] = tuple(self._game.observation_tensor_shape())
        self.tensor_planes, self.height, self.width = openspiel_rules.infer_observation_shape(self._game)
        self.cells = self.height * self.width
        self.board = openspiel_defects.find_board_layout(self.openspiel, self.height, self.width)
        per_cell, other_actions = divmod(self.actions, self.cells)
        self.actions_per_cell = per_cell if self.cells > 1 and other_actions <= 2 else 0
        added_planes = 2 * (self.actions_per_cell == 1) + openspiel_rules.CHANCE_PLANES * self.has_chance + 1
        self.planes = self.tensor_planes + added_planes + self.players
        self.preference = np.ones(self.actions)
        self._hash_keys = np.random.default_rng(0).integers(2**64, size=self.planes * self.cells, dtype=np.uint64)
        # A search spends most of its own time in these calls, so the wrapper of OpenSpiel's C++ observer is skipped.
        is_python_game = hasattr(self._game, "make_py_observer")
        self._fill_tensor = (self._observer if is_python_game else self._observer._observation).set_from

    @cached_property
    def symmetries(self) -> tuple[Symmetry, ...]:
        return discover_symmetries(self)

    def start(self, count: int) -> OpenSpielState:
        initial = self._game.new_initial_state()
        plies = np.full(count, initial.move_number(), np.int64)
        return self._build_state_batch([initial] * count, np.zeros(count, np.bool_), plies, np.zeros(count, np.int64))

    def wrap_position(self, position: Any) -> OpenSpielState:
        """Return a copy of a `pyspiel.State` as a batch of one position."""
        history = position.full_history()
        last_mover = next((entry.player for entry in reversed(history) if entry.player >= 0), 0)
        return self._build_state_batch(
            [position.clone()],
            np.array([bool(history) and history[-1].action >= self.cells]),
            # Training cuts off a game at `max_plies`, but another program can continue it.
            np.array([min(position.move_number(), self.max_plies - 1)]),
            np.array([last_mover]),
            np.array([bool(history) and history[-1].player >= 0]),
        )

    def legal(self, state: OpenSpielState) -> Array:
        counts = np.fromiter(map(len, state.choices), np.int64, len(state.choices))
        mask = np.zeros((len(counts), self.actions), np.bool_)
        mask[np.arange(len(counts)).repeat(counts), self._join_choices(state.choices)] = True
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
        moves = zip(state.states.tolist(), state.done.tolist(), action.tolist(), strict=True)
        children = [position if done else position.child(move) for position, done, move in moves]
        return self._build_state_batch(
            children, action >= self.cells, state.ply + ~state.done, state.mover, ~state.chance
        )

    def observe(self, state: OpenSpielState) -> Array:
        return self._build_observations(state, self.legal(state))

    def identity(self, state: OpenSpielState) -> Array:
        """Hash the observations, because the network cannot tell positions with equal observations apart."""
        return self._hash_observations(self.observe(state))

    def observe_and_identify(self, state: OpenSpielState, legal: Array) -> tuple[Array, Array]:
        observations = self._build_observations(state, legal)
        return observations, self._hash_observations(observations)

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

    def _join_choices(self, choices: Iterable[list[int]]) -> Array:
        if self.actions <= 256:  # Converting a list to bytes is several times faster than iterating over it.
            return np.frombuffer(b"".join(map(bytes, choices)), np.uint8).astype(np.int64)
        return np.fromiter(chain.from_iterable(choices), np.int64)

    def _build_state_batch(
        self, states: Sequence[Any], passed: Array, ply: Array, last_mover: Array, follows_move: Array | bool = False
    ) -> OpenSpielState:
        """``follows_move`` says whether a player, and not chance, has made the previous ply."""
        count = len(states)
        player = np.fromiter(map(methodcaller("current_player"), states), np.int64, count)
        is_cut_off = ply >= self.max_plies
        chance = (player == CHANCE_PLAYER) & ~is_cut_off
        rows = zip(states, (chance | is_cut_off).tolist(), strict=True)
        choices = np.fromiter(([] if is_empty else state.legal_actions() for state, is_empty in rows), object, count)
        has_choices = np.fromiter(map(len, choices), np.int64, count) > 0
        mover = np.where(chance, last_mover, player * has_choices)
        continued = has_choices & (player == last_mover) & follows_move & self.has_chance
        done = ~has_choices & ~chance
        return OpenSpielState(np.fromiter(states, object, count), choices, mover, done, passed, ply, chance, continued)

    def _build_observations(self, state: OpenSpielState, legal: Array) -> Array:
        """Assemble the planes as the bits of float16 numbers, because NumPy converts to float16 slowly.

        The search builds the same planes in `encode_openspiel_positions`.
        """
        count = len(state.states)
        planes = np.zeros((count, self.planes, self.cells), np.uint16)
        planes[:, : self.tensor_planes] = _convert_to_float16_bits(self._read_tensors(state))
        if self.actions_per_cell == 1:
            planes[:, self.tensor_planes] = legal[:, : self.cells] * _ONE
            planes[:, self.tensor_planes + 1] = state.passed[:, None] * _ONE
        if self.has_chance:
            planes[:, -3 - self.players] = state.chance[:, None] * _ONE
            planes[:, -2 - self.players] = state.continued[:, None] * _ONE
        planes[:, -1 - self.players] = self._encode_progress(state.ply)[:, None]
        planes[np.arange(count), state.mover - self.players] = _ONE
        return planes.view(np.float16).reshape(count, self.planes, self.height, self.width)

    def _encode_progress(self, plies: Array) -> Array:
        return (plies.astype(np.float32) / self.longest).astype(np.float16).view(np.uint16)

    def _read_tensors(self, state: OpenSpielState) -> Array:
        """Return OpenSpiel's observation tensors for the players to move, [batch, tensor planes, cells]."""
        fill_tensor, observer = self._fill_tensor, self._observer
        tensors = []
        for position, mover in zip(state.states.tolist(), state.mover.tolist(), strict=True):
            fill_tensor(position, mover)
            tensors.append(observer.tensor.tobytes())
        values = np.frombuffer(b"".join(tensors), observer.tensor.dtype)
        return values.reshape(len(tensors), self.tensor_planes, self.cells)

    def _hash_observations(self, observations: Array) -> Array:
        bits = observations.view(np.uint16).reshape(-1, len(self._hash_keys))
        sums: Array = np.einsum("ij,j->i", bits, self._hash_keys)
        # The low bits of a float16 are usually 0, so those of the sum are too.
        sums ^= sums >> np.uint64(32)
        return sums


def _convert_to_float16_bits(values: Array) -> Array:
    is_one = values == 1
    if np.count_nonzero(is_one) == np.count_nonzero(values != 0):
        bits: Array = is_one * _ONE
        return bits
    return values.astype(np.float32).astype(np.float16).view(np.uint16)


def _convert_returns_to_scores(returns: Sequence[float] | Sequence[Sequence[float]]) -> Array:
    values = np.array(returns)
    is_best = values == values.max(-1, keepdims=True)
    shares: Array = is_best / is_best.sum(-1, keepdims=True)
    return shares

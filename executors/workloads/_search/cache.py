"""Caches the outputs of a network, and sends it only the positions that the cache lacks."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import NamedTuple

import numpy as np

from executors.workloads._search import position_kernels
from executors.workloads._search.layout import SLOT
from executors.workloads._search.machine_code import bind_kernel, is_compiled
from executors.workloads.games.base import AnyGame, Array

#: Threads may share a cache, and a kernel runs without the lock of the interpreter.
_KERNEL_LOCK = threading.Lock()

#: Starts to evaluate observations, and returns a function that waits for the logits and the scores.
SubmitToNetwork = Callable[[Array], Callable[[], tuple[Array, Array]]]


class Leaves(NamedTuple):
    """A batch of positions with their evaluation. Finished games and chance nodes have no actions.

    `actions` and `logits` list the legal actions of all positions in turn, and `action_counts` divides these lists.
    `scores` is float32 [batch, seats].
    """

    movers: Array
    action_counts: Array
    actions: Array
    logits: Array
    scores: Array

    @classmethod
    def from_mask(cls, game: AnyGame, movers: Array, legal: Array, logits: Array | None, scores: Array) -> Leaves:
        """Convert and validate arrays with a column for each action. Without `logits`, all logits are 0."""
        _validate_shapes(game, len(movers), legal, scores)
        flat_indices = np.flatnonzero(legal)
        rows, actions = np.divmod(flat_indices, game.actions)
        moves = np.ascontiguousarray(movers, np.int64), np.bincount(rows, minlength=len(legal)), actions
        _validate_range(game, "player", moves[0], game.players - 1)
        flat_logits = np.zeros(len(actions)) if logits is None else logits.take(flat_indices)
        return cls(*moves, flat_logits.astype(np.float32), np.array(scores, np.float32, order="C"))


def validate_moves(game: AnyGame, movers: Array, action_counts: Array, actions: Array) -> None:
    """Raise ValueError if a game has supplied numbers with which a kernel would leave its arrays."""
    _validate_range(game, "player", movers, game.players - 1)
    _validate_range(game, "number of legal actions", action_counts, game.actions)
    _validate_range(game, "action", actions, game.actions - 1)


def _validate_range(game: AnyGame, name: str, values: Array, highest: int) -> None:
    # A negative number becomes a very large unsigned one.
    if len(values) and not 0 <= (value := values[values.view(np.uint64).argmax()]) <= highest:
        raise ValueError(f"The game {game.key} has returned the {name} {value}; expected 0 to {highest}.")


def _validate_shapes(game: AnyGame, count: int, logits: Array, scores: Array) -> None:
    shapes, expected_shapes = (logits.shape, scores.shape), ((count, game.actions), (count, game.players))
    if shapes != expected_shapes:
        raise ValueError(f"The logits and scores of {game.key} have the shapes {shapes}; expected {expected_shapes}.")


class NetworkCache:
    """Searches on successive plies, and in games with the same opening, reach many of the same positions.

    The cache is direct-mapped: each slot refers to the latest position that hashed to it.
    """

    def __init__(self, game: AnyGame, submit: SubmitToNetwork, slot_count: int, max_bytes: int) -> None:
        self._game = game
        self._submit = submit
        self._slots = np.zeros(slot_count, SLOT)
        self._slots["key"][0] = 1  # The key 0 belongs to this slot, and must not find it filled.
        self._capacity = min(slot_count * (game.players + game.actions // 2), max_bytes // 4)
        self._ring = np.zeros(self._capacity + game.players + game.actions, np.float32)
        # The games derive their own hash keys from the seed 0.
        self._action_keys = np.random.default_rng(1).integers(2**64, size=game.actions, dtype=np.uint64)
        self._stored_values = self._miss_count = 0
        is_compiled()  # Compile now, so that the first evaluation can be timed.

    def submit(
        self, leaves: Leaves, hashes: Array, is_certain: Array, observe: Callable[[Array], Array]
    ) -> Callable[[], Leaves]:
        """Start to evaluate validated positions, except the certain ones. The result waits, and completes `leaves`.

        `observe` returns the observations of some rows, which are in ascending order.
        """
        keys = hashes.astype(np.uint64)
        shapes, expected_shape = {keys.shape, is_certain.shape}, leaves.movers.shape
        if shapes != {expected_shape}:
            raise ValueError(f"The game {self._game.key} has returned the shapes {shapes}; expected {expected_shape}.")
        output_rows, missed_rows = np.empty((2, len(keys)), np.int64)
        storage = self._slots, self._ring, self._capacity
        read_cache, write_cache = bind_kernel(position_kernels.read_cache), bind_kernel(position_kernels.write_cache)
        with _KERNEL_LOCK:
            counters = self._stored_values, self._miss_count
            miss_count = read_cache(
                *storage, *counters, self._action_keys, keys, is_certain, *leaves, output_rows, missed_rows
            )
            self._miss_count += miss_count
        if not miss_count:
            return lambda: leaves
        wait_for_outputs = self._submit(observe(missed_rows[:miss_count]))

        def complete_leaves() -> Leaves:
            logits, scores = (np.ascontiguousarray(output, np.float32) for output in wait_for_outputs())
            _validate_shapes(self._game, miss_count, logits, scores)
            with _KERNEL_LOCK:
                self._stored_values = write_cache(
                    *storage, self._stored_values, keys, *leaves, output_rows, logits, scores
                )
            return leaves

        return complete_leaves

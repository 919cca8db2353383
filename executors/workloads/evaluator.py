"""Evaluates the positions of a search with the game rules, a cache and the network."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Generic, Protocol, runtime_checkable

import numpy as np

from executors.workloads.games.base import Array, Game, HashedObservationGame, S

IMPOSSIBLE = np.float32(-1e9)
#: Maximum size of the logits in an evaluator's cache.
CACHE_BYTES = 128 << 20

#: Maps observations to logits [batch, actions] and scores [batch, players]. The scores start with the player to move.
Network = Callable[[Array], tuple[Array, Array]]


@runtime_checkable
class AsyncNetwork(Protocol):
    """A network on a device that computes while this process does other work."""

    def __call__(self, observation: Array) -> tuple[Array, Array]: ...

    def submit(self, observation: Array) -> Callable[[], tuple[Array, Array]]:
        """Start to evaluate a batch, and return a function that waits for the outputs."""
        ...


@dataclass(frozen=True, slots=True)
class Evaluation:
    """Logits [batch, actions] and predicted scores [batch, seats]. Illegal actions have the logit IMPOSSIBLE."""

    logits: Array
    scores: Array


class Evaluator(Generic[S]):
    """Evaluates positions, using the game rules if the outcome is certain and the network otherwise.

    With ``foresight``, a player who can win immediately is assumed to do so, and all other actions are masked. This
    check is cheaper than a forward pass, and lets a search with few simulations see every threat by the next player.

    Network outputs are cached, because searches on successive plies and in games with the same opening reach many of
    the same positions. The cache is direct-mapped: each slot holds the latest position that hashed to it.
    """

    PLACES = 1 << 16

    def __init__(self, game: Game[S], network: Network, *, foresight: bool) -> None:
        self.game = game
        self.network = network
        self.foresight = foresight
        self.overlaps = isinstance(network, AsyncNetwork)
        self._submit = network.submit if isinstance(network, AsyncNetwork) else partial(partial, network)
        self._observe_and_identify = game.observe_and_identify if isinstance(game, HashedObservationGame) else None
        # A GPU plays many more games at a time, and the cache must outlast one ply of all of them.
        places = min(self.PLACES * (16 if self.overlaps else 1), CACHE_BYTES // (4 * game.actions))
        places = 1 << (places.bit_length() - 1)
        self._identities = np.zeros(places, np.uint64)
        self._filled = np.zeros(places, np.bool_)
        self._logits = np.zeros((places, game.actions), np.float32)
        self._scores = np.zeros((places, game.players), np.float32)
        # For each player to move, the number of turns until each seat moves.
        self._turns = (np.arange(game.players) - np.arange(game.players)[:, None]) % game.players

    def __call__(self, state: S) -> Evaluation:
        return self.submit(state)()

    def submit(self, state: S) -> Callable[[], Evaluation]:
        """Start to evaluate positions, and return a function that waits for the evaluation."""
        game = self.game
        possible = game.legal(state)
        if self._observe_and_identify is None:
            observations, identity = None, game.identity(state)
        else:
            observations, identity = self._observe_and_identify(state, possible)
        certain = game.done(state)
        scores = game.scores(state)
        if self.foresight:
            wins = game.winning(state)
            won = np.logical_or.reduce(np.asfortranarray(wins), 1)
            possible = np.where(won[:, None], wins, possible)
            scores[won] = game.mover(state)[won, None] == np.arange(game.players)
            certain = certain | won
        logits = np.zeros(possible.shape, np.float32)
        undecided = np.flatnonzero(~certain)
        identity = identity[undecided]
        slots = (identity & np.uint64(len(self._filled) - 1)).astype(np.int64)
        logits[undecided], scores[undecided] = self._logits.take(slots, 0), self._scores.take(slots, 0)
        missing = np.flatnonzero((self._identities[slots] != identity) | ~self._filled[slots])
        if not len(missing):
            return partial(Evaluation, np.where(possible, logits, IMPOSSIBLE), scores)
        new_identities, first_rows, inverse = np.unique(identity[missing], return_index=True, return_inverse=True)
        rows, new_slots = undecided[missing], slots[missing[first_rows]]
        uncached = rows[first_rows]
        outputs = self._submit(game.observe(state.take(uncached)) if observations is None else observations[uncached])
        movers = game.mover(state)[uncached]

        def result() -> Evaluation:
            new_logits, relative_scores = outputs()
            by_seat = relative_scores[np.arange(len(new_slots))[:, None], self._turns.take(movers, 0)]
            logits[rows], scores[rows] = new_logits.take(inverse, 0), by_seat.take(inverse, 0)
            self._identities[new_slots], self._filled[new_slots] = new_identities, True
            self._logits[new_slots], self._scores[new_slots] = new_logits, by_seat
            return Evaluation(np.where(possible, logits, IMPOSSIBLE), scores)

        return result

"""Evaluates the positions of a search with the game rules, a cache and the network."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Protocol, runtime_checkable

import numpy as np

from executors.workloads._search.cache import Leaves, NetworkCache
from executors.workloads.games.base import Array, Game, HashedObservationGame, State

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


class Evaluator[S: State]:
    """Evaluates positions, using the game rules if the outcome is certain and the network otherwise.

    With ``foresight``, a player who can win immediately is assumed to do so, and all other actions are masked. This
    check is cheaper than a forward pass, and lets a search with few simulations see every threat by the next player.

    The outputs of the network are cached.
    """

    PLACES = 1 << 16

    def __init__(self, game: Game[S], network: Network, *, foresight: bool) -> None:
        self.game = game
        self.network = network
        self.foresight = foresight
        self.overlaps = isinstance(network, AsyncNetwork)
        submit = network.submit if isinstance(network, AsyncNetwork) else partial(partial, network)
        self._observe_and_identify = game.observe_and_identify if isinstance(game, HashedObservationGame) else None
        # A GPU plays many more games at a time, and the cache must outlast one ply of all of them.
        self._cache = NetworkCache(game, submit, self.PLACES * (8 if self.overlaps else 1), CACHE_BYTES)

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
        leaves = Leaves.from_mask(game, game.mover(state) * ~certain, possible, None, scores)

        def observe(rows: Array) -> Array:
            return game.observe(state.take(rows)) if observations is None else observations[rows]

        wait_for_leaves = self._cache.submit(leaves, identity, np.ascontiguousarray(certain, np.bool_), observe)

        def result() -> Evaluation:
            wait_for_leaves()
            logits = np.full(possible.shape, IMPOSSIBLE)
            logits[possible] = leaves.logits
            return Evaluation(logits, leaves.scores)

        return result

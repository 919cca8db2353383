"""Who plays: from a batch of positions to a batch of actions."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Generic, Protocol, TypeVar

import numpy as np

from executors.engines.names import BASELINES, ENGINES
from executors.workloads.games.base import Array, Game, S, State
from executors.workloads.search import Evaluator, GumbelSearch, Network, softmax

NAMES = (*BASELINES, *ENGINES)
HEURISTIC_CHUNK = 16384


@dataclass(frozen=True, slots=True)
class Decision:
    """What was played, int64 [batch], and the policy to learn from it, float [batch, actions].

    ``score`` is what a search believes that the mover will score, float [batch].
    """

    action: Array
    policy: Array
    score: Array | None = None

    @staticmethod
    def joined(rows: Sequence[Array], parts: Sequence[Decision]) -> Decision:
        """One decision from several, each of which is about some rows of a batch."""
        order = np.argsort(np.concatenate(rows))
        score = [np.full(len(part.action), np.nan) if part.score is None else part.score for part in parts]
        return Decision(
            np.concatenate([part.action for part in parts])[order],
            np.concatenate([part.policy for part in parts])[order],
            np.concatenate(score)[order],
        )


T = TypeVar("T", bound=State, contravariant=True)


class Engine(Protocol[T]):
    """A player of unfinished positions."""

    def decide(self, state: T) -> Decision: ...


def sample(weights: Array, generator: np.random.Generator) -> Array:
    """Draw one action a row, in proportion to non-negative weights [batch, actions]."""
    sums = weights.cumsum(1, dtype=np.float64)
    drawn = generator.random((len(weights), 1)) * sums[:, -1:]
    chosen: Array = (sums <= drawn).sum(1)
    return chosen


class Random(Generic[S]):
    """Every legal action is equally likely."""

    def __init__(self, game: Game[S], generator: np.random.Generator) -> None:
        self.game = game
        self.generator = generator

    def decide(self, state: S) -> Decision:
        legal = self.game.legal(state)
        return Decision(sample(legal, self.generator), legal / legal.sum(1, keepdims=True))


@dataclass(frozen=True, slots=True)
class Weights:
    """What the heuristic prefers among actions that neither win nor lose at once."""

    #: the power of the game's own preference, for the middle of the board
    centre: float = 1.0
    #: for lines of its own, and for those of others, by how far they have come
    build: float = 0.0
    block: float = 0.0


class Heuristic(Generic[S]):
    """Wins at once when it can, avoids a reply that wins at once when it can, else plays by preference."""

    def __init__(self, game: Game[S], generator: np.random.Generator, weights: Weights = Weights()) -> None:
        self.game = game
        self.generator = generator
        self.weights = weights

    def decide(self, state: S) -> Decision:
        legal = self.game.legal(state)
        wins = self.game.winning(state)
        safe = legal.copy()
        rows, actions = np.nonzero(legal)
        for start in range(0, len(rows), HEURISTIC_CHUNK):
            row, action = rows[start : start + HEURISTIC_CHUNK], actions[start : start + HEURISTIC_CHUNK]
            after = self.game.step(state.take(row), action)
            safe[row, action] = ~self.game.winning(after).any(1)
        best = np.where(wins.any(1, keepdims=True), wins, np.where(safe.any(1, keepdims=True), safe, legal))
        weights = best * self.game.preference if self.weights == Weights() else self._weighed(state, best)
        return Decision(sample(weights, self.generator), weights / weights.sum(1, keepdims=True))

    def _weighed(self, state: S, best: Array) -> Array:
        """How attractive each action is, float [batch, actions]: the best of them 1, those that are not ``best`` 0."""
        given = self.weights
        own, others = self.game.lines(state)
        pull = given.centre * np.log(self.game.preference) + given.build * own + given.block * others
        pull = np.where(best, pull, -np.inf)
        found: Array = np.exp(pull - pull.max(1, keepdims=True))
        return found


class PolicyOnly(Generic[S]):
    """Asks the network once and draws from its policy; a low temperature favours the best actions."""

    def __init__(self, game: Game[S], network: Network, generator: np.random.Generator, temperature: float) -> None:
        self.evaluate = Evaluator(game, network, foresight=False)
        self.generator = generator
        self.temperature = temperature

    def decide(self, state: S) -> Decision:
        policy = softmax(self.evaluate(state).logits / self.temperature)
        return Decision(sample(policy, self.generator), policy)


class GumbelMcts(Generic[S]):
    """Gumbel search; with a generator it explores, without one it plays what it believes in.

    With ``foresight`` every position the search reaches is also tried for a win at once.
    """

    def __init__(
        self,
        game: Game[S],
        network: Network,
        generator: np.random.Generator | None,
        simulations: int,
        considered: int,
        score_scale: float,
        foresight: bool,
    ) -> None:
        self.game = game
        self.generator = generator
        self.search = GumbelSearch(
            game,
            Evaluator(game, network, foresight=foresight),
            simulations,
            considered=considered,
            score_scale=score_scale,
        )

    def decide(self, state: S) -> Decision:
        shape = (len(self.game.mover(state)), self.game.actions)
        noise = np.zeros(shape) if self.generator is None else self.generator.gumbel(size=shape)
        improved = self.search.run(state, noise)
        return Decision(improved.action, improved.policy, improved.score)

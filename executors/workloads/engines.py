"""Game-playing engines, which choose an action for each position in a batch."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol, cast

import numpy as np

from executors.engines.names import BASELINES, ENGINES
from executors.workloads.contract import WorkloadError
from executors.workloads.evaluator import Evaluator, Network
from executors.workloads.games.base import Array, Game, LineGame, State
from executors.workloads.search import GumbelSearch, softmax

NAMES = (*BASELINES, *ENGINES)
HEURISTIC_CHUNK = 16384
#: The share of random moves in the self-play of a game with luck. Its search hardly looks beyond the network's scores,
#: so the score of a move that is never played would stay wrong.
RANDOM_MOVE_SHARE = 0.05


@dataclass(frozen=True, slots=True)
class Decision:
    """The chosen actions, int64 [batch], and the policy targets for training, float [batch, actions].

    ``score``, float [batch], is the search's estimate of the final score of the player to move.
    """

    action: Array
    policy: Array
    score: Array | None = None

    @staticmethod
    def joined(rows: Sequence[Array], parts: Sequence[Decision]) -> Decision:
        """Merge decisions for subsets of a batch into one. ``rows[i]`` holds the batch indices of ``parts[i]``."""
        order = np.argsort(np.concatenate(rows))
        score = [np.full(len(part.action), np.nan) if part.score is None else part.score for part in parts]
        return Decision(
            np.concatenate([part.action for part in parts])[order],
            np.concatenate([part.policy for part in parts])[order],
            np.concatenate(score)[order],
        )


class Engine[T: State](Protocol):
    """Chooses actions for a batch of positions whose games are not over."""

    def decide(self, state: T) -> Decision: ...


def sample(weights: Array, generator: np.random.Generator) -> Array:
    """Sample one action per row, with probability proportional to the non-negative weights [batch, actions]."""
    cumulative = weights.cumsum(1, dtype=np.float64)
    threshold = generator.random((len(weights), 1)) * cumulative[:, -1:]
    actions: Array = (cumulative <= threshold).sum(1)
    return actions


class Random[S: State]:
    """An engine that picks uniformly at random among the legal actions."""

    def __init__(self, game: Game[S], generator: np.random.Generator) -> None:
        self.game = game
        self.generator = generator

    def decide(self, state: S) -> Decision:
        legal = self.game.legal(state)
        return Decision(sample(legal, self.generator), legal / legal.sum(1, keepdims=True))


@dataclass(frozen=True, slots=True)
class Weights:
    """Weights that the heuristic engine uses to rank actions that neither win nor lose immediately."""

    #: Exponent applied to the game's built-in preference for central columns.
    centre: float = 1.0
    #: Weights for extending the player's own lines (`build`) and blocking opponents' lines (`block`). Both are
    #: multiplied by how complete the lines are.
    build: float = 0.0
    block: float = 0.0


class Heuristic[S: State]:
    """An engine that wins immediately if possible, avoids immediate losses, and otherwise samples by weight."""

    def __init__(self, game: Game[S], generator: np.random.Generator, weights: Weights = Weights()) -> None:
        if weights != Weights() and not isinstance(game, LineGame):
            raise WorkloadError(f"Heuristic weights exist only for the built-in games, not for {game.openspiel}.")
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
            next_state = self.game.step(state.take(row), action)
            mover = self.game.mover(state)[row]
            loses = self.game.done(next_state) & (self.game.scores(next_state)[np.arange(len(row)), mover] == 0)
            loses |= self.game.winning(next_state).any(1) & (self.game.mover(next_state) != mover)
            safe[row, action] = ~loses
        best = np.where(wins.any(1, keepdims=True), wins, np.where(safe.any(1, keepdims=True), safe, legal))
        weights = (
            best * self.game.preference if self.weights == Weights() else self._compute_action_weights(state, best)
        )
        return Decision(sample(weights, self.generator), weights / weights.sum(1, keepdims=True))

    def _compute_action_weights(self, state: S, best: Array) -> Array:
        """Return sampling weights, float [batch, actions], with a maximum of 1. Actions outside ``best`` get 0."""
        weights = self.weights
        own_lines, opponent_lines = cast(LineGame, self.game).lines(state)
        logits = (
            weights.centre * np.log(self.game.preference) + weights.build * own_lines + weights.block * opponent_lines
        )
        logits = np.where(best, logits, -np.inf)
        action_weights: Array = np.exp(logits - logits.max(1, keepdims=True))
        return action_weights


class PolicyOnly[S: State]:
    """An engine that samples from the network's policy without search. A low temperature favors the best actions."""

    def __init__(self, game: Game[S], network: Network, generator: np.random.Generator, temperature: float) -> None:
        self.evaluate = Evaluator(game, network, foresight=False)
        self.generator = generator
        self.temperature = temperature

    def decide(self, state: S) -> Decision:
        policy = softmax(self.evaluate(state).logits / self.temperature)
        return Decision(sample(policy, self.generator), policy)


class GumbelMcts[S: State]:
    """An engine that uses Gumbel MCTS. It explores if given a random generator, and otherwise plays greedily.

    With ``foresight``, every position that the search reaches is also checked for an immediate win.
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
        score_span: float = 0.0,
    ) -> None:
        self.game = game
        self.generator = generator
        self.search = GumbelSearch(
            game,
            Evaluator(game, network, foresight=foresight),
            simulations,
            considered=considered,
            score_scale=score_scale,
            score_span=score_span,
        )

    def decide(self, state: S) -> Decision:
        shape = (len(self.game.mover(state)), self.game.actions)
        noise = np.zeros(shape) if self.generator is None else self.generator.gumbel(size=shape)
        result = self.search.run(state, noise)
        action = result.action
        if self.generator is not None and self.game.has_luck:
            is_random = self.generator.random(len(action)) < RANDOM_MOVE_SHARE
            action[is_random] = sample(self.game.legal(state.take(is_random)), self.generator)
        return Decision(action, result.policy, result.score)

"""Batched Gumbel MCTS, with the search trees stored in arrays.

At the root, actions are sampled without replacement using Gumbel noise and narrowed down by sequential halving. Below
the root, the search picks the action that moves the visit counts closest to the improved policy. See Danihelka et al.,
"Policy improvement by planning with Gumbel" (ICLR 2022), sections 3 to 5. With more than two players, each edge stores
the score of the player who chooses it (max-n).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic

import numpy as np

from executors.workloads.games.base import Array, Game, S

IMPOSSIBLE = np.float32(-1e9)
#: Weight of search scores relative to the logits before any action has been visited.
VISIT_OFFSET = 50.0

#: Maps int8 observations [batch, height, width] to logits [batch, actions] and scores [batch, players]. The scores
#: start with the player to move.
Network = Callable[[Array], tuple[Array, Array]]


@dataclass(frozen=True, slots=True)
class Evaluation:
    """Logits [batch, actions] and predicted scores [batch, seats]. Illegal actions have the logit IMPOSSIBLE."""

    logits: Array
    scores: Array


def softmax(logits: Array) -> Array:
    """Return the softmax of each row."""
    exponentials = np.exp(logits - logits.max(1, keepdims=True))
    probabilities: Array = exponentials / exponentials.sum(1, keepdims=True)
    return probabilities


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
        self._identities = np.zeros(self.PLACES, np.uint64)
        self._filled = np.zeros(self.PLACES, np.bool_)
        self._logits = np.zeros((self.PLACES, game.actions), np.float32)
        self._scores = np.zeros((self.PLACES, game.players), np.float32)
        # For each player to move, the number of turns until each seat moves.
        self._turns = (np.arange(game.players) - np.arange(game.players)[:, None]) % game.players

    def __call__(self, state: S) -> Evaluation:
        game = self.game
        possible = game.legal(state)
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
        if len(undecided):
            logits[undecided], scores[undecided] = self._ask(state, undecided)
        return Evaluation(np.where(possible, logits, IMPOSSIBLE), scores)

    def _ask(self, state: S, rows: Array) -> tuple[Array, Array]:
        """Return the logits and per-seat scores of the selected positions, running the network only on cache misses."""
        identity = self.game.identity(state)[rows]
        slots = (identity & np.uint64(self.PLACES - 1)).astype(np.int64)
        logits, scores = self._logits.take(slots, 0), self._scores.take(slots, 0)
        missing = np.flatnonzero((self._identities[slots] != identity) | ~self._filled[slots])
        if len(missing):
            _, unique_rows, inverse = np.unique(identity[missing], return_index=True, return_inverse=True)
            new_rows = missing[unique_rows]
            uncached = state.take(rows[new_rows])
            new_logits, relative_scores = self.network(self.game.observe(uncached))
            by_seat = relative_scores[np.arange(len(new_rows))[:, None], self._turns.take(self.game.mover(uncached), 0)]
            logits[missing], scores[missing] = new_logits.take(inverse, 0), by_seat.take(inverse, 0)
            new_slots = slots[new_rows]
            self._identities[new_slots], self._filled[new_slots] = identity[new_rows], True
            self._logits[new_slots], self._scores[new_slots] = new_logits, by_seat
        return logits, scores


@dataclass(frozen=True, slots=True)
class Improved:
    """A search result: action [batch], improved policy [batch, actions] and the current player's score [batch]."""

    action: Array
    policy: Array
    score: Array


def halving_schedule(considered: int, simulations: int) -> list[int]:
    """Return the sequential halving schedule: for each simulation, the visit count of the root action to try."""
    if considered <= 1:
        return list(range(simulations))
    rounds = max(1, (considered - 1).bit_length())
    schedule: list[int] = []
    visits = [0] * considered
    remaining = considered
    while len(schedule) < simulations:
        for _ in range(max(1, simulations // (rounds * remaining))):
            schedule.extend(visits[:remaining])
            visits[:remaining] = [count + 1 for count in visits[:remaining]]
        remaining = max(2, remaining // 2)
    return schedule[:simulations]


class GumbelSearch(Generic[S]):
    """Runs ``simulations`` simulations from every position in a batch.

    Sequential halving starts with ``considered`` root actions. A search score q is added to the logits as
    (``VISIT_OFFSET`` + maximum visit count) * ``score_scale`` * q.
    """

    def __init__(
        self,
        game: Game[S],
        evaluate: Callable[[S], Evaluation],
        simulations: int,
        *,
        considered: int = 16,
        score_scale: float = 1.0,
    ) -> None:
        self.game = game
        self.evaluate = evaluate
        self.simulations = simulations
        self.score_scale = score_scale
        self._max_considered = min(considered, game.actions)
        self._schedules = np.array([halving_schedule(count, simulations) for count in range(self._max_considered + 1)])

    def run(self, root: S, noise: Array) -> Improved:
        """Search unfinished positions. ``noise`` [batch, actions] is Gumbel(0, 1) to explore, or 0 for greedy play."""
        tree = _Tree(self, root)
        logits = tree.logits[:, 0]
        legal = logits > IMPOSSIBLE / 2
        schedule = self._schedules[legal.sum(1).clip(max=self._max_considered)]
        preference = np.where(legal, noise.astype(np.float32) + logits, IMPOSSIBLE)
        for simulation in range(self.simulations):
            _, visits, completed = tree.searched(tree.origin)
            eligible = legal & (visits == schedule[:, simulation, None])
            priority = preference + self._scale_q_values(visits, completed)
            tree.simulate(simulation, np.where(eligible, priority, 2 * IMPOSSIBLE).argmax(1))
        _, visits, completed = tree.searched(tree.origin)
        sigma = self._scale_q_values(visits, completed)
        most_visited = legal & (visits == visits.max(1, keepdims=True))
        action = np.where(most_visited, preference + sigma, 2 * IMPOSSIBLE).argmax(1)
        policy = softmax(logits + sigma)
        return Improved(action, policy, (policy * completed).sum(1))

    def _scale_q_values(self, visits: Array, completed: Array) -> Array:
        weight: Array = (VISIT_OFFSET + visits.max(1, keepdims=True)) * self.score_scale
        return weight * completed


class _Tree(Generic[S]):
    """The search trees of one batch. Node 0 is the root, and simulation ``i`` adds node ``i + 1``.

    Node arrays have the shape [batch, nodes, ...]. A node is identified by its flat index over (batch, node), and an
    edge by its flat index over (batch, node, action).
    """

    def __init__(self, search: GumbelSearch[S], root: S) -> None:
        game = search.game
        self.search = search
        self.game = game
        evaluation = search.evaluate(root)
        batch, actions = evaluation.logits.shape
        nodes = search.simulations + 1
        self.origin = np.arange(batch) * nodes
        self.states = root.take(np.arange(batch).repeat(nodes))
        self.logits = np.zeros((batch, nodes, actions), np.float32)
        self.scores = np.zeros((batch, nodes, game.players), np.float32)
        self.mover = np.zeros((batch, nodes), np.int64)
        self.own = np.zeros((batch, nodes), np.float32)
        self.done = np.zeros((batch, nodes), np.bool_)
        self.visits = np.zeros((batch, nodes, actions), np.float32)
        self.totals = np.zeros((batch, nodes, actions), np.float32)
        self.children = np.full(batch * nodes * actions, -1)
        # Cache each node's next action, which changes only when a simulation passes through the node.
        self.chosen = np.zeros(batch * nodes, np.int64)
        self._store_nodes(self.origin, evaluation, root)

    def searched(self, nodes: Array) -> tuple[Array, Array, Array]:
        """Return the logits, visit counts and completed Q-values of the nodes, each of shape [nodes, actions]."""
        # Fortran order lets numpy reduce over the short action axis for all nodes together, which is several times
        # faster.
        logits, visits, totals = (
            np.asfortranarray(field.reshape(-1, self.game.actions).take(nodes, 0))
            for field in (self.logits, self.visits, self.totals)
        )
        return logits, visits, _completed_q_values(logits, self.own.take(nodes), visits, totals)

    def simulate(self, simulation: int, action: Array) -> None:
        """Descend from the root through ``action`` to a new or terminal node, and backpropagate its scores."""
        actions = self.game.actions
        done = self.done.reshape(-1)
        active_games = np.arange(len(action))
        edge = self.origin * actions + action
        last_edge = edge.copy()
        edges, games_by_depth = [edge], [active_games]
        while True:
            node = self.children[edge]
            descending = np.flatnonzero((node >= 0) & ~done[node])
            if not len(descending):
                break
            node, active_games = node[descending], active_games[descending]
            edge = node * actions + self.chosen[node]
            last_edge[active_games] = edge
            edges.append(edge)
            games_by_depth.append(active_games)
        leaf = self._expand_leaf_nodes(simulation, last_edge)
        # No edge occurs twice on a path, so plain indexed addition is correct.
        path_edges, path_games = np.concatenate(edges), np.concatenate(games_by_depth)
        parents = path_edges // actions
        scores = self.scores.reshape(-1, self.game.players)
        self.visits.reshape(-1)[path_edges] += 1
        self.totals.reshape(-1)[path_edges] += scores[leaf[path_games], self.mover.reshape(-1)[parents]]
        # Skip the roots, whose next action is chosen by sequential halving.
        self._select_actions(parents[len(action) :])

    def _expand_leaf_nodes(self, simulation: int, edge: Array) -> Array:
        """Return each game's leaf node: an existing terminal child, or a newly added node."""
        leaf = self.children[edge]
        unexpanded = np.flatnonzero(leaf < 0)
        if len(unexpanded):
            edge = edge[unexpanded]
            new_nodes = self.origin[unexpanded] + simulation + 1
            state = self.game.step(self.states.take(edge // self.game.actions), edge % self.game.actions)
            evaluation = self.search.evaluate(state)
            self.states.put(new_nodes, state)
            self._store_nodes(new_nodes, evaluation, state)
            self.done.reshape(-1)[new_nodes] = self.game.done(state)
            self.children[edge] = leaf[unexpanded] = new_nodes
        return leaf

    def _store_nodes(self, nodes: Array, evaluation: Evaluation, state: S) -> None:
        """Store the evaluation of new nodes. Until a node is visited, its improved policy is the network's policy."""
        mover = self.game.mover(state)
        self.logits.reshape(-1, self.game.actions)[nodes] = evaluation.logits
        self.scores.reshape(-1, self.game.players)[nodes] = evaluation.scores
        self.mover.reshape(-1)[nodes] = mover
        self.own.reshape(-1)[nodes] = evaluation.scores[np.arange(len(mover)), mover]
        self.chosen[nodes] = evaluation.logits.argmax(1)

    def _select_actions(self, nodes: Array) -> None:
        """Select each node's next action: the one whose share of visits is furthest below the improved policy."""
        logits, visits, completed = self.searched(nodes)
        improved = softmax(logits + self.search._scale_q_values(visits, completed))
        visit_deficit = improved - visits / (1 + visits.sum(1, keepdims=True))
        self.chosen[nodes] = np.where(logits < IMPOSSIBLE / 2, IMPOSSIBLE, visit_deficit).argmax(1)


def _completed_q_values(logits: Array, node_value: Array, visits: Array, totals: Array) -> Array:
    """Return the completed Q-value of each action.

    A visited action gets its mean score. Other actions get the mixed value (Danihelka et al., appendix D, equation 33).
    """
    visited = visits > 0
    q_values = totals / np.maximum(visits, 1)
    weight = softmax(logits) * visited
    mean = (weight * q_values).sum(1, keepdims=True) / np.maximum(weight.sum(1, keepdims=True), 1e-12)
    count = visits.sum(1, keepdims=True)
    return np.where(visited, q_values, (node_value[:, None] + count * mean) / (1 + count))

"""Batched Gumbel MCTS, with the search trees stored in arrays.

At the root, actions are sampled without replacement using Gumbel noise and narrowed down by sequential halving. Below
the root, the search picks the action that moves the visit counts closest to the improved policy. See Danihelka et al.,
"Policy improvement by planning with Gumbel" (ICLR 2022), sections 3 to 5. With more than two players, each edge stores
the score of the player who chooses it (max-n).

Sequential halving visits the remaining root actions in rounds. Their subtrees are disjoint, so the simulations of a
round run together and share one call of the network, with the same result as if they ran one after another.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from typing import Generic

import numpy as np

from executors.workloads.evaluator import IMPOSSIBLE as IMPOSSIBLE
from executors.workloads.evaluator import Evaluation as Evaluation
from executors.workloads.evaluator import Evaluator as Evaluator
from executors.workloads.evaluator import Network as Network
from executors.workloads.games.base import Array, Game, S

#: Weight of search scores relative to the logits before any action has been visited.
VISIT_OFFSET = 50.0
#: Smaller differences between the scores of a node's actions are mostly noise, and are not fully stretched.
_SCORE_RESOLUTION = 1e-3
#: In a game with more than twice this many actions, a node keeps only this many: those with the highest priors.
KEPT_ACTIONS = 64
#: Minimum number of positions for which the search is split in two to overlap it with inference. Smaller batches take
#: less time on a GPU than launching their kernels does.
OVERLAP_FROM = 64


def softmax(logits: Array) -> Array:
    """Return the softmax of each row."""
    exponentials = np.exp(logits - logits.max(1, keepdims=True))
    probabilities: Array = exponentials / exponentials.sum(1, keepdims=True)
    return probabilities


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
    (``VISIT_OFFSET`` + maximum visit count) * ``score_scale`` * q. The weight is raised where the scores of a node's
    actions would otherwise differ by less than ``score_span`` logits.
    """

    def __init__(
        self,
        game: Game[S],
        evaluate: Callable[[S], Evaluation],
        simulations: int,
        *,
        considered: int = 16,
        score_scale: float = 1.0,
        score_span: float = 0.0,
    ) -> None:
        self.game = game
        self.evaluate = evaluate
        self.simulations = simulations
        self.score_scale = score_scale
        self._score_span = score_span
        self._max_considered = min(considered, game.actions)
        self._submit = evaluate.submit if isinstance(evaluate, Evaluator) else partial(partial, evaluate)
        self._overlaps = isinstance(evaluate, Evaluator) and evaluate.overlaps
        self._width = game.actions if game.actions <= 2 * KEPT_ACTIONS else max(KEPT_ACTIONS, self._max_considered)
        # For each number of considered actions, the number of actions in each round. They have one visit per round.
        self._round_sizes = np.zeros((self._max_considered + 1, simulations), np.int64)
        for count, sizes in enumerate(self._round_sizes):
            for visits, round_ in groupby(halving_schedule(count, simulations)):
                sizes[visits] = len(list(round_))

    def run(self, root: S, noise: Array) -> Improved:
        """Search unfinished positions. ``noise`` [batch, actions] is Gumbel(0, 1) to explore, or 0 for greedy play.

        With an `AsyncNetwork`, the halves of the batch take turns: one is searched while the other is evaluated.
        """
        lanes = np.array_split(np.arange(len(noise)), 2 if self._overlaps and len(noise) >= OVERLAP_FROM else 1)
        searches = {lane: self._run_search_coroutine(root.take(rows), noise[rows]) for lane, rows in enumerate(lanes)}
        results: dict[int, tuple[Array, Array, Array]] = {}
        while searches:
            for lane, search in list(searches.items()):
                try:
                    next(search)
                except StopIteration as finished:
                    results[lane] = finished.value
                    del searches[lane]
        return Improved(*map(np.concatenate, zip(*(results[lane] for lane in sorted(results)), strict=True)))

    def _run_search_coroutine(self, root: S, noise: Array) -> Generator[None, None, tuple[Array, Array, Array]]:
        """Search a batch, yielding whenever it has to wait for the network. Return the fields of `Improved`."""
        pending = self._submit(root)
        yield
        evaluation = pending()
        preference = np.where(
            evaluation.logits > IMPOSSIBLE / 2, noise.astype(np.float32) + evaluation.logits, IMPOSSIBLE
        )
        tree = _SearchTreeBatch(self, root, evaluation, preference)
        if tree.edge_actions is not None:
            preference = np.take_along_axis(preference, tree.edge_actions[tree.origin], 1)
        legal = preference > IMPOSSIBLE / 2
        round_sizes = self._round_sizes[legal.sum(1).clip(max=self._max_considered)]
        # Number of nodes that each tree has used before a round, including the root.
        used = 1 + round_sizes.cumsum(1) - round_sizes
        for round_ in range(np.count_nonzero(round_sizes.any(0))):
            games = np.flatnonzero(round_sizes[:, round_])
            chosen = self._select_root_actions_for_round(tree, games, round_, round_sizes[games, round_], preference)
            rows, action = np.nonzero(chosen)
            roots = tree.origin[games[rows]]
            new_nodes = roots + used[games[rows], round_] + np.arange(len(rows)) - np.searchsorted(rows, rows)
            yield from tree.simulate(roots, action, new_nodes)
        _, visits, completed = tree.get_node_statistics(tree.origin)
        most_visited = legal & (visits == visits.max(1, keepdims=True))
        action = np.where(most_visited, preference + self._scale_q_values(visits, completed), 2 * IMPOSSIBLE).argmax(1)
        if tree.edge_actions is not None:
            action = tree.edge_actions[tree.origin, action]
            visits, completed = tree.get_root_statistics_for_all_actions(evaluation.logits)
        policy = softmax(evaluation.logits + self._scale_q_values(visits, completed))
        return action, policy, (policy * completed).sum(1)

    def _select_root_actions_for_round(
        self, tree: _SearchTreeBatch[S], games: Array, round_: int, sizes: Array, preference: Array
    ) -> Array:
        """Return the root actions to visit in a round, bool [games, width]: the best of the previous round."""
        preference = preference[games]
        eligible: Array = (preference > IMPOSSIBLE / 2) & (tree.visits[tree.origin[games]] == round_)
        halved = np.flatnonzero(eligible.sum(1) > sizes)
        if len(halved):
            _, visits, completed = tree.get_node_statistics(tree.origin[games[halved]])
            preference = np.where(eligible[halved], preference[halved], 2 * IMPOSSIBLE)
            first = (preference + self._scale_q_values(visits, completed)).argmax(1)
            # The first simulation of a round raises the maximum visit count, which weighs the remaining actions.
            priority = preference + self._scale_q_values(visits + 1, completed)
            priority[np.arange(len(halved)), first] = np.inf
            ranks = np.argsort(-priority, 1, kind="stable").argsort(1)
            eligible[halved] = ranks < sizes[halved, None]
        return eligible

    def _scale_q_values(self, visits: Array, completed: Array) -> Array:
        weight: Array = (VISIT_OFFSET + visits.max(1, keepdims=True)) * self.score_scale
        if not self._score_span:
            return weight * completed
        # A young network gives similar scores to all moves, so without this its policy targets are almost uniform.
        advantages: Array = completed - completed.min(1, keepdims=True)
        score_range = advantages.max(1, keepdims=True) + _SCORE_RESOLUTION
        weight = np.maximum(weight, self._score_span / score_range)
        return weight * advantages


class _SearchTreeBatch(Generic[S]):
    """The search trees of one batch. Each tree has a block of nodes: its root, and one node for each simulation.

    Each node has ``width`` edges, and an edge is identified by its flat index over (node, edge). If the game has more
    actions than that, ``edge_actions`` [nodes, width] holds the action of each edge. A root keeps the actions with the
    highest ``preference``.
    """

    def __init__(self, search: GumbelSearch[S], root: S, evaluation: Evaluation, preference: Array) -> None:
        self.search = search
        self.game = game = search.game
        self.width = width = search._width
        batch, block = len(preference), search.simulations + 1
        nodes = batch * block
        self.origin = np.arange(batch) * block
        self.states = root.take(np.arange(batch).repeat(block))
        self.edge_actions = np.zeros((nodes, width), np.int64) if width < game.actions else None
        self.logits = np.zeros((nodes, width), np.float32)
        self.scores = np.zeros((nodes, game.players), np.float32)
        self.mover = np.zeros(nodes, np.int64)
        self.mover_scores = np.zeros(nodes, np.float32)
        self.done = np.zeros(nodes, np.bool_)
        self.visits = np.zeros((nodes, width), np.float32)
        self.totals = np.zeros((nodes, width), np.float32)
        self.children = np.full(nodes * width, -1)
        # Cache each node's next edge, which changes only when a simulation passes through the node.
        self.next_edge = np.zeros(nodes, np.int64)
        self._store_node_evaluations(self.origin, evaluation, root, preference)

    def get_node_statistics(self, nodes: Array) -> tuple[Array, Array, Array]:
        """Return the logits, visit counts and completed Q-values of the nodes, each of shape [nodes, width]."""
        # Fortran order lets numpy reduce over the short action axis for all nodes together, which is several times
        # faster.
        logits, visits, totals = (
            np.asfortranarray(field.take(nodes, 0)) for field in (self.logits, self.visits, self.totals)
        )
        return logits, visits, _compute_completed_q_values(logits, self.mover_scores.take(nodes), visits, totals)

    def get_root_statistics_for_all_actions(self, logits: Array) -> tuple[Array, Array]:
        """Return the visit counts and completed Q-values of the roots, each of shape [batch, actions]."""
        assert self.edge_actions is not None
        visits, totals = np.zeros_like(logits), np.zeros_like(logits)
        for dense, field in ((visits, self.visits), (totals, self.totals)):
            np.put_along_axis(dense, self.edge_actions[self.origin], field[self.origin], 1)
        return visits, _compute_completed_q_values(logits, self.mover_scores[self.origin], visits, totals)

    def simulate(self, roots: Array, first_edge: Array, new_nodes: Array) -> Generator[None, None, None]:
        """Descend from each root through ``first_edge`` to a new or terminal node, and backpropagate its scores."""
        width = self.width
        paths = np.arange(len(roots))
        edge = roots * width + first_edge
        last_edge = edge.copy()
        edges, paths_by_depth = [edge], [paths]
        while True:
            node = self.children[edge]
            descending = np.flatnonzero((node >= 0) & ~self.done[node])
            if not len(descending):
                break
            node, paths = node[descending], paths[descending]
            edge = node * width + self.next_edge[node]
            last_edge[paths] = edge
            edges.append(edge)
            paths_by_depth.append(paths)
        unexpanded = np.flatnonzero(self.children[last_edge] < 0)
        if len(unexpanded):
            yield from self._expand_leaf_nodes(last_edge[unexpanded], new_nodes[unexpanded])
        # No edge occurs on two paths, so plain indexed addition is correct.
        path_edges, leaves = np.concatenate(edges), self.children[last_edge][np.concatenate(paths_by_depth)]
        parents = path_edges // width
        self.visits.reshape(-1)[path_edges] += 1
        self.totals.reshape(-1)[path_edges] += self.scores[leaves, self.mover[parents]]
        # Skip the roots, whose next action is chosen by sequential halving.
        self._select_actions(parents[len(roots) :])

    def _expand_leaf_nodes(self, edge: Array, new_nodes: Array) -> Generator[None, None, None]:
        """Add the nodes to which the edges lead."""
        action = edge % self.width if self.edge_actions is None else self.edge_actions.take(edge)
        state = self.game.step(self.states.take(edge // self.width), action)
        pending = self.search._submit(state)
        self.states.put(new_nodes, state)
        self.done[new_nodes] = self.game.done(state)
        self.children[edge] = new_nodes
        yield
        evaluation = pending()
        self._store_node_evaluations(new_nodes, evaluation, state, evaluation.logits)

    def _store_node_evaluations(self, nodes: Array, evaluation: Evaluation, state: S, preference: Array) -> None:
        """Store the evaluation of new nodes. Until a node is visited, its improved policy is the network's policy."""
        mover, logits = self.game.mover(state), evaluation.logits
        if self.edge_actions is not None:
            self.edge_actions[nodes] = edge_actions = np.argpartition(-preference, self.width - 1, 1)[:, : self.width]
            logits = np.take_along_axis(logits, edge_actions, 1)
        self.logits[nodes] = logits
        self.scores[nodes] = evaluation.scores
        self.mover[nodes] = mover
        self.mover_scores[nodes] = evaluation.scores[np.arange(len(mover)), mover]
        self.next_edge[nodes] = logits.argmax(1)

    def _select_actions(self, nodes: Array) -> None:
        """Select each node's next action: the one whose share of visits is furthest below the improved policy."""
        logits, visits, completed = self.get_node_statistics(nodes)
        improved = softmax(logits + self.search._scale_q_values(visits, completed))
        visit_deficit = improved - visits / (1 + visits.sum(1, keepdims=True))
        self.next_edge[nodes] = np.where(logits < IMPOSSIBLE / 2, IMPOSSIBLE, visit_deficit).argmax(1)


def _compute_completed_q_values(logits: Array, node_value: Array, visits: Array, totals: Array) -> Array:
    """Return the completed Q-value of each action.

    A visited action gets its mean score. Other actions get the mixed value (Danihelka et al., appendix D, equation 33).
    """
    visited = visits > 0
    q_values = totals / np.maximum(visits, 1)
    weight = softmax(logits) * visited
    mean = (weight * q_values).sum(1, keepdims=True) / np.maximum(weight.sum(1, keepdims=True), 1e-12)
    count = visits.sum(1, keepdims=True)
    return np.where(visited, q_values, (node_value[:, None] + count * mean) / (1 + count))

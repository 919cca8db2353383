"""The arrays of a batch of search trees, and the calls of the kernels that grow them."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from executors.workloads._search import tree_kernels
from executors.workloads._search.cache import Leaves
from executors.workloads._search.layout import EDGE, HALVING, NODE, UNLISTED
from executors.workloads._search.machine_code import bind_kernel
from executors.workloads.games.base import AnyGame, Array
from executors.workloads.games.chance import Distributions


class TreeBatch:
    """One tree for each row of `noise`. Nodes are numbered in the order of their creation, and the roots come first.

    `round_sizes` has a row for each number of considered actions, with the number of actions that each round visits.
    `seeds`, uint64 [roots], determine the outcomes that the trees sample.
    """

    def __init__(
        self, game: AnyGame, settings: Array, round_sizes: Array, noise: Array, seeds: Array, capacity: int
    ) -> None:
        self._settings, self._round_sizes = settings, round_sizes
        self._noise = np.ascontiguousarray(noise, np.float32)
        self._nodes = np.zeros(capacity, NODE)
        self._nodes["parent"][: len(noise)] = -1
        self._scores = np.empty((capacity, game.players), np.float32)
        self._sums = np.zeros((capacity + 1, game.players), np.float32)
        self._seeds = np.empty(capacity, np.uint64)
        self._seeds[: len(noise)] = seeds
        self._edges = np.empty(0, EDGE)
        self._halvings = np.zeros(len(noise), HALVING)
        self._scratch = np.empty(game.actions)
        self._node_count = self._edge_count = 0
        self._leaf_count = len(noise)

    def attach_leaves(self, leaves: Leaves) -> None:
        """Add the validated evaluations of the roots, or of the positions that `select_leaves` has returned."""
        if len(leaves.movers) != self._leaf_count:
            raise ValueError(f"The game has returned {len(leaves.movers)} positions; expected {self._leaf_count}.")
        first_leaf, self._node_count = self._node_count, self._node_count + len(leaves.movers)
        self._reserve_edges(len(leaves.actions))
        self._scores[first_leaf : self._node_count] = leaves.scores
        self._edge_count = bind_kernel(tree_kernels.attach_leaves)(
            self._nodes,
            self._edges,
            self._scores,
            self._sums,
            first_leaf,
            self._edge_count,
            leaves.movers,
            leaves.action_counts,
            leaves.actions,
            leaves.logits,
        )

    def select_leaves(self, list_outcomes: Callable[[Array], Distributions]) -> tuple[Array, Array]:
        """Return the parent node and the action of each position to evaluate. Both are empty at the search's end.

        `list_outcomes` returns the validated distributions of some chance nodes.
        """
        parents, actions = np.empty((2, len(self._noise) * len(self._round_sizes)), np.int64)
        self._leaf_count = bind_kernel(tree_kernels.select_leaves)(
            self._nodes,
            self._edges,
            self._scores,
            self._sums,
            self._seeds,
            self._settings,
            self._noise,
            self._round_sizes,
            self._halvings,
            self._scratch,
            self._node_count,
            parents,
            actions,
        )
        parents, actions = parents[: self._leaf_count], actions[: self._leaf_count]
        if actions.min(initial=0) == UNLISTED:
            distributions = list_outcomes(parents[actions == UNLISTED])
            self._reserve_edges(len(distributions.outcomes))
            self._edge_count = bind_kernel(tree_kernels.attach_outcomes)(
                self._nodes,
                self._edges,
                self._seeds,
                self._node_count,
                self._edge_count,
                parents,
                actions,
                *distributions,
            )
        return parents, actions

    def _reserve_edges(self, count: int) -> None:
        if (required_edges := self._edge_count + count) > len(self._edges):
            # The margin avoids most copies, and takes memory only where it is used.
            edges = np.empty(2 * required_edges * len(self._nodes) // self._node_count, EDGE)
            edges[: self._edge_count] = self._edges[: self._edge_count]
            self._edges = edges

    def compute_results(self) -> tuple[Array, Array, Array]:
        """Return each root's action, its improved policy and the score of its player."""
        count = len(self._noise)
        results = np.zeros(count, np.int64), np.zeros_like(self._noise), np.zeros(count, np.float32)
        bind_kernel(tree_kernels.write_results)(
            self._nodes, self._edges, self._scores, self._settings, self._noise, self._halvings, self._scratch, *results
        )
        return results

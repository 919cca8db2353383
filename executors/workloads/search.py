"""Batched Gumbel MCTS, whose trees are compiled with Numba.

At the root, actions are sampled without replacement using Gumbel noise and narrowed down by sequential halving. Below
the root, the search picks the action that moves the visit counts closest to the improved policy. See Danihelka et al.,
"Policy improvement by planning with Gumbel" (ICLR 2022), sections 3 to 5. With more than two players, each edge stores
the score of the player who chooses it (max-n). `tree_kernels` describes chance nodes.

Sequential halving visits the remaining root actions in rounds. Their subtrees are disjoint, so the simulations of a
round run together and share one call of the network, with the same result as if they ran one after another.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import groupby, zip_longest
from typing import cast

import numpy as np

from executors.engines.learner_parameters import CONSIDERED_WITH_LUCK
from executors.workloads._search.layout import EDGE, NODE, SETTINGS
from executors.workloads._search.machine_code import is_compiled
from executors.workloads._search.positions import GamePositions, OpenSpielPositions
from executors.workloads._search.state_sizes import measure_state_bytes
from executors.workloads._search.trees import TreeBatch
from executors.workloads.evaluator import Evaluation, Evaluator
from executors.workloads.games.base import Array, Game, State
from executors.workloads.games.chance import find_chance
from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState

#: Weight of search scores relative to the logits before any action has been visited.
VISIT_OFFSET = 50.0
#: Luck makes the scores of a position's actions differ less, so they need more weight.
_SCORE_SCALE_WITH_LUCK = 3
#: In a game with more than twice this many actions, a node keeps only this many: those with the highest priors.
KEPT_ACTIONS = 64
#: Minimum number of positions for which the search is split in two to overlap it with inference. Smaller batches take
#: less time on a GPU than launching their kernels does.
OVERLAP_FROM = 64
#: Up to this many simulations, only a forced move gets fewer simulations than the other positions of its batch.
_FULL_SEARCH_UP_TO = 64
#: The memory for the trees that one process searches at a time. A job on a GPU has up to seven such processes.
_TREE_BYTES = 256 << 20
#: Fewer nodes fit into `_TREE_BYTES` in every known game. For more nodes, the search measures a sample of the roots.
_MEASURED_FROM_NODES, _MEASURED_STATES = 8_192, 32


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


class GumbelSearch[S: State]:
    """Runs ``simulations`` simulations from every position in a batch.

    Sequential halving starts with ``considered`` root actions. A search score q is added to the logits as
    (``VISIT_OFFSET`` + maximum visit count) * ``score_scale`` * q. The weight is raised where the scores of a node's
    actions would otherwise differ by less than ``score_span`` logits.

    A position with few actions must not hold up a batch. A forced move therefore gets no more rounds than a position
    with ``considered`` actions. With noise, and with luck or over 64 simulations, that limit applies to every position
    of a batch.
    """

    def __init__(
        self,
        game: Game[S],
        evaluate: Callable[[S], Evaluation],
        simulations: int,
        *,
        considered: int | None = None,
        score_scale: float = 1.0,
        score_span: float = 0.0,
    ) -> None:
        self.game = game
        self.evaluate = evaluate
        self.simulations = simulations
        self.score_scale = score_scale * (_SCORE_SCALE_WITH_LUCK if game.has_luck else 1)
        self._max_considered = min(considered or (CONSIDERED_WITH_LUCK if game.has_luck else 16), game.actions)
        self._submit = evaluate.submit if isinstance(evaluate, Evaluator) else partial(partial, evaluate)
        self._overlaps = isinstance(evaluate, Evaluator) and evaluate.overlaps
        self._score_span = score_span
        self._kept_actions = (
            game.actions if game.actions <= 2 * KEPT_ACTIONS else max(KEPT_ACTIONS, self._max_considered)
        )
        # For each number of considered actions, the number of actions in each round. They have one visit per round.
        self._round_sizes = np.zeros((self._max_considered + 1, simulations + 1), np.int64)
        for count, sizes in enumerate(self._round_sizes):
            for visits, round_ in groupby(halving_schedule(count, simulations)):
                sizes[visits] = len(list(round_))

    def run(self, root: S, noise: Array) -> Improved:
        """Search positions with a player to move. ``noise`` [batch, actions] is Gumbel(0, 1) to explore, or 0.

        With an `AsyncNetwork`, two parts of the batch take turns: one is searched while the other is evaluated.
        """
        count = len(self.game.mover(root))
        if self.game.has_chance and find_chance(root).any():
            raise ValueError("The search was given a chance node; apply an outcome first.")
        noise = np.broadcast_to(noise, (count, self.game.actions))
        round_sizes = self._limit_rounds(is_exploring=bool(noise.any())) if count > 1 else self._round_sizes
        lane_count = 2 if self._overlaps and count >= OVERLAP_FROM else 1
        part_count = lane_count * self._count_parts_per_lane(root, count)
        parts = [rows for rows in np.array_split(np.arange(count), part_count) if len(rows)]
        results: tuple[Array, ...]
        results = np.zeros(count, np.int64), np.zeros(noise.shape, np.float32), np.zeros(count, np.float32)

        def search_parts(lane: int) -> Iterator[None]:
            for rows in parts[lane::lane_count]:
                part_results = yield from self._search_part(root.take(rows), noise[rows], round_sizes)
                for values, part_values in zip(results, part_results, strict=True):
                    values[rows] = part_values

        for _ in zip_longest(*map(search_parts, range(lane_count))):
            pass
        return Improved(*results)

    def _limit_rounds(self, *, is_exploring: bool) -> Array:
        """Each round waits for the network, and the fewer actions a position has, the more rounds it would need."""
        round_sizes = self._round_sizes.copy()
        # Fewer simulations weaken the choice between actions, so greedy play shortens only forced moves.
        shortens_all = is_exploring and (self.simulations > _FULL_SEARCH_UP_TO or self.game.has_luck)
        shortened_rows = slice(None) if shortens_all else slice(2)
        round_sizes[shortened_rows, np.count_nonzero(round_sizes[-1]) :] = 0
        return round_sizes

    def _count_parts_per_lane(self, root: S, count: int) -> int:
        """Return into how many successive parts the batch is divided, so that its trees fit into `_TREE_BYTES`."""
        node_count = count * (self.simulations + 1)
        if not isinstance(root, OpenSpielState) or node_count < _MEASURED_FROM_NODES:
            return 1
        sample = np.arange(_MEASURED_STATES) * count // _MEASURED_STATES
        edge_count = sum(map(len, root.choices[sample])) // len(sample)
        node_bytes = measure_state_bytes(root.states[sample].tolist()) + NODE.itemsize + edge_count * EDGE.itemsize
        return -(-node_count * node_bytes // _TREE_BYTES)

    def _search_part(
        self, root: S, noise: Array, round_sizes: Array
    ) -> Generator[None, None, tuple[Array, Array, Array]]:
        """Search a batch, yielding whenever it has to wait for the network. Return the fields of `Improved`."""
        capacity = len(noise) * round_sizes.shape[1]  # A node for the root and for each simulation.
        settings = np.array([(self._kept_actions, VISIT_OFFSET, self.score_scale, self._score_span)], SETTINGS)
        trees = TreeBatch(self.game, settings, round_sizes, noise, self._derive_seeds(root, noise), capacity)
        positions = self._create_positions(root, capacity)
        wait_for_leaves = positions.submit_roots()
        while True:
            yield
            trees.attach_leaves(wait_for_leaves())
            parents, actions = trees.select_leaves(positions.list_outcomes)
            if not len(parents):
                return trees.compute_results()
            wait_for_leaves = positions.submit_children(parents, actions)

    def _derive_seeds(self, root: S, noise: Array) -> Array:
        """Return the seeds of the sampled outcomes. They depend only on a root and its noise."""
        if not self.game.has_chance:
            return np.zeros(len(noise), np.uint64)
        seeds: Array = self.game.identity(root) + noise[:, 0].astype(np.float64).view(np.uint64)
        seeds ^= seeds >> np.uint64(32)
        seeds *= np.uint64(0xBF58476D1CE4E5B9)
        return seeds

    def _create_positions(self, root: S, capacity: int) -> GamePositions[S] | OpenSpielPositions:
        game: object = self.game
        evaluate = self.evaluate
        # A subclass may have changed the rules or the evaluation, and the interpreter would encode positions slowly.
        is_plain = type(game) is OpenSpielGame and type(evaluate) is Evaluator and not evaluate.foresight
        if is_plain and is_compiled():
            assert isinstance(game, OpenSpielGame) and isinstance(evaluate, Evaluator)  # noqa: PT018
            return OpenSpielPositions(game, evaluate._cache, cast(OpenSpielState, root), capacity)
        return GamePositions(self.game, self._submit, root, capacity)

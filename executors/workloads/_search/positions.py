"""Keeps the position of each node of a batch of trees, applies the game's rules, and has new positions evaluated."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import numpy as np

from executors.workloads._search import position_kernels
from executors.workloads._search.cache import Leaves, NetworkCache, validate_moves
from executors.workloads._search.layout import CHANCE
from executors.workloads._search.machine_code import bind_kernel
from executors.workloads.evaluator import IMPOSSIBLE, Evaluation
from executors.workloads.games.base import Array, Game, State
from executors.workloads.games.chance import Distributions, find_chance, read_distributions
from executors.workloads.games.openspiel import CHANCE_PLAYER, OpenSpielGame, OpenSpielState, _convert_returns_to_scores

#: The tensors that are read before they are converted. They stay in the processor's cache.
_TENSOR_BYTES = 1 << 20

PendingLeaves = Callable[[], Leaves]
_ListActions = Callable[[Any], list[int]]


class GamePositions[S: State]:
    """The positions of any `Game`, with any evaluation function."""

    def __init__(self, game: Game[S], submit: Callable[[S], Callable[[], Evaluation]], roots: S, capacity: int) -> None:
        self._game, self._submit, self._roots = game, submit, roots
        self._states = roots.take(np.zeros(capacity, np.int64))
        self._count = 0

    def submit_roots(self) -> PendingLeaves:
        return self._submit_states(self._roots)

    def submit_children(self, parents: Array, actions: Array) -> PendingLeaves:
        return self._submit_states(self._game.step(self._states.take(parents), actions))

    def list_outcomes(self, nodes: Array) -> Distributions:
        assert isinstance(self._states, OpenSpielState)
        return read_distributions(self._states.states[nodes])

    def _submit_states(self, states: S) -> PendingLeaves:
        wait_for_evaluation = self._submit(states)
        movers, is_open = self._game.mover(states), ~self._game.done(states)
        self._states.put(np.arange(self._count, self._count + len(movers)), states)
        self._count += len(movers)

        def wait_for_leaves() -> Leaves:
            evaluation = wait_for_evaluation()
            legal = (evaluation.logits > IMPOSSIBLE / 2) & is_open[:, None]
            return Leaves.from_mask(self._game, movers * is_open, legal, evaluation.logits, evaluation.scores)

        return _mark_chance_nodes(wait_for_leaves, find_chance(states)) if self._game.has_chance else wait_for_leaves


class OpenSpielPositions:
    """Gives the results of `GamePositions` with an `Evaluator` that has no foresight, in about half the time.

    Each position costs four calls of OpenSpiel, which follow each other while the state is in the processor's cache.
    No array has a column for each illegal action.
    """

    def __init__(self, game: OpenSpielGame, cache: NetworkCache, roots: OpenSpielState, capacity: int) -> None:
        self._game, self._cache, self._roots = game, cache, roots
        self._states: list[Any] = []
        self._state_type = type(roots.states[0])
        self._plies, self._movers = np.empty((2, capacity), np.int64)
        self._is_chance = np.empty(capacity, np.bool_)

    def submit_roots(self) -> PendingLeaves:
        roots, choices = self._roots, iter(self._roots.choices)
        # A caller may have limited the choices of a root.
        return self._submit_states(
            iter(roots.states), lambda _: next(choices), roots.passed, roots.ply, roots.mover, roots.continued
        )

    def submit_children(self, parents: Array, actions: Array) -> PendingLeaves:
        states = map(
            self._state_type.child, map(self._states.__getitem__, parents.tolist()), actions.tolist(), strict=False
        )
        has_passed = actions >= self._game.cells
        history = has_passed, self._plies[parents] + 1, self._movers[parents], ~self._is_chance[parents]
        return self._submit_states(states, self._state_type.legal_actions, *history)

    def list_outcomes(self, nodes: Array) -> Distributions:
        return read_distributions(map(self._states.__getitem__, nodes.tolist()))

    def _submit_states(
        self,
        states: Iterator[Any],
        list_actions: _ListActions,
        has_passed: Array,
        plies: Array,
        last_movers: Array,
        follows_move: Array,
    ) -> PendingLeaves:
        """The arguments after `list_actions` are those of `OpenSpielGame._build_state_batch`."""
        game, count = self._game, len(plies)
        nodes = slice(len(self._states), len(self._states) + count)
        observations = np.empty((count, game.planes * game.cells), np.uint16)
        hashes = np.zeros(count, np.uint64)
        progress, has_passed = game._encode_progress(plies), np.ascontiguousarray(has_passed, np.bool_)
        tensor_size = game.tensor_planes * game.cells
        tensors = np.empty((_TENSOR_BYTES // (4 * tensor_size) + 1, tensor_size), np.float32)
        parts = []
        for start in range(0, count, len(tensors)):
            rows = slice(start, start + len(tensors))
            moves = self._read_states(states, list_actions, plies[rows], last_movers[rows], tensors)
            movers, action_counts, actions, is_chance = moves
            bind_kernel(position_kernels.encode_openspiel_positions)(
                tensors.view(np.uint32),
                movers,
                progress[rows],
                has_passed[rows],
                is_chance,
                follows_move[rows] & (movers == last_movers[rows]) & ~is_chance if game.has_chance else is_chance,
                action_counts,
                actions,
                game.cells,
                game.players,
                game.actions_per_cell == 1,
                game._hash_keys,
                observations[rows],
                hashes[rows],
            )
            parts.append(moves)
        movers, action_counts, actions, is_chance = (
            parts[0] if len(parts) == 1 else map(np.concatenate, zip(*parts, strict=True))
        )
        self._plies[nodes], self._movers[nodes], self._is_chance[nodes] = plies, movers, is_chance
        is_done = (action_counts == 0) & ~is_chance
        leaves = Leaves(movers, action_counts, actions, np.zeros(len(actions), np.float32), self._score_games(is_done))

        def observe(rows: Array) -> Array:
            bits = observations if len(rows) == count else observations.take(rows, 0)
            return bits.view(np.float16).reshape(len(rows), game.planes, game.height, game.width)

        wait_for_leaves = self._cache.submit(leaves, hashes, is_done, observe)
        return _mark_chance_nodes(wait_for_leaves, is_chance) if game.has_chance else wait_for_leaves

    def _read_states(
        self, states: Iterator[Any], list_actions: _ListActions, plies: Array, last_movers: Array, tensors: Array
    ) -> tuple[Array, Array, Array, Array]:
        """Keep the next states, and write the tensors of the open ones.

        Return the movers, the legal actions with their counts, and which states are chance nodes.
        """
        game = self._game
        keep_state, get_mover = self._states.append, self._state_type.current_player
        fill_tensor, observer = game._fill_tensor, game._observer
        movers: list[int] = []
        action_counts, tensor_count, is_chance = [], 0, np.zeros(len(plies), np.bool_)
        actions: list[int] = []
        for is_cut_off, state in zip((plies >= game.max_plies).tolist(), states, strict=False):
            keep_state(state)
            mover = get_mover(state)
            if mover == CHANCE_PLAYER and not is_cut_off:
                is_chance[len(movers)], mover = True, int(last_movers[len(movers)])
                action_counts.append(0)
            elif not is_cut_off and (choices := list_actions(state)):
                actions += choices
                action_counts.append(len(choices))
            else:
                action_counts.append(0)
                movers.append(0)
                continue
            fill_tensor(state, mover)
            tensors[tensor_count] = observer.tensor.ravel()
            tensor_count += 1
            movers.append(mover)
        arrays = np.array(movers, np.int64), np.array(action_counts, np.int64), game._join_choices([actions])
        validate_moves(game, *arrays)
        return *arrays, is_chance

    def _score_games(self, is_done: Array) -> Array:
        """Return the scores of the latest states. A game that was cut off is a draw."""
        scores = np.full((len(is_done), self._game.players), 1 / self._game.players, np.float32)
        states = self._states[-len(is_done) :]
        if final_rows := [row for row in np.flatnonzero(is_done).tolist() if states[row].is_terminal()]:
            scores[final_rows] = _convert_returns_to_scores([states[row].returns() for row in final_rows])
        return scores


def _mark_chance_nodes(wait_for_leaves: PendingLeaves, is_chance: Array) -> PendingLeaves:
    """The network needs a seat for each position, but a tree needs to know where chance moves."""

    def wait_for_marked_leaves() -> Leaves:
        leaves = wait_for_leaves()
        return leaves._replace(movers=np.where(is_chance, CHANCE, leaves.movers))

    return wait_for_marked_leaves

"""Finds the symmetries of an OpenSpiel game, which OpenSpiel does not declare, by playing mirrored games.

A rotation or reflection is accepted if several random games can be mirrored move by move, with corresponding legal
actions and observations, and with the same results.
"""

from __future__ import annotations

from typing import Protocol

import numpy as np

from executors.game_rules.openspiel_defects import BoardLayout
from executors.game_rules.openspiel_rules import MAX_PLIES
from executors.workloads.games.base import Array, Game, State, Symmetry

#: Number of random games. Large boards get fewer, because each of their games tests more moves.
MOST_GAMES, FEWEST_GAMES, CELLS_IN_ALL_GAMES = 16, 4, 1024
#: Plies between comparisons of the observations. Legal actions are compared after every ply.
COMPARE_EVERY = 7
UNKNOWN = -1


class CellActionGame[S: State](Game[S], Protocol):
    """A game whose observations are [batch, planes, height, width], and whose first actions are grouped by cell."""

    @property
    def cells(self) -> int:
        """The number of cells on the board."""
        ...

    @property
    def board(self) -> BoardLayout:
        """The arrangement of the cells."""
        ...

    @property
    def planes(self) -> int:
        """The number of planes in an observation."""
        ...

    @property
    def actions_per_cell(self) -> int:
        """The number of consecutive actions that belong to each cell, or 0 if the actions are not grouped by cell."""
        ...


def discover_symmetries[S: State](game: CellActionGame[S]) -> tuple[Symmetry, ...]:
    """Return the rotations and reflections that preserve the initial position and the rules."""
    # The outcomes of chance events have no known mirror images.
    if not game.actions_per_cell or game.board.depth > 1 or game.has_chance:
        return ()
    grid = np.arange(game.cells).reshape(game.board.rows, game.board.columns)
    images = [grid[::-1], grid[:, ::-1], grid[::-1, ::-1]]
    if game.board.rows == game.board.columns:
        images += [image.T for image in (grid, *images)]
    candidates = (_build_symmetry_if_valid(game, image.ravel()) for image in images)
    return tuple(symmetry for symmetry in candidates if symmetry is not None)


def _build_symmetry_if_valid[S: State](game: CellActionGame[S], cells: Array) -> Symmetry | None:
    """Return the symmetry with the cell permutation ``cells``, or None if a mirrored game contradicts it."""
    generator = np.random.default_rng(0)
    # The image of each of a cell's actions. For example, a reflection exchanges the moves to the left and to the right.
    kinds = np.full(game.actions_per_cell, UNKNOWN)
    state = mirrored = game.start(min(max(CELLS_IN_ALL_GAMES // game.cells, FEWEST_GAMES), MOST_GAMES))
    for ply in range(MAX_PLIES + 1):
        is_over = game.done(state).all()
        if (is_over or ply % COMPARE_EVERY == 0) and not _check_mirrored_observations_match(
            game, cells, state, mirrored
        ).all():
            return None
        if is_over:
            images = _build_action_permutation(game, cells, kinds)
            is_valid = len(set(images)) == game.actions and (game.scores(state) == game.scores(mirrored)).all()
            return Symmetry(cells, np.argsort(images)) if is_valid else None
        legal = game.legal(state)
        rows, actions = np.nonzero(legal[:, : game.cells * len(kinds)])
        is_new = kinds[actions % len(kinds)] == UNKNOWN
        for row, action in zip(rows[is_new], actions[is_new], strict=True):
            if kinds[action % len(kinds)] == UNKNOWN:
                image = _find_mirrored_action(game, cells, state.take(row[None]), mirrored.take(row[None]), action)
                if image is None:
                    return None
                kinds[action % len(kinds)] = image % len(kinds)
        images = _build_action_permutation(game, cells, kinds)
        mirrored_legal = game.legal(mirrored)
        if (legal & ~mirrored_legal[:, images]).any() or (legal.sum(1) != mirrored_legal.sum(1)).any():
            return None
        actions = (generator.random(legal.shape) + legal).argmax(1)
        state, mirrored = game.step(state, actions), game.step(mirrored, images[actions])
    return None


def _find_mirrored_action[S: State](
    game: CellActionGame[S], cells: Array, state: S, mirrored: S, action: int
) -> int | None:
    """Return the action on the mirrored cell that has the same effect as ``action``, or None if there is none."""
    options = np.flatnonzero(game.legal(mirrored)[0])
    options = options[options // game.actions_per_cell == np.argsort(cells)[action // game.actions_per_cell]]
    copies = np.zeros(len(options), np.int64)
    child = game.step(state, np.array([action])).take(copies)
    matches = options[_check_mirrored_observations_match(game, cells, child, game.step(mirrored.take(copies), options))]
    return int(matches[0]) if len(matches) == 1 else None


def _build_action_permutation[S: State](game: CellActionGame[S], cells: Array, kinds: Array) -> Array:
    """Return the image of each action. Kinds that never occurred and actions without a cell map to themselves."""
    kinds = np.where(kinds == UNKNOWN, np.arange(len(kinds)), kinds)
    on_board = (np.argsort(cells)[:, None] * len(kinds) + kinds).ravel()
    return np.concatenate([on_board, np.arange(len(on_board), game.actions)])


def _check_mirrored_observations_match[S: State](game: CellActionGame[S], cells: Array, state: S, mirrored: S) -> Array:
    """Return whether each mirrored position shows the transformed observation, bool [batch]."""
    original, image = (game.observe(batch).reshape(-1, game.planes, game.cells) for batch in (state, mirrored))
    matches: Array = (original[:, :, cells] == image).all((1, 2)) & (game.done(state) == game.done(mirrored))
    return matches

"""Drop-k: a disc falls along a column, k in a row win, a full board is a draw."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property

import numpy as np

from executors.workloads.games.base import Array, State, Symmetry
from executors.workloads.games.boards import OFF_BOARD, Board

NOBODY = -1


@dataclass(frozen=True, slots=True)
class Drop(State):
    """Positions of drop-k.

    ``cells`` int8 [batch, height * width + 1]: OFF_BOARD, 0 for empty, seat + 1 for a disc; the last place is
    a sentinel outside the board. ``heights`` int64 [batch, columns] counts discs, ``ply`` int64 [batch],
    ``winner`` int64 [batch] is a seat or NOBODY, ``name`` uint64 [batch] is the sum of its discs' names.
    """

    cells: Array
    heights: Array
    ply: Array
    winner: Array
    name: Array


class DropK:
    """Implements ``Game[Drop]``.

    Observation codes: -1 outside the board, 0 empty, 1 the cell where the next disc of its column lands, then
    2 for the mover's discs, 3 for those of the next seat, and so on.
    """

    def __init__(self, key: str, board: Board, k: int, players: int) -> None:
        self.key = key
        self.players = players
        self.actions = self.width = board.width
        self.height = board.height
        self.codes = 2 + players
        self.longest = board.cells
        self._sentinel = board.height * board.width
        tallest = max(len(column) for column in board.columns)
        # A full column leads to the sentinel, so that reading "the next cell" needs no condition.
        falls = [[*column, *([self._sentinel] * (tallest + 1 - len(column)))] for column in board.columns]
        self._falls = np.array(falls)
        self._capacity = np.array([len(column) for column in board.columns])
        self._columns = np.arange(board.width)
        # In every direction the k - 1 cells on either side of each cell, filled up to a byte's eight.
        self._around = np.full((len(board.directions), self._sentinel + 1, 8), self._sentinel)
        windows = board.windows(k)
        onwards = (line[k - 1 :] for lines in windows.values() for line in lines)
        self.winning_lines = np.array([line for line in onwards if OFF_BOARD not in line])
        for cell, lines in windows.items():
            around = np.delete(np.array(lines), k - 1, 1)
            self._around[:, cell, : 2 * k - 2] = np.where(around == OFF_BOARD, self._sentinel, around)
        self._k = k
        self._completes = _completing(k)
        self._empty = np.full(self._sentinel + 1, OFF_BOARD, np.int8)
        self._empty[[cell for column in board.columns for cell in column]] = 0
        # By mover: what it sees in a cell that holds 0, 1, ... players, and at last OFF_BOARD.
        self._seen = np.array(
            [[0, *((seat - mover) % players + 2 for seat in range(players)), OFF_BOARD] for mover in range(players)],
            np.int8,
        )
        self._names = np.random.default_rng(0).integers(2**64, size=(self._sentinel + 1, players), dtype=np.uint64)
        self.preference = 1.0 / (1.0 + np.abs(self._columns - (board.width - 1) / 2))
        self.symmetries = (Symmetry(np.array(board.mirror()), self._columns[::-1].copy()),)

    def start(self, count: int) -> Drop:
        return Drop(
            np.tile(self._empty, (count, 1)),
            np.zeros((count, self.actions), np.int64),
            np.zeros(count, np.int64),
            np.full(count, NOBODY, np.int64),
            np.zeros(count, np.uint64),
        )

    def legal(self, state: Drop) -> Array:
        return (state.heights < self._capacity) & ~self.done(state)[:, None]

    def winning(self, state: Drop) -> Array:
        return self._lines(state, self._falls[self._columns, state.heights]) & self.legal(state)

    def lines(self, state: Drop) -> tuple[Array, Array]:
        landing = self._falls[self._columns, state.heights]
        around = self._neighbours(state, landing)
        free = _packed(around == 0)
        seats = [(self.mover(state) + turn) % self.players + 1 for turn in range(self.players)]
        found = [self._progress[_packed(around == seat.astype(np.int8)[:, None, None]), free].sum(0) for seat in seats]
        return found[0], np.add.reduce(found[1:])

    def step(self, state: Drop, action: Array) -> Drop:
        rows = np.arange(len(action))
        going_on = ~self.done(state)
        # A finished game writes its sentinel's own value back to the sentinel.
        landing = np.where(going_on, self._falls[action, state.heights[rows, action]], self._sentinel)
        seat = self.mover(state)
        won = self._lines(state, landing[:, None])[:, 0] & going_on
        cells, heights = state.cells.copy(), state.heights.copy()
        cells[rows, landing] = np.where(going_on, seat + 1, OFF_BOARD)
        heights[rows, action] += going_on
        return Drop(
            cells,
            heights,
            state.ply + going_on,
            np.where(won, seat, state.winner),
            state.name + self._names[landing, seat] * going_on,
        )

    def observe(self, state: Drop) -> Array:
        codes = self._seen[self.mover(state)[:, None], state.cells]
        codes[np.arange(len(codes))[:, None], self._falls[self._columns, state.heights]] = 1
        return codes[:, :-1].reshape(-1, self.height, self.width)

    def restore(self, observation: Array) -> Drop:
        """The positions of observations in which nobody has won."""
        codes = observation.reshape(len(observation), -1)
        discs = codes > 1
        ply = discs.sum(1)
        seat = (codes - 2 + (ply % self.players)[:, None]) % self.players
        cells = np.where(discs, seat + 1, np.minimum(codes, 0)).astype(np.int8)
        names = self._names[np.arange(self._sentinel), seat] * discs
        return Drop(
            np.pad(cells, ((0, 0), (0, 1)), constant_values=OFF_BOARD),
            discs.reshape(observation.shape).sum(1),
            ply,
            np.full(len(ply), NOBODY, np.int64),
            names.sum(1, dtype=np.uint64),
        )

    def identity(self, state: Drop) -> Array:
        return state.name

    def mover(self, state: Drop) -> Array:
        seat: Array = state.ply % self.players
        return seat

    def done(self, state: Drop) -> Array:
        over: Array = (state.winner != NOBODY) | (state.ply == self.longest)
        return over

    def scores(self, state: Drop) -> Array:
        wins = state.winner[:, None] == np.arange(self.players)
        return np.where((state.winner == NOBODY)[:, None], np.float32(1 / self.players), wins.astype(np.float32))

    def _lines(self, state: Drop, landing: Array) -> Array:
        """Bool [batch, n]: would a disc of the mover in the cell ``landing`` [batch, n] complete a line?"""
        own = self._neighbours(state, landing) == (self.mover(state) + 1).astype(np.int8)[:, None, None]
        found: Array = np.logical_or.reduce(self._completes.take(_packed(own)))
        return found

    def _neighbours(self, state: Drop, landing: Array) -> Array:
        """Int8 [directions, batch, n, 8]: what is on either side of the cells ``landing``."""
        beginnings = np.arange(len(landing)) * state.cells.shape[1]
        found: Array = state.cells.ravel().take(self._around.take(landing, 1) + beginnings[:, None, None])
        return found

    @cached_property
    def _progress(self) -> Array:
        """Float [256, 256]: the squared numbers of own discs in the lines of k through a cell, summed.

        The indices are own discs and free cells around it, packed into bytes; a line with anything else counts nothing.
        """
        own, free = (_windows(self._k, centre) for centre in (False, True))
        possible = np.logical_and.reduce(own[:, None] | free, 3)
        found: Array = (possible * (own.sum(2) ** 2)[:, None]).sum(2, dtype=np.float64)
        return found


def _packed(bits: Array) -> Array:
    """Uint8 [...] from bool [..., 8]."""
    return np.packbits(bits).reshape(bits.shape[:-1])


def _completing(k: int) -> Array:
    """Bool [256]: does a disc between these neighbours, packed into a byte, make k in a row?"""
    found: Array = np.logical_or.reduce(np.logical_and.reduce(_windows(k, centre=True), 2), 1)
    return found


def _windows(k: int, centre: bool) -> Array:
    """Bool [256, k, k]: the lines of k through a cell, by the neighbours on either side of it, packed into a byte."""
    around = np.unpackbits(np.arange(256, dtype=np.uint8)[:, None], 1)[:, : 2 * k - 2]
    line = np.insert(around, k - 1, centre, 1).astype(np.bool_)
    return np.stack([line[:, first : first + k] for first in range(k)], 1)

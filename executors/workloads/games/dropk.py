"""Drop-k rules: players drop discs into columns, k discs in a row win, and a full board is a draw."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property

import numpy as np

from executors.workloads.games.base import Array, State, Symmetry
from executors.workloads.games.boards import OFF_BOARD, Board

NOBODY = -1
NEIGHBORS_AT_A_TIME = 1 << 16


@dataclass(frozen=True, slots=True)
class Drop(State):
    """A batch of drop-k positions.

    - ``cells``, int8 [batch, height * width + 1]: OFF_BOARD, 0 for an empty cell, or seat + 1 for a disc. The last
      element is a sentinel outside the board.
    - ``heights``, int64 [batch, columns]: the number of discs in each column.
    - ``ply``, int64 [batch]: the number of plies played.
    - ``winner``, int64 [batch]: the winning seat, or NOBODY.
    - ``name``, uint64 [batch]: the position's hash, which is the sum of the random keys of its discs.
    """

    cells: Array
    heights: Array
    ply: Array
    winner: Array
    name: Array


class DropK:
    """The rules of drop-k, implementing ``LineGame``.

    Observation codes: -1 is outside the board, 0 is empty, 1 is the cell where the column's next disc lands, 2 is a
    disc of the player to move, 3 is a disc of the next player, and so on.
    """

    def __init__(self, key: str, board: Board, k: int, players: int) -> None:
        self.key = key
        self.openspiel = ""
        self.has_chance = self.has_luck = False
        self.players = players
        self.actions = self.width = board.width
        self.height = board.height
        self.codes = 2 + players
        self.longest = board.cells
        self._sentinel = board.height * board.width
        tallest = max(len(column) for column in board.columns)
        # A full column maps to the sentinel cell, so looking up the landing cell needs no special case.
        landing_cells = [[*column, *([self._sentinel] * (tallest + 1 - len(column)))] for column in board.columns]
        self._landing_cells = np.array(landing_cells)
        self._capacity = np.array([len(column) for column in board.columns])
        self._columns = np.arange(board.width)
        # For each direction and cell, the k - 1 neighbors on either side, padded to 8 so that they pack into a byte.
        self._neighbor_cells = np.full((len(board.directions), self._sentinel + 1, 8), self._sentinel)
        windows = board.windows(k)
        forward_lines = (line[k - 1 :] for lines in windows.values() for line in lines)
        self.winning_lines = np.array([line for line in forward_lines if OFF_BOARD not in line])
        for cell, lines in windows.items():
            neighbors = np.delete(np.array(lines), k - 1, 1)
            self._neighbor_cells[:, cell, : 2 * k - 2] = np.where(neighbors == OFF_BOARD, self._sentinel, neighbors)
        self._k = k
        self._chunk = NEIGHBORS_AT_A_TIME // (8 * len(board.directions) * board.width)
        self._completes = _build_line_completion_table(k)
        self._empty = np.full(self._sentinel + 1, OFF_BOARD, np.int8)
        self._empty[[cell for column in board.columns for cell in column]] = 0
        self._hash_keys = np.random.default_rng(0).integers(2**64, size=(self._sentinel + 1, players), dtype=np.uint64)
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
        landing, mover = self._find_disc_landing_cells(state), self.mover(state)
        # Chunks keep the index arrays in the processor's cache.
        wins = [
            self._would_complete_winning_line(state.cells[rows], mover[rows], landing[rows])
            for rows in (slice(start, start + self._chunk) for start in range(0, max(len(landing), 1), self._chunk))
        ]
        mask: Array = np.concatenate(wins) & self.legal(state)
        return mask

    def lines(self, state: Drop) -> tuple[Array, Array]:
        landing = self._find_disc_landing_cells(state)
        neighbors = self._gather_neighbor_cell_contents(state.cells, landing)
        free = _pack_bits(neighbors == 0)
        seats = [(self.mover(state) + turn) % self.players + 1 for turn in range(self.players)]
        progress = [
            self._partial_line_score_table[_pack_bits(neighbors == seat.astype(np.int8)[:, None, None]), free].sum(0)
            for seat in seats
        ]
        return progress[0], np.add.reduce(progress[1:])

    def step(self, state: Drop, action: Array) -> Drop:
        rows = np.arange(len(action))
        active = ~self.done(state)
        # For a finished game, the move writes OFF_BOARD to the sentinel cell, which changes nothing.
        landing = np.where(active, self._landing_cells[action, state.heights[rows, action]], self._sentinel)
        seat = self.mover(state)
        won = self._would_complete_winning_line(state.cells, seat, landing[:, None])[:, 0] & active
        cells, heights = state.cells.copy(), state.heights.copy()
        cells[rows, landing] = np.where(active, seat + 1, OFF_BOARD)
        heights[rows, action] += active
        return Drop(
            cells,
            heights,
            state.ply + active,
            np.where(won, seat, state.winner),
            state.name + self._hash_keys[landing, seat] * active,
        )

    def observe(self, state: Drop) -> Array:
        # Arithmetic on int8 is vectorized, which makes it several times faster than a table lookup for each cell.
        cells, mover = state.cells, self.mover(state).astype(np.int8)[:, None]
        wraps = (cells <= mover).view(np.int8) * np.int8(self.players)
        codes: Array = cells + (wraps + (1 - mover)) * (cells > 0).view(np.int8)
        codes.reshape(-1)[self._find_disc_landing_cells(state) + (np.arange(len(codes)) * codes.shape[1])[:, None]] = 1
        return codes[:, :-1].reshape(-1, self.height, self.width)

    def restore(self, observation: Array) -> Drop:
        """Reconstruct positions from observations. The observed games must not have a winner yet."""
        codes = observation.reshape(len(observation), -1)
        discs = codes > 1
        ply = discs.sum(1)
        seat = (codes - 2 + (ply % self.players)[:, None]) % self.players
        cells = np.where(discs, seat + 1, np.minimum(codes, 0)).astype(np.int8)
        disc_keys = self._hash_keys[np.arange(self._sentinel), seat] * discs
        return Drop(
            np.pad(cells, ((0, 0), (0, 1)), constant_values=OFF_BOARD),
            discs.reshape(observation.shape).sum(1),
            ply,
            np.full(len(ply), NOBODY, np.int64),
            disc_keys.sum(1, dtype=np.uint64),
        )

    def identity(self, state: Drop) -> Array:
        return state.name

    def mover(self, state: Drop) -> Array:
        seat: Array = state.ply % self.players
        return seat

    def done(self, state: Drop) -> Array:
        finished: Array = (state.winner != NOBODY) | (state.ply == self.longest)
        return finished

    def scores(self, state: Drop) -> Array:
        wins = state.winner[:, None] == np.arange(self.players)
        return np.where((state.winner == NOBODY)[:, None], np.float32(1 / self.players), wins.astype(np.float32))

    def _find_disc_landing_cells(self, state: Drop) -> Array:
        """Return the cell in which each column's next disc lands, int64 [batch, columns]."""
        cells: Array = self._landing_cells.take(state.heights + self._columns * self._landing_cells.shape[1])
        return cells

    def _would_complete_winning_line(self, cells: Array, mover: Array, landing: Array) -> Array:
        """Return whether the current player would complete a line at each ``landing`` cell, bool [batch, n]."""
        own_discs = self._gather_neighbor_cell_contents(cells, landing) == (mover + 1).astype(np.int8)[:, None, None]
        completes_line: Array = np.logical_or.reduce(self._completes.take(_pack_bits(own_discs)))
        return completes_line

    def _gather_neighbor_cell_contents(self, cells: Array, landing: Array) -> Array:
        """Return the contents of the cells on either side of each ``landing`` cell, int8 [directions, batch, n, 8]."""
        indices = self._neighbor_cells.take(landing, 1)
        by_position = indices.reshape(len(indices), len(landing), 8 * landing.shape[1])
        by_position += (np.arange(len(landing)) * cells.shape[1])[:, None]
        neighbors: Array = cells.ravel().take(indices)
        return neighbors

    @cached_property
    def _partial_line_score_table(self) -> Array:
        """Lookup table, float [256, 256], of the squared disc counts summed over all length-k lines through a cell.

        The indices are bitmasks of the neighboring cells: the player's own discs and the empty cells. A line that
        contains any other cell contributes 0.
        """
        own_discs, free = (_expand_neighbor_masks_to_lines(self._k, centre) for centre in (False, True))
        possible = np.logical_and.reduce(own_discs[:, None] | free, 3)
        table: Array = (possible * (own_discs.sum(2) ** 2)[:, None]).sum(2, dtype=np.float64)
        return table


def _pack_bits(bits: Array) -> Array:
    """Pack the last axis of a bool array [..., 8] into one uint8."""
    return np.packbits(bits).reshape(bits.shape[:-1])


def _build_line_completion_table(k: int) -> Array:
    """Build a lookup table, bool [256], of the neighbor bitmasks for which a disc in the center makes k in a row."""
    table: Array = np.logical_or.reduce(np.logical_and.reduce(_expand_neighbor_masks_to_lines(k, centre=True), 2), 1)
    return table


def _expand_neighbor_masks_to_lines(k: int, centre: bool) -> Array:
    """Return the k lines of length k through a cell for each bitmask of its neighbors, bool [256, k, k]."""
    neighbors = np.unpackbits(np.arange(256, dtype=np.uint8)[:, None], 1)[:, : 2 * k - 2]
    line = np.insert(neighbors, k - 1, centre, 1).astype(np.bool_)
    return np.stack([line[:, first : first + k] for first in range(k)], 1)

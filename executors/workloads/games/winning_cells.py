"""Finds the cells that won a game, on a board in the display format of `executors.engines.positions`."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from itertools import product

Cell = tuple[int, int]

_LINE_DIRECTIONS = ((0, 1), (1, 0), (1, 1), (1, -1))
_HEX_NEIGHBORS = ((0, 1), (1, 0), (1, -1), (0, -1), (-1, 0), (-1, 1))


def find_stones(board: Sequence[str], player: int) -> set[Cell]:
    """Return the cells that hold the pieces of a player, counted from 1."""
    digit = str(player)
    return {(row, column) for row, line in enumerate(board) for column, symbol in enumerate(line) if symbol == digit}


def find_lines(board: Sequence[str], player: int, length: int) -> tuple[Cell, ...]:
    """Return the cells of a player's straight lines of at least `length` stones on a square grid."""
    stones = find_stones(board, player)
    cells: set[Cell] = set()
    for (row, column), (down, right) in product(stones, _LINE_DIRECTIONS):
        line = {(row + step * down, column + step * right) for step in range(length)}
        if line <= stones:
            cells |= line
    return tuple(sorted(cells))


def find_chain(board: Sequence[str], player: int, goal: str) -> tuple[Cell, ...]:
    """Return a player's shortest chain between the edges `top-bottom` or `left-right` of a hexagonal grid, if any."""
    stones = find_stones(board, player)
    axis, last_index = (0, len(board) - 1) if goal == "top-bottom" else (1, len(board[0]) - 1)
    chains = deque[tuple[Cell, ...]]((cell,) for cell in sorted(stones) if cell[axis] == 0)
    unvisited = {cell for cell in stones if cell[axis] != 0}
    while chains:
        chain = chains.popleft()
        if chain[-1][axis] == last_index:
            return chain
        row, column = chain[-1]
        for down, right in _HEX_NEIGHBORS:
            neighbor = row + down, column + right
            if neighbor in unvisited:
                unvisited.remove(neighbor)
                chains.append((*chain, neighbor))
    return ()

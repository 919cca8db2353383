"""The first layer of a network in the graph of `Compiled`: from the inputs, with or without lines, to channels."""

from __future__ import annotations

import numpy as np

from executors.workloads.games.base import AnyGame, Array
from executors.workloads.games.boards import OFF_BOARD
from executors.workloads.nn.lines import LineTables
from executors.workloads.nn.modelfile import DISCS
from executors.workloads.nn.onnx_graph import FLOAT32, Graph

DENSE = 100  # cells of a board that its first convolution sees as a whole


def first_layer(graph: Graph, game: AnyGame, kernel: Array, seats: Array) -> str:
    """What the first convolution makes of the inputs: [cells, channels, batch], or flatter."""
    near, weight = _stem(game, kernel[:, : game.codes], seats)
    if kernel.shape[1] > game.codes:
        lines, own = LineTables.of(game), graph.add("Gather", "inputs", near)
        more = np.tile(kernel[:, game.codes :, 0, 0] * lines.weights, (len(near), 1, 1))
        both = graph.add("Concat", own, _line_planes(graph, game, lines, own), axis=1)
        return graph.add("MatMul", np.concatenate([weight, more], 2), both)
    if game.height * game.width > DENSE:
        return graph.add("MatMul", weight, graph.add("Gather", "inputs", near))
    # One product with a matrix that is mostly full takes less time than the copies.
    dense = np.zeros((*weight.shape[:2], near.max() + 1), np.float32)
    for cell, places in enumerate(near):
        dense[cell][:, places] = weight[cell]
    return graph.add("MatMul", dense.reshape(-1, dense.shape[2]), "inputs")


def _line_planes(graph: Graph, game: AnyGame, lines: LineTables, own: str) -> str:
    """The lines through free cells [cells, seats * kinds, batch], not weighted.

    ``own`` are the inputs of each cell: its codes but for the empty one, and whose turn it is.
    """

    def summed(worth: Array) -> str:
        return graph.add("MatMul", np.pad(worth[:, 1:], ((0, 0), (0, game.players))), own)

    count, cells = lines.cells.shape
    sums = graph.add("MatMul", lines.cells, graph.shaped(summed(lines.worth), cells))
    kinds = graph.add("Equal", graph.shaped(sums, count, game.players, 1), lines.sums[:, None])
    through = graph.add("MatMul", lines.cells.T, graph.shaped(graph.add("Cast", kinds, to=FLOAT32), count))
    free = graph.add("Sub", np.ones(1, np.float32), summed((np.arange(game.codes) >= DISCS)[None].astype(np.float32)))
    return graph.add("Mul", graph.shaped(through, cells, len(lines.weights)), free)


def existing_cells(game: AnyGame) -> Array:
    """Int64: the cells of the board's rectangle that exist."""
    return np.flatnonzero(game.observe(game.start(1)) != OFF_BOARD)


def _stem(game: AnyGame, kernel: Array, seats: Array) -> tuple[Array, Array]:
    """The first convolution: the inputs that each cell reads, int64 [cells, n], and their weights [cells, channels, n].

    ``seats`` [players, channels, height, 1] is added by whose turn it is. The inputs are those of `Compiled`: no plane
    says which cells are empty, so what an empty cell weighs is part of the sum for each seat.
    """
    inside, size = existing_cells(game), kernel.shape[-1]
    board = np.full((game.height, game.width), len(inside))
    board.flat[inside] = np.arange(len(inside))
    board = np.pad(board, size // 2, constant_values=len(inside))
    near = np.lib.stride_tricks.sliding_window_view(board, (size, size)).reshape(-1, size * size)
    kernel = kernel.reshape(*kernel.shape[:2], -1)
    planes = near[:, None] + np.arange(game.codes - 1)[:, None] * (len(inside) + 1)
    whose = np.arange(game.players) + (game.codes - 1) * (len(inside) + 1)
    places = np.hstack([planes.reshape(len(near), -1), np.tile(whose, (len(near), 1))])
    empty = (near < len(inside)) @ kernel[:, 0].T
    turns = np.broadcast_to(seats.transpose(2, 3, 1, 0), (game.height, game.width, len(kernel), game.players))
    discs = np.tile((kernel[:, 1:] - kernel[:, :1]).reshape(len(kernel), -1), (len(near), 1, 1))
    return places, np.concatenate([discs, turns.reshape(len(near), len(kernel), -1) + empty[..., None]], 2)

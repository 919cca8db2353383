"""Builds the first layer of the ONNX graph used by `Compiled`, including the optional line features."""

from __future__ import annotations

import numpy as np

from executors.workloads.games.base import Array, LineGame
from executors.workloads.games.boards import OFF_BOARD
from executors.workloads.nn.lines import LineTables
from executors.workloads.nn.modelfile import DISCS
from executors.workloads.nn.onnx_graph import FLOAT32, Graph

DENSE = 100  # On boards with at most this many cells, the first convolution is a single dense matrix product.


def first_layer(graph: Graph, game: LineGame, kernel: Array, seats: Array) -> str:
    """Add the first convolution to the graph. Its output is [cells, channels, batch], possibly with axes merged."""
    input_indices, weight = _compute_first_layer_indices_and_weights(game, kernel[:, : game.codes], seats)
    if kernel.shape[1] > game.codes:
        lines, cell_inputs = LineTables.of(game), graph.add("Gather", "inputs", input_indices)
        line_weights = np.tile(kernel[:, game.codes :, 0, 0] * lines.weights, (len(input_indices), 1, 1))
        all_inputs = graph.add("Concat", cell_inputs, _add_line_count_planes(graph, game, lines, cell_inputs), axis=1)
        return graph.add("MatMul", np.concatenate([weight, line_weights], 2), all_inputs)
    if game.height * game.width > DENSE:
        return graph.add("MatMul", weight, graph.add("Gather", "inputs", input_indices))
    # On a small board, one dense matrix product is faster than gathering the inputs of each cell.
    dense = np.zeros((*weight.shape[:2], input_indices.max() + 1), np.float32)
    for cell, indices in enumerate(input_indices):
        dense[cell][:, indices] = weight[cell]
    return graph.add("MatMul", dense.reshape(-1, dense.shape[2]), "inputs")


def _add_line_count_planes(graph: Graph, game: LineGame, lines: LineTables, cell_inputs: str) -> str:
    """Add the unweighted counts of the lines through each empty cell, [cells, seats * kinds, batch], to the graph.

    ``cell_inputs`` holds the inputs of each cell: its one-hot code (omitting the empty code) and the seat to move.
    """

    def weighted_sum(code_values: Array) -> str:
        return graph.add("MatMul", np.pad(code_values[:, 1:], ((0, 0), (0, game.players))), cell_inputs)

    count, cells = lines.cells.shape
    sums = graph.add("MatMul", lines.cells, graph.shaped(weighted_sum(lines.worth), cells))
    kinds = graph.add("Equal", graph.shaped(sums, count, game.players, 1), lines.sums[:, None])
    line_counts = graph.add("MatMul", lines.cells.T, graph.shaped(graph.add("Cast", kinds, to=FLOAT32), count))
    free = graph.add(
        "Sub", np.ones(1, np.float32), weighted_sum((np.arange(game.codes) >= DISCS)[None].astype(np.float32))
    )
    return graph.add("Mul", graph.shaped(line_counts, cells, len(lines.weights)), free)


def existing_cells(game: LineGame) -> Array:
    """Return the int64 indices of the cells in the bounding rectangle that are part of the board."""
    return np.flatnonzero(game.observe(game.start(1)) != OFF_BOARD)


def _compute_first_layer_indices_and_weights(game: LineGame, kernel: Array, seats: Array) -> tuple[Array, Array]:
    """Return the first convolution's input indices, int64 [cells, n], and weights, [cells, channels, n].

    ``seats`` [players, channels, height, 1] is a bias selected by the seat to move. The inputs of `Compiled` have no
    plane for empty cells, so the contribution of empty cells is folded into each seat's bias.
    """
    board_cells, size = existing_cells(game), kernel.shape[-1]
    board = np.full((game.height, game.width), len(board_cells))
    board.flat[board_cells] = np.arange(len(board_cells))
    board = np.pad(board, size // 2, constant_values=len(board_cells))
    neighbors = np.lib.stride_tricks.sliding_window_view(board, (size, size)).reshape(-1, size * size)
    kernel = kernel.reshape(*kernel.shape[:2], -1)
    planes = neighbors[:, None] + np.arange(game.codes - 1)[:, None] * (len(board_cells) + 1)
    seat_indices = np.arange(game.players) + (game.codes - 1) * (len(board_cells) + 1)
    input_indices = np.hstack([planes.reshape(len(neighbors), -1), np.tile(seat_indices, (len(neighbors), 1))])
    empty = (neighbors < len(board_cells)) @ kernel[:, 0].T
    seat_biases = np.broadcast_to(seats.transpose(2, 3, 1, 0), (game.height, game.width, len(kernel), game.players))
    discs = np.tile((kernel[:, 1:] - kernel[:, :1]).reshape(len(kernel), -1), (len(neighbors), 1, 1))
    return input_indices, np.concatenate(
        [discs, seat_biases.reshape(len(neighbors), len(kernel), -1) + empty[..., None]], 2
    )

"""CPU inference with ONNX Runtime. This avoids importing torch, which takes longer than many jobs run."""

from __future__ import annotations

import os
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

# Official builds of ONNX Runtime store a device id and send usage events to Microsoft unless this is set at import.
os.environ["ORT_DISABLE_TELEMETRY"] = "1"

import numpy as np
import onnxruntime

from executors.workloads.games.base import Array, LineGame
from executors.workloads.games.boards import OFF_BOARD
from executors.workloads.nn.compiled_stem import existing_cells, first_layer
from executors.workloads.nn.lines import stem_shape
from executors.workloads.nn.modelfile import DISCS, POLICY_MAPS, SCORE_HIDDEN, SCORE_MAPS, NetSpec
from executors.workloads.nn.onnx_graph import Graph, Shape

CELLS_AT_A_TIME = 1 << 13  # Limits the memory used by a large batch.
# Winograd tile size along one axis. Larger tiles need fewer multiplications, but their matrices use too much memory in
# networks with more than WIDE channels, which use WIDE_TILE instead.
TILE, WIDE, WIDE_TILE = 8, 128, 2
POINTS = (0, 0.8, -0.8, 1.25, -1.25, 0.4, -0.4, 2.5, -2.5)  # Interpolation points that keep float32 errors near 1e-5.
EPSILON = np.float32(1e-5)  # The epsilon of torch's batch normalization.


class Compiled:
    """Maps observations [batch, height, width] to logits [batch, actions] and scores [batch, players].

    ``weights`` come from a model file. Batches are split into fixed-size chunks, so the outputs do not depend on the
    number of threads. Raises KeyError or ValueError if the weights do not match ``spec``.
    """

    def __init__(self, game: LineGame, weights: Mapping[str, Array], spec: NetSpec, threads: int) -> None:
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = options.inter_op_num_threads = 1
        graph = build_onnx_graph(game, weights, spec)
        self.session = onnxruntime.InferenceSession(graph, options, providers=["CPUExecutionProvider"])
        self.part = max(32, CELLS_AT_A_TIME // (game.height * game.width))
        self.inside = existing_cells(game)
        self.codes = np.arange(1, game.codes, dtype=np.int8)[:, None, None]
        self.seats = np.arange(game.players)[:, None]
        self.pool = ThreadPoolExecutor(threads) if threads > 1 else None

    def __call__(self, observation: Array) -> tuple[Array, Array]:
        chunks = [observation[start : start + self.part] for start in range(0, len(observation), self.part)]
        results = (
            self.pool.map(self._run_inference_on_chunk, chunks)
            if self.pool
            else map(self._run_inference_on_chunk, chunks)
        )
        logits, scores = zip(*results, strict=True)
        return np.concatenate(logits), np.concatenate(scores)

    def _run_inference_on_chunk(self, observation: Array) -> tuple[Array, Array]:
        # The last row represents all cells outside the board.
        board = np.full((len(self.inside) + 1, len(observation)), OFF_BOARD, np.int8)
        board[:-1] = observation.reshape(len(observation), -1).T[self.inside]
        seat = (board >= DISCS).sum(0) % len(self.seats)
        planes = (board == self.codes).reshape(-1, len(observation))
        inputs = np.concatenate([planes, seat == self.seats]).astype(np.float32)
        logits, scores = self.session.run(["logits", "scores"], {"inputs": inputs})
        return logits, scores


def _list_expected_weight_shapes(game: LineGame, spec: NetSpec) -> dict[str, tuple[int, ...]]:
    """Return the expected shape of each weight tensor, by name."""
    channels = spec.channels
    shapes: dict[str, tuple[int, ...]] = {
        "policy_maps.weight": (POLICY_MAPS, channels, 1, 1),
        "policy_maps.bias": (POLICY_MAPS,),
        "policy.weight": (1, 2 * POLICY_MAPS, 1),
        "policy.bias": (1,),
        "score_maps.weight": (SCORE_MAPS, channels, 1, 1),
        "score_maps.bias": (SCORE_MAPS,),
        "score_hidden.weight": (SCORE_HIDDEN, 2 * SCORE_MAPS),
        "score_hidden.bias": (SCORE_HIDDEN,),
        "score.weight": (game.players, SCORE_HIDDEN),
        "score.bias": (game.players,),
    }
    if spec.rows:
        shapes["rows"] = (game.players, channels, game.height, 1)
    if spec.lines:
        for n in range(spec.blocks):
            shapes |= {f"blocks.{n}.overview.{part}.weight": (channels, channels) for part in ("column", "board")}
    block_layers = [f"blocks.{n}.{layer}" for n in range(spec.blocks) for layer in ("first", "second")]
    for name, inputs, size in (("stem", *stem_shape(game, spec)), *((name, channels, 3) for name in block_layers)):
        shapes[f"{name}.convolution.weight"] = (channels, inputs, size, size)
        shapes |= {f"{name}.norm.{part}": (channels,) for part in ("weight", "bias", "running_mean", "running_var")}
    return shapes


def build_onnx_graph(game: LineGame, weights: Mapping[str, Array], spec: NetSpec) -> bytes:
    """Build the ONNX equivalent of `net.Net`, with each batch normalization folded into the preceding convolution.

    All intermediate tensors have the batch as their last axis, so each operation is a multiplication by a constant
    matrix. Raises KeyError or ValueError if the weights do not match ``spec``.
    """
    for name, shape in _list_expected_weight_shapes(game, spec).items():
        if weights[name].shape != shape:
            raise ValueError(f"{name} has shape {weights[name].shape}, expected {shape}")
    graph = Graph()
    rows, columns = (
        _WinogradTransformMatrices.build_for_axis(size, spec.channels) for size in (game.height, game.width)
    )
    shaped = graph.shaped

    def fold_batch_norm(name: str) -> tuple[Array, Array]:
        norm = f"{name}.norm"
        scale = weights[f"{norm}.weight"] / np.sqrt(weights[f"{norm}.running_var"] + EPSILON)
        kernel = weights[f"{name}.convolution.weight"] * scale[:, None, None, None]
        return kernel, (weights[f"{norm}.bias"] - weights[f"{norm}.running_mean"] * scale)[:, None, None]

    def convolution(features: str, name: str, *, overview: str = "") -> str:
        kernel, bias = fold_batch_norm(name)
        inner = np.einsum("pi,qj,ocij->pqoc", rows.kernel, columns.kernel, kernel)[None, :, None]
        output = graph.add("MatMul", rows.into, shaped(features, game.height))
        output = graph.add("MatMul", columns.into, shaped(output, len(rows.into), game.width))
        output = shaped(output, rows.count, len(rows.kernel), columns.count, len(columns.kernel), spec.channels)
        output = graph.add("MatMul", inner.astype(np.float32), output)
        output = graph.add("MatMul", columns.back, shaped(output, len(rows.into), len(columns.into)))
        output = graph.add("MatMul", rows.back, shaped(output, len(rows.into)))
        output = shaped(output, game.height, game.width, spec.channels)
        return graph.add("Add", output, board_means(features, overview, bias[:, 0]) if overview else bias[:, 0])

    def board_means(features: str, name: str, bias: Array) -> str:
        def mean(value: str, count: int) -> str:
            return graph.add("MatMul", np.full((1, count), 1 / count, np.float32), shaped(value, count))

        means = shaped(mean(features, game.height), game.width, spec.channels)
        board = linear(shaped(mean(means, game.width), spec.channels), weights[f"{name}.board.weight"], bias[:, 0])
        return graph.add("Add", graph.add("MatMul", weights[f"{name}.column.weight"], means), board)

    def linear(features: str, weight: Array, bias: Array) -> str:
        return graph.add("Add", graph.add("MatMul", weight, features), bias[:, None])

    kernel, bias = fold_batch_norm("stem")
    seats = bias + (weights["rows"] if spec.rows else np.zeros((game.players, 1, game.height, 1), np.float32))
    features = graph.add(
        "Relu", shaped(first_layer(graph, game, kernel, seats), game.height, game.width, spec.channels)
    )
    for n in range(spec.blocks):
        inner = convolution(features, f"blocks.{n}.first", overview=f"blocks.{n}.overview" if spec.lines else "")
        inner = convolution(graph.add("Relu", inner), f"blocks.{n}.second")
        features = graph.add("Relu", graph.add("Add", inner, features))

    def head(name: str, pooled: tuple[int, ...], *shape: int) -> str:
        weight, bias = weights[f"{name}_maps.weight"][:, :, 0, 0], weights[f"{name}_maps.bias"]
        sums = maxima = graph.add("Relu", linear(features, weight, bias))
        for count in pooled:
            # MatMul and Max are several times faster here than ONNX Runtime's reduction operators.
            sums = graph.add("MatMul", np.ones((1, count), np.float32), shaped(sums, count))
            maxima = graph.add("Max", *graph.split(shaped(maxima, count), count))
        return graph.add("Concat", shaped(sums, *shape), shaped(maxima, *shape), axis=-2)

    maps = head("policy", (game.height,), game.width, POLICY_MAPS)
    logits = linear(maps, weights["policy.weight"][:, :, 0], weights["policy.bias"])
    graph.add("Transpose", graph.add("Squeeze", logits, np.array([1])), perm=[1, 0], result="logits")
    weight = weights["score_hidden.weight"].copy()
    weight[:, :SCORE_MAPS] /= game.height * game.width
    maps = head("score", (game.height, game.width), SCORE_MAPS)
    hidden = graph.add("Relu", linear(maps, weight, weights["score_hidden.bias"]))
    scores = linear(hidden, weights["score.weight"], weights["score.bias"])
    graph.add("Softmax", graph.add("Transpose", scores, perm=[1, 0]), result="scores")
    planes = (game.codes - 1) * (len(existing_cells(game)) + 1) + game.players
    shapes: dict[str, Shape] = {
        "inputs": (planes, "batch"),
        "logits": ("batch", game.actions),
        "scores": ("batch", game.players),
    }
    return graph.encode({"inputs": "float32"}, ["logits", "scores"], shapes)


@dataclass(frozen=True, slots=True)
class _WinogradTransformMatrices:
    """Winograd transform matrices for a size-3 convolution along one axis of the board.

    The axis is split into ``count`` tiles. ``into`` [points of all tiles, cells] and ``kernel`` [points per tile, 3]
    evaluate the inputs and the kernel as polynomials, at m + 2 points for a tile of m cells. One multiplication per
    point replaces the 3m multiplications of a direct convolution. ``back`` [cells, points of all tiles] transforms the
    products back into cell values.
    """

    count: int
    into: Array
    kernel: Array
    back: Array

    @classmethod
    def build_for_axis(cls, size: int, channels: int) -> _WinogradTransformMatrices:
        """Build the transforms for an axis of ``size`` cells."""
        count = -(-size // (TILE if channels <= WIDE else WIDE_TILE))
        cells = -(-size // count)
        points = np.array(POINTS[: cells + 1])

        def powers(terms: int) -> Array:
            infinity = np.arange(terms) == terms - 1
            return np.vstack([points[:, None] ** np.arange(terms), infinity])

        tile = np.linalg.inv(powers(cells + 2)).T
        into = np.zeros((count, cells + 2, count * cells + 2))
        back = np.zeros((count * cells, count, cells + 2))
        for n in range(count):
            tile_cells = slice(n * cells, (n + 1) * cells)
            into[n, :, tile_cells.start : tile_cells.stop + 2] = tile
            back[tile_cells, n] = powers(cells).T
        return cls(
            count,
            into[:, :, 1 : size + 1].reshape(-1, size).astype(np.float32),
            powers(3),
            back[:size].reshape(size, -1).astype(np.float32),
        )

"""Converts the residual blocks of an ONNX graph to 8-bit integers, which CPUs multiply faster than floats."""

from __future__ import annotations

import importlib
import logging
import tempfile
from pathlib import Path

import numpy as np

from executors.workloads.games.base import AnyGame, Array
from executors.workloads.nn.compiled import onnxruntime  # type: ignore[attr-defined]  # Imported without telemetry.
from executors.workloads.nn.exported import Exported

#: Number of positions that determine the range of each layer, and number of further positions that check the result.
SAMPLE_POSITIONS = 128
#: The largest accepted mean error of the scores, and the largest mean probability that the policy may misplace.
MAX_SCORE_ERROR, MAX_POLICY_ERROR = 0.03, 0.1


def quantize_graph(game: AnyGame, graph: bytes, observations: Array, legal: Array) -> bytes:
    """Return an int8 version of a `GeneralNet`'s graph, or b"" if it would play differently or no faster.

    ``observations`` are typical positions, and ``legal``, bool [positions, actions], holds their legal actions.
    """
    int8_graph = _quantize_residual_blocks(graph, observations[::2]) if game.height * game.width > 1 else b""
    if not int8_graph:
        return b""
    checked = slice(len(observations) > 1, None, 2)
    outputs = [Exported(game, candidate, 1)(observations[checked]) for candidate in (graph, int8_graph)]
    float_policy, int8_policy = (_compute_policy(logits, legal[checked]) for logits, _ in outputs)
    score_error = np.abs(outputs[0][1] - outputs[1][1]).mean()
    policy_error = np.abs(float_policy - int8_policy).sum(1).mean() / 2
    return int8_graph if score_error <= MAX_SCORE_ERROR and policy_error <= MAX_POLICY_ERROR else b""


def _compute_policy(logits: Array, legal: Array) -> Array:
    logits = np.where(legal, logits, -np.inf)
    weights = np.exp(logits - logits.max(1, keepdims=True))
    policy: Array = weights / weights.sum(1, keepdims=True)
    return policy


def _quantize_residual_blocks(graph: bytes, observations: Array) -> bytes:
    # Only training pays for importing these packages.
    import onnx

    quantization = importlib.import_module(f"{onnxruntime.__name__}.quantization")
    model = onnx.load_from_string(graph)
    names = [node.name for node in model.graph.node]
    block_indexes = [index for index, name in enumerate(names) if name.startswith("/blocks/")]
    if not block_indexes:
        return b""

    class Reader:
        batches = iter([{"observation": observations.astype(np.float32)}])

        def get_next(self) -> dict[str, Array] | None:
            return next(self.batches, None)

    # The library advises preprocessing in the job's log, although torch's exporter has already done it.
    disabled_level = logging.root.manager.disable
    logging.disable(logging.WARNING)
    try:
        with tempfile.TemporaryDirectory() as directory:
            float_path, path = Path(directory) / "float.onnx", Path(directory) / "int8.onnx"
            float_path.write_bytes(graph)  # ONNX Runtime 1.20 cannot quantize a model that is passed in memory.
            quantization.quantize_static(
                float_path,
                path,
                Reader(),
                op_types_to_quantize=["Conv", "Add", "Relu"],
                # The heads stay in float32, because a search compares scores that differ very little.
                nodes_to_quantize=names[: block_indexes[-1] + 1],
                activation_type=quantization.QuantType.QUInt8,
                weight_type=quantization.QuantType.QInt8,
                per_channel=True,
                # With weights of 7 bits, the sums cannot saturate on x86 processors without VNNI instructions.
                reduce_range=True,
            )
            return path.read_bytes()
    finally:
        logging.disable(disabled_level)

"""CPU inference for OpenSpiel games: runs the ONNX graph of a model file, without importing torch."""

from __future__ import annotations

import numpy as np

from executors.workloads.games.base import AnyGame, Array
from executors.workloads.nn.compiled import onnxruntime  # type: ignore[attr-defined]  # Imported without telemetry.

CELLS_AT_A_TIME = 1 << 11  # Keeps the feature maps in the processor's cache.


class Exported:
    """Maps observations to logits [batch, actions] and scores [batch, players].

    Raises ValueError if ``graph`` is not a network for the game.
    """

    def __init__(self, game: AnyGame, graph: bytes, threads: int) -> None:
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads, options.inter_op_num_threads = threads, 1
        options.add_session_config_entry("session.set_denormal_as_zero", "1")
        self._chunk = threads * max(8, CELLS_AT_A_TIME // (game.height * game.width))
        try:
            self._session = onnxruntime.InferenceSession(graph, options, providers=["CPUExecutionProvider"])
            logits, scores = self(game.observe(game.start(1)))
        except Exception as error:  # ONNX Runtime's errors have no narrower base class.
            raise ValueError(str(error)) from error
        if (logits.shape, scores.shape) != ((1, game.actions), (1, game.players)):
            raise ValueError("the outputs of the graph have the wrong shape")

    def __call__(self, observation: Array) -> tuple[Array, Array]:
        inputs = observation.astype(np.float32)
        results = [
            self._session.run(["logits", "log_scores"], {"observation": inputs[start : start + self._chunk]})
            for start in range(0, len(inputs), self._chunk)
        ]
        logits, log_scores = (np.concatenate(parts) for parts in zip(*results, strict=True))
        return logits, np.exp(log_scores)

"""The exported ONNX file: a network with its input encoding, probabilities as outputs, and its own description."""

from __future__ import annotations

import textwrap
from pathlib import Path

import numpy as np

from executors.workloads import games
from executors.workloads.contract import WorkloadError, read_bounded
from executors.workloads.evaluator import IMPOSSIBLE
from executors.workloads.games.base import Array
from executors.workloads.games.dropk import DropK
from executors.workloads.games.openspiel import OpenSpielGame
from executors.workloads.nn.compiled import build_onnx_graph, onnxruntime  # type: ignore[attr-defined]
from executors.workloads.nn.exported import Exported
from executors.workloads.nn.modelfile import MAX_MODEL_BYTES, Model
from executors.workloads.nn.onnx_graph import Graph, Shape
from executors.workloads.nn.portable_inputs import TensorDescription, choose_inputs

#: The metadata entry that marks an exported file, and the version of its inputs and outputs.
FORMAT_KEY, FORMAT = "ringrift_export_format", "1"
TEXT_WIDTH = 79


def build_portable_model(game: DropK | OpenSpielGame, model: Model) -> bytes:
    """Return the exported ONNX file of a model. Raises KeyError or ValueError if the model does not fit the game."""
    if isinstance(game, DropK):
        network = build_onnx_graph(game, model.weights, model.spec)
    else:
        network = model.graph
        Exported(game, network, 1)  # `Graph.include` needs a valid graph.
    inputs, graph = choose_inputs(game), Graph("export/")
    legal, mover = inputs.add_encoder(graph)
    graph.include(network)
    is_legal = graph.add("Greater", legal, np.zeros(1, np.float32))
    graph.add("Softmax", graph.add("Where", is_legal, "logits", np.array([IMPOSSIBLE])), result="policy")
    turns_until_player = graph.add("Mod", graph.add("Sub", np.arange(game.players), mover), np.array([game.players]))
    graph.add("GatherElements", inputs.add_scores(graph), turns_until_player, axis=1, result="value")
    outputs = _list_outputs(game)
    shapes: dict[str, Shape] = {tensor.name: ("batch", *tensor.shape) for tensor in (*inputs.tensors, *outputs)}
    metadata = {
        FORMAT_KEY: FORMAT,
        "config": game.key,
        "openspiel_game": game.openspiel,
        "description": describe_portable_model(game),
    }
    input_types = {tensor.name: tensor.dtype for tensor in inputs.tensors}
    return graph.encode(input_types, [tensor.name for tensor in outputs], shapes, metadata)


def _list_outputs(game: DropK | OpenSpielGame) -> tuple[TensorDescription, ...]:
    policy = "the probability of each action; 0 for an illegal action"
    value = "the expected score of each player, starting with player 0: 1 for a win, 0 for a loss; the sum is 1"
    return (
        TensorDescription("policy", "float32", (game.actions,), policy),
        TensorDescription("value", "float32", (game.players,), value),
    )


def describe_portable_model(game: DropK | OpenSpielGame) -> str:
    """Return the text that tells a user how to call the exported file."""
    inputs = choose_inputs(game)
    introduction = (
        f"A policy and value network for {inputs.summary}. It evaluates a batch of positions in which the game is not "
        f"over, without a search. {inputs.conventions}"
    )
    lines = textwrap.wrap(introduction, TEXT_WIDTH, break_long_words=False)
    for heading, tensors in (("Inputs:", inputs.tensors), ("Outputs:", _list_outputs(game))):
        lines += ["", heading]
        for tensor in tensors:
            shape = ", ".join(map(str, ("batch", *tensor.shape)))
            lines.append(f"  {tensor.name}: {tensor.dtype} [{shape}]")
            lines += textwrap.wrap(tensor.meaning, TEXT_WIDTH, initial_indent=" " * 6, subsequent_indent=" " * 6)
    return "\n".join(lines)


class PortableNetwork:
    """An exported file as a `Network` for the search. Raises WorkloadError if the file is not an exported model."""

    def __init__(self, path: Path) -> None:
        content = read_bounded(path, MAX_MODEL_BYTES, "model")
        refusal = f"The file {path} is neither a model of the built-in programs nor the result of `models export`."
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = options.inter_op_num_threads = 1
        options.add_session_config_entry("session.set_denormal_as_zero", "1")
        try:
            self._session = onnxruntime.InferenceSession(content, options, providers=["CPUExecutionProvider"])
        except Exception as error:  # ONNX Runtime's errors have no narrower base class.
            raise WorkloadError(refusal) from error
        metadata = self._session.get_modelmeta().custom_metadata_map
        if not {FORMAT_KEY, "config", "openspiel_game"} <= set(metadata):
            raise WorkloadError(refusal)
        if metadata[FORMAT_KEY] != FORMAT:
            raise WorkloadError(
                f"The file {path} has export format {metadata[FORMAT_KEY]}, but this release supports only format "
                f"{FORMAT}; export the model again with this release."
            )
        self.game = games.load(metadata["config"], metadata["openspiel_game"])
        self._inputs = choose_inputs(self.game)

    def __call__(self, observation: Array) -> tuple[Array, Array]:
        inputs, movers = self._inputs.decode_observations(observation)
        policy, value = self._session.run(["policy", "value"], inputs)
        seats_from_mover = (movers[:, None] + np.arange(self.game.players)) % self.game.players
        # A legal action whose probability has underflowed must keep a finite logit.
        logits = np.log(np.maximum(policy, np.finfo(np.float32).tiny))
        return logits, np.take_along_axis(value, seats_from_mover, 1)

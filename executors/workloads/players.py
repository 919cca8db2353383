"""Creates networks and engines from command-line arguments."""

from __future__ import annotations

import argparse
import os
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

import numpy as np

from executors.engines import heuristic_weights
from executors.engines.learner_parameters import ENGINE_PARAMETERS
from executors.engines.names import BASELINES, parse_engine_list
from executors.workloads import devices
from executors.workloads._options import add_option
from executors.workloads.contract import WorkloadError
from executors.workloads.engines import Engine, GumbelMcts, Heuristic, PolicyOnly, Random, Weights
from executors.workloads.evaluator import Network
from executors.workloads.games.base import AnyGame, LineGame, State
from executors.workloads.nn import modelfile
from executors.workloads.nn.modelfile import Model, NetSpec

MAX_WEIGHTS_BYTES = 1 << 20


def read_weights(word: str) -> Weights | None:
    """Parse heuristic weights from inline JSON or from a file path. Return None if the argument is neither.

    Raises WorkloadError if the weights are invalid or belong to a different heuristic.
    """
    text = os.fsencode(word)
    if not word.startswith("{"):
        try:
            with Path(word).open("rb") as file:
                text = file.read(MAX_WEIGHTS_BYTES)
        except OSError:
            return None
    if not text.startswith(b"{"):
        return None
    try:
        return Weights(**heuristic_weights.decode_weights(text))
    except (ValueError, TypeError) as error:
        raise WorkloadError(
            f"invalid heuristic weights in {word[:200]}: {error}; the supported weights are centre, build and block"
        ) from error


def on_gpu(device: str) -> bool:
    """Return whether inference runs on a GPU. Raises WorkloadError like `devices.select`."""
    return devices.select(device) is not devices.CPU


def find_device(engines: Iterable[Engine[State]], requested: str) -> devices.Device:
    """Return the device of a job with these engines. The baselines have no network and use the CPU."""
    has_network = any(isinstance(player, PolicyOnly | GumbelMcts) for player in engines)
    return devices.select(requested if has_network else "cpu")


def played(text: str) -> tuple[tuple[str, dict[str, float]], ...]:
    """Parse `--engine`: one engine, such as `gumbel-mcts` or `policy-only:0.5`, or two separated by a comma.

    Returns each engine's name and the arguments that it overrides. With two engines, each side gets its own.
    """
    try:
        return parse_engine_list(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def add_engine_arguments(parser: argparse.ArgumentParser, *, simulations: int, temperature: float) -> None:
    """Add the command-line arguments that the ``engine`` function reads."""
    defaults = {"simulations": simulations, "temperature": temperature}
    for parameter in ENGINE_PARAMETERS:
        add_option(parser, replace(parameter, default=defaults.get(parameter.name, parameter.default)))


def engine(
    name: str,
    game: AnyGame,
    model: Path | NetSpec | Network,
    generator: np.random.Generator,
    chosen: argparse.Namespace,
    *,
    explore: bool,
    weights: Weights = Weights(),
) -> Engine[State]:
    """Build an engine. Without ``explore``, a search plays greedily. ``weights`` configure the heuristic engine.

    ``model`` is a model file, the spec of an untrained network to create from the seed, or a loaded network. Raises
    WorkloadError if the engine needs a network and it cannot be loaded.
    """
    if name in BASELINES:
        return Random(game, generator) if name == "random" else Heuristic(game, generator, weights)
    infer = model if callable(model) else network(model, game, chosen)
    if name == "policy-only":
        return PolicyOnly(game, infer, generator, chosen.temperature)
    return search_engine(game, infer, generator if explore else None, chosen)


def search_engine(
    game: AnyGame, infer: Network, generator: np.random.Generator | None, chosen: argparse.Namespace
) -> Engine[State]:
    """Build the Gumbel MCTS engine. Without ``generator``, it plays greedily."""
    return GumbelMcts(
        game,
        infer,
        generator,
        simulations=chosen.simulations,
        considered=chosen.considered,
        score_scale=chosen.score_scale,
        foresight=chosen.foresight == "on" if chosen.foresight else not game.openspiel,
        score_span=getattr(chosen, "score_span", 0.0),  # Only self-play has this option.
    )


def network(model: Path | NetSpec, game: AnyGame, chosen: argparse.Namespace) -> Network:
    """Return an inference function that uses torch on a GPU, or ONNX Runtime on the CPU."""
    use_gpu = on_gpu(chosen.device)
    if isinstance(model, Path) and not use_gpu:
        return _compile_model_for_onnx_runtime(modelfile.read_for(model, game), game, chosen.threads, model)
    from executors.workloads.nn import net  # Imported lazily, because importing torch takes seconds.
    from executors.workloads.nn.general import GeneralNet

    torch_net = net.load(model, game)[0] if isinstance(model, Path) else net.untrained(game, model, chosen.seed)
    if use_gpu:
        return net.playing(torch_net, net.prepare(chosen.threads, "cuda"))
    weights = {name: value.numpy() for name, value in torch_net.state_dict().items()}
    graph = torch_net.export() if isinstance(torch_net, GeneralNet) else b""
    return _compile_model_for_onnx_runtime(Model(torch_net.spec, 0, weights, graph), game, chosen.threads, model)


def _compile_model_for_onnx_runtime(model: Model, game: AnyGame, threads: int, origin: Path | NetSpec) -> Network:
    from executors.workloads.nn.compiled import Compiled  # Baselines and GPU inference do not need ONNX Runtime.
    from executors.workloads.nn.exported import Exported

    try:
        if not isinstance(game, LineGame):
            return Exported(game, model.int8_graph or model.graph, threads)
        return Compiled(game, model.weights, model.spec, threads)
    except (KeyError, ValueError) as error:
        raise WorkloadError(f"The weights in the model {origin} do not match its declared architecture.") from error


def generator(seed: int, stream: int) -> np.random.Generator:
    """Return an independent random number generator for each (seed, stream) pair."""
    return np.random.default_rng([seed, stream])

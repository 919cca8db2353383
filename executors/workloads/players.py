"""From the words on a command line to a network and an engine."""

from __future__ import annotations

import argparse
import os
from collections.abc import Iterable
from pathlib import Path

import numpy as np

from executors.engines import heuristic_weights
from executors.engines.names import BASELINES, read_engine
from executors.workloads import devices
from executors.workloads.contract import WorkloadError, real, whole
from executors.workloads.engines import Engine, GumbelMcts, Heuristic, PolicyOnly, Random, Weights
from executors.workloads.games.base import AnyGame, State
from executors.workloads.nn import modelfile
from executors.workloads.nn.modelfile import Model, NetSpec
from executors.workloads.search import Network

MAX_WEIGHTS_BYTES = 1 << 20


def read_weights(word: str) -> Weights | None:
    """The weights of the heuristic that a text is, or that the file of this name has; None of anything else.

    Raises WorkloadError for weights of another heuristic.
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
        return Weights(**heuristic_weights.decode(text))
    except (ValueError, TypeError) as error:
        raise WorkloadError(f"{word[:200]} has {error}; this heuristic weighs centre, build and block") from error


def on_gpu(device: str) -> bool:
    """Return whether networks play on a GPU. Raises WorkloadError like `devices.select`."""
    return devices.select(device) is not devices.CPU


def device_name(engines: Iterable[Engine[State]], requested: str) -> str:
    """Return the `device` metric of a job with these engines. The baselines have no network and use the CPU."""
    has_network = any(isinstance(player, PolicyOnly | GumbelMcts) for player in engines)
    return devices.select(requested if has_network else "cpu").name


def played(text: str) -> tuple[tuple[str, dict[str, float]], ...]:
    """An argparse type: `gumbel-mcts`, `policy-only:0.5`, or two of them with a comma between, one for each side.

    An engine is its name and the arguments that it changes.
    """
    words = text.split(",")
    if len(words) > 2:
        raise argparse.ArgumentTypeError(f"{text!r} names {len(words)} engines; there are two sides")
    try:
        return tuple(read_engine(word.strip()) for word in words)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def add_engine_arguments(parser: argparse.ArgumentParser, *, simulations: int, temperature: float) -> None:
    """The arguments that ``engine`` reads."""
    parser.add_argument("--simulations", type=whole(1, 4096), default=simulations)
    parser.add_argument("--temperature", type=real(0.01, 100), default=temperature, help="of policy-only")
    parser.add_argument("--foresight", choices=("on", "off"), default="on", help="try leaves for wins")
    parser.add_argument("--considered", type=whole(1, 1024), default=16, help="root actions in the halving")
    parser.add_argument("--score-scale", type=real(0.001, 100), default=1.0, help="trust in searched scores")


def engine(
    name: str,
    game: AnyGame,
    model: Path | NetSpec,
    generator: np.random.Generator,
    chosen: argparse.Namespace,
    *,
    explore: bool,
    weights: Weights = Weights(),
) -> Engine[State]:
    """Build an engine; without ``explore`` a search plays what it believes best. ``weights`` are the heuristic's.

    ``model`` is a file, or the description of the untrained network of the seed. Raises WorkloadError when an engine
    with a network cannot have it.
    """
    if name in BASELINES:
        return Random(game, generator) if name == "random" else Heuristic(game, generator, weights)
    answers = network(model, game, chosen)
    if name == "policy-only":
        return PolicyOnly(game, answers, generator, chosen.temperature)
    return GumbelMcts(
        game,
        answers,
        generator if explore else None,
        simulations=chosen.simulations,
        considered=chosen.considered,
        score_scale=chosen.score_scale,
        foresight=chosen.foresight == "on",
    )


def network(model: Path | NetSpec, game: AnyGame, chosen: argparse.Namespace) -> Network:
    """A network for playing: on a GPU by torch, else by ONNX Runtime."""
    use_gpu = on_gpu(chosen.device)
    if isinstance(model, Path) and not use_gpu:
        return _compiled(modelfile.read(model, game.key), game, chosen.threads, model)
    from executors.workloads.nn import net  # torch takes seconds to import, and only this needs it

    trained = net.load(model, game)[0] if isinstance(model, Path) else net.untrained(game, model, chosen.seed)
    if use_gpu:
        return net.playing(trained, net.prepare(chosen.threads, "cuda"))
    weights = {name: value.numpy() for name, value in trained.state_dict().items()}
    return _compiled(Model(trained.spec, 0, weights), game, chosen.threads, model)


def _compiled(model: Model, game: AnyGame, threads: int, origin: Path | NetSpec) -> Network:
    from executors.workloads.nn.compiled import Compiled  # the baselines and a GPU do without ONNX Runtime

    try:
        return Compiled(game, model.weights, model.spec, threads)
    except (KeyError, ValueError) as error:
        raise WorkloadError(f"The weights in the model {origin} do not fit its own description.") from error


def generator(seed: int, stream: int) -> np.random.Generator:
    """Return an independent source of randomness for each (seed, stream)."""
    return np.random.default_rng([seed, stream])

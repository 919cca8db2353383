"""Compares the costs of training with those of release 0.4.0, and a model's int8 graph with its float32 graph.

    python -m tests.bench.openspiel_training MODEL [--games 1000]

MODEL is a trained model of architecture 2. Its own games fill the training window. The releases run in alternating
processes, and the best of three rounds counts.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import runpy
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

import numpy as np

# This file also runs with the workloads of the release, so it imports the test helpers only where it needs them.
from executors.workloads import evaluation, games, selfplay, shards
from executors.workloads.contract import StopSignal
from executors.workloads.engines import GumbelMcts
from executors.workloads.nn import modelfile, net
from executors.workloads.nn.dataset import Window
from executors.workloads.nn.exported import Exported

ROOT = Path(__file__).resolve().parents[2]
WINDOW_POSITIONS, ROUNDS, STEPS, SIMULATIONS = 200_000, 3, 100, 8


def read_memory_mib(field: str) -> float:
    """Return VmRSS or its peak VmHWM. Unlike the peak of `getrusage`, this one does not include the parent's."""
    return int(re.findall(rf"{field}:\s*(\d+)", Path("/proc/self/status").read_text())[0]) / 1024


def measure_training(shard: Path, config: str, rules: str, *, counts_operators: bool) -> dict[str, float]:
    """Load a window and count the operators of a network with 8 blocks, with the workloads on the import path."""
    game, device = games.load(config, rules), net.prepare(1, "cpu")
    paths = [shard] * (WINDOW_POSITIONS // len(shards.read_for(shard, game)))
    Window.load(game, paths[:1], 0.05, device)  # The first call also finds the symmetries.
    start_mib, start_s = read_memory_mib("VmRSS"), time.process_time()
    window = Window.load(game, paths, 0.05, device, 2)
    figures = {
        "CPU seconds to load the window": time.process_time() - start_s,
        "MiB to load the window": read_memory_mib("VmHWM") - start_mib,
    }
    if counts_operators:
        options = {"architecture": 2} if hasattr(modelfile, "LATEST_ARCHITECTURE") else {}
        count_operators = runpy.run_path(str(ROOT / "tests/support/training_operators.py"))["count_operators_per_step"]
        spec = modelfile.NetSpec.of(game, 2, 8, **options)  # The width does not change the number of operators.
        figures["operators per step"] = count_operators(game, window, spec, STEPS).total
    return figures


def compare_training(model: Path, spec: modelfile.NetSpec, directory: Path) -> None:
    from tests.compat.upgrade import unpack

    words = [f"--config={spec.config}", f"--openspiel={spec.openspiel}", f"--model={model}", f"--job-dir={directory}"]
    selfplay.main([*words, "--games=100", "--simulations=2"], StopSignal())
    trees = {"release 0.4.0": unpack("8a3e49f", directory / "tree"), "current": ROOT}
    results: dict[tuple[str, str], list[float]] = {}
    for round_number in range(ROUNDS):
        for name, tree in trees.items():
            arguments = [str(directory / "out/games-00000.npz"), spec.config, spec.openspiel, str(round_number)]
            command = [sys.executable, "-P", __file__, "--child", *arguments]
            output = subprocess.check_output(command, env=os.environ | {"PYTHONPATH": str(tree)})
            for figure, value in json.loads(output).items():
                results.setdefault((figure, name), []).append(value)
    for (figure, name), values in sorted(results.items()):
        print(f"{figure}, {name}: {min(values):.2f}", flush=True)


def compare_precisions(model: modelfile.Model, game_count: int) -> None:
    from tests.bench import gtp_opponents

    game = games.load(model.spec.config, model.spec.openspiel)
    graphs = {"int8": model.int8_graph, "float32": model.graph}
    engines = [GumbelMcts(game, Exported(game, graph, 1), None, SIMULATIONS, 16, 1, False) for graph in graphs.values()]
    pairs = game_count // 2
    openings = evaluation.Openings(game, 8, np.random.default_rng(0)).deal(pairs)
    for name, engine in zip(graphs, engines, strict=True):
        start_s = time.process_time()
        engine.decide(openings)
        print(f"{name}: {pairs / (time.process_time() - start_s):.0f} moves per CPU second", flush=True)
    seats = np.tile(evaluation.seatings(2), (pairs, 1))
    winner = evaluation.play_out(game, openings.take(np.arange(pairs).repeat(2)), seats, *engines, StopSignal())
    points = np.where(winner == evaluation.DRAW, 0.5, seats[np.arange(2 * pairs), winner]).reshape(-1, 2)
    print(f"int8 against float32: {gtp_opponents.MatchResult('', tuple(map(tuple, points.tolist())), Counter())}")


def main() -> None:
    if sys.argv[1:2] == ["--child"]:
        shard, config, rules, round_number = sys.argv[2:]
        print(json.dumps(measure_training(Path(shard), config, rules, counts_operators=round_number == "0")))
        return
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model", type=Path)
    parser.add_argument("--games", type=int, default=1000, help="games between the two precisions")
    args = parser.parse_args()
    model = modelfile.read(args.model)
    if not model.int8_graph:
        parser.error(f"{args.model} has no int8 graph; use a trained model of a config created at feature level 5")
    with tempfile.TemporaryDirectory(prefix="training-") as folder:
        compare_training(args.model, model.spec, Path(folder))
    compare_precisions(model, args.games)


if __name__ == "__main__":
    main()

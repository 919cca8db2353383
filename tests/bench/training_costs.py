"""Measures the host's CPU time for training with the GPU defaults: python -m tests.bench.training_costs [GAME]

No GPU is used. A step of a network with the real layers, but with 2 channels and 2 positions, has almost no arithmetic,
so its time stands for the time to launch a step on a GPU. The process group has one member, so nothing is transferred.
"""

from __future__ import annotations

import argparse
import os
import tempfile
import time
from collections.abc import Callable, Mapping
from copy import copy
from itertools import count
from pathlib import Path
from statistics import median
from unittest import mock

from executors.game_rules.openspiel_rules import measure_game_properties
from executors.workloads import _training_step, distributed, games, selfplay, shards, training
from executors.workloads.contract import StopSignal
from executors.workloads.games.base import AnyGame
from executors.workloads.nn import net
from executors.workloads.nn.dataset import Window
from executors.workloads.nn.modelfile import LATEST_ARCHITECTURE, NetSpec
from ringrift_cluster.extensions.learner.openspiel_settings import choose_default_hyperparameters

SHARD_POSITIONS, ROUNDS, CALLS_PER_ROUND = 20_000, 10, 10


def measure_median_seconds(actions: Mapping[str, Callable[[], object]]) -> dict[str, float]:
    """Run the actions in turns, so that other load on the machine affects them alike."""
    durations_s: dict[str, list[float]] = {name: [] for name in actions}
    for _ in range(ROUNDS):
        for name, action in actions.items():
            start_s = time.process_time()
            for _ in range(CALLS_PER_ROUND):
                action()
            durations_s[name].append((time.process_time() - start_s) / CALLS_PER_ROUND)
    return {name: median(values) for name, values in durations_s.items()}


def build_step(
    game: AnyGame, window: Window, blocks: int, group: distributed.SingleProcess, *, has_small_parts: bool = False
) -> Callable[[], None]:
    arguments = training.parser().parse_args([f"--config={game.key}", "--batch-size=2"])
    network = net.untrained(game, NetSpec.of(game, 2, blocks, architecture=LATEST_ARCHITECTURE), 0)
    trainer = training.Trainer(network.train(), window, arguments, ROUNDS * CALLS_PER_ROUND)
    trainer.group = group

    def run_step() -> None:
        with mock.patch.object(_training_step, "MIN_LOCALLY_NORMALIZED_ROWS", 3 if has_small_parts else 1):
            trainer.advance()

    return run_step


def load_random_games(game: AnyGame, games_per_shard: int, positions: int) -> Window:
    with tempfile.TemporaryDirectory(prefix="training-") as folder:
        options = [f"--config={game.key}", f"--openspiel={game.openspiel}", f"--job-dir={folder}"]
        selfplay.main([*options, "--engine=random", f"--games={games_per_shard}"], StopSignal())
        paths = sorted(Path(folder).glob("out/*.npz"))
        copies = max(positions // sum(len(shards.read_for(path, game)) for path in paths), 1)
        device = net.prepare(1, "cpu")
        Window.load(game, paths, 0.05, device)  # The first call also finds the symmetries.
        start_s = time.process_time()
        window = Window.load(game, paths * copies, 0.05, device, 2)
        print(f"Load one game: {1_000 * (time.process_time() - start_s) / copies / games_per_shard:.3f} CPU ms")
        return window


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("game", nargs="?", default="othello", help="an OpenSpiel game with a board")
    parser.add_argument("--positions", type=int, default=2_000_000, help="the size of the window")
    options = parser.parse_args()
    facts = measure_game_properties(options.game)
    sizes = choose_default_hyperparameters(facts, gpu=True)
    game = games.load("bench", facts.rules)
    window = load_random_games(game, SHARD_POSITIONS // facts.plies, options.positions)
    os.environ.update(RANK="0", WORLD_SIZE="1", MASTER_ADDR="127.0.0.1", MASTER_PORT="0", GLOO_SOCKET_IFNAME="lo")
    group, steps = distributed.ProcessGroup("cpu"), count()
    actions: dict[str, Callable[[], object]] = {
        f"Prepare {sizes.batch_size} positions": lambda: window.batch(
            0, next(steps), sizes.batch_size, with_last_turn=True
        ),
        "Launch a step, alone": build_step(game, window, sizes.blocks, distributed.SingleProcess()),
        # A group serves one network, so the second network needs a copy.
        "Launch a step, in a group": build_step(game, window, sizes.blocks, copy(group)),
        "Launch a step, with synchronized normalization": build_step(
            game, window, sizes.blocks, group, has_small_parts=True
        ),
    }
    for name, seconds in measure_median_seconds(actions).items():
        print(f"{name}: {1_000 * seconds:.2f} CPU ms")
    group.leave()


if __name__ == "__main__":
    main()

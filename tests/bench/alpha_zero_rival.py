"""Trains and plays OpenSpiel's AlphaZero for `tests.bench.alpha_zero`, in an environment without this project.

    PYTHON alpha_zero_rival.py adapted|unmodified train DIR CPU_SECONDS
    PYTHON alpha_zero_rival.py adapted|unmodified play DIR

`play` reads lines of the form `STEP SIMULATIONS ACTION...`, where STEP names a checkpoint. Each answer is framed like a
GTP response, and holds the chosen action, the number of simulations and the CPU seconds of the search.
"""

from __future__ import annotations

import functools
import json
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import jax
import numpy as np
import psutil
import pyspiel
from open_spiel.python.algorithms.alpha_zero import alpha_zero, evaluator, model_nnx

GAME = pyspiel.load_game("othello")
CELLS = 64
POLL_S = 0.5
SIZES_BY_VARIANT = {
    "adapted": {"nn_depth": 2, "max_simulations": 16, "replay_buffer_size": 16384},
    "unmodified": {"nn_depth": 1, "max_simulations": 8, "replay_buffer_size": 2048},
}


def build_config(variant: str, directory: Path) -> Any:
    return alpha_zero.Config(
        game="othello",
        observation_shape=GAME.observation_tensor_shape(),
        output_size=GAME.num_distinct_actions(),
        path=str(directory),
        nn_api_version="nnx",
        nn_model="mlp",
        nn_width=128,
        **SIZES_BY_VARIANT[variant],
        train_batch_size=64,
        temperature_drop=10,
        actors=1,
        evaluators=0,
        max_steps=0,
        checkpoint_freq=1,
        # The remaining values are the defaults of the package's example program.
        replay_buffer_reuse=4,
        learning_rate=1e-3,
        weight_decay=1e-4,
        decouple_weight_decay=False,
        uct_c=1.41,
        policy_alpha=1.0,
        policy_epsilon=0.25,
        temperature=1,
        evaluation_window=50,
        eval_levels=7,
        quiet=True,
        verbose=False,
    )


def compile_inference() -> None:
    """Wrap the package's inference in `jax.jit`. Without this, dispatching operators takes nearly all of the time."""
    eager_inference = model_nnx.Model.inference

    def infer(model: Any, observation: Any, legal_mask: Any) -> tuple[float, list[float]]:
        # The weights are constants of the compiled function, so each checkpoint needs another compilation.
        if getattr(model, "compiled_state", None) is not model._state:
            model.compiled_state = model._state
            model.compiled_inference = jax.jit(functools.partial(eager_inference, model))
        value, policy = model.compiled_inference(observation, legal_mask)
        return float(value), policy.tolist()

    model_nnx.Model.inference = infer


def show_colors_to_network() -> None:
    """Observe the color to move, the black discs and the white discs.

    The package learns the value for Black, but Othello's own observation does not say which discs are black.
    """
    observe_as_player = pyspiel.State.observation_tensor

    def observe(position: Any) -> list[float]:
        mover_plane = [float(position.current_player())] * CELLS
        disc_planes: list[float] = observe_as_player(position, 0)[CELLS:]
        return mover_plane + disc_planes

    pyspiel.State.observation_tensor = observe


def measure_cpu_seconds() -> float:
    learner = psutil.Process()
    return sum(sum(process.cpu_times()[:4]) for process in (learner, *learner.children(recursive=True)))


def train_model(config: Any, budget_s: float) -> None:
    """Train until the first checkpoint after the budget is spent, and describe that checkpoint in training.json."""
    package_learner = alpha_zero.learner
    directory = Path(config.path)

    def run_learner(*, broadcast_fn: Callable[[str], None], actors: list[Any], **arguments: Any) -> None:
        def wait_for_games(_seconds: float) -> None:
            if actors[0].exitcode is not None:
                sys.exit(f"The actor exited with code {actors[0].exitcode}; see its log in {directory}.")
            time.sleep(POLL_S)  # The package polls its actor's queue, and this function replaces its own sleep.

        def broadcast_or_stop(step: str) -> None:
            cpu_s = measure_cpu_seconds()
            if cpu_s < budget_s or step == "0":
                broadcast_fn(step)
                return
            last_report = json.loads((directory / "learner.jsonl").read_text().splitlines()[-1])
            summary = {"steps": int(step), "games": last_report["total_trajectories"], "cpu_s": cpu_s}
            (directory / "training.json").write_text(json.dumps(summary))
            raise KeyboardInterrupt  # The package then stops its actor and returns.

        # The learner would otherwise spend part of its budget on polling every 10 ms.
        alpha_zero.time = SimpleNamespace(time=time.time, sleep=wait_for_games)
        package_learner(broadcast_fn=broadcast_or_stop, actors=actors, **arguments)

    alpha_zero.learner = run_learner
    alpha_zero.alpha_zero(config)


def serve_moves(config: Any) -> None:
    @functools.cache
    def load_bot(step: int) -> Any:
        model = alpha_zero._init_model_from_config(config)
        model.load_checkpoint(step)
        bot = alpha_zero._init_bot(config, GAME, evaluator.AlphaZeroEvaluator(GAME, model), evaluation=True)
        bot._random_state = np.random.RandomState(step)
        bot.step(GAME.new_initial_state())  # Compile before the first timed move.
        return bot

    for line in sys.stdin:
        step, simulations, *history = map(int, line.split())
        bot = load_bot(step)
        bot.max_simulations = simulations
        position = GAME.new_initial_state()
        for action in history:
            position.apply_action(action)
        start_s = time.process_time()
        root = bot.mcts_search(position)
        cpu_s = time.process_time() - start_s
        print(f"= {root.best_child().action} {root.explore_count} {cpu_s}\n", flush=True)


def prepare_process(variant: str) -> None:
    # XLA starts a thread for each available core, and handing such small tasks to other threads wastes CPU time.
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    jax.config.update("jax_cpu_enable_async_dispatch", False)
    if variant == "adapted":
        compile_inference()
        show_colors_to_network()


def main() -> None:
    variant, command, directory = sys.argv[1:4]
    config = build_config(variant, Path(directory))
    if command == "train":
        train_model(config, float(sys.argv[4]))
    else:
        serve_moves(config)


# multiprocessing imports this file as __mp_main__ in the actor, with the same arguments.
if __name__ in ("__main__", "__mp_main__"):
    prepare_process(sys.argv[1])
if __name__ == "__main__":
    main()

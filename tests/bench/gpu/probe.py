"""Times one built-in program in this process, and prints the figures as JSON: probe.py PROGRAM [its arguments]

The programs come from PYTHONPATH, which can hold another release, so this file imports nothing from `tests`.
"""

from __future__ import annotations

import json
import resource
import sys
import time
from collections.abc import Sequence
from unittest import mock

from executors.workloads._torch_environment import disable_torch_kernel_compilation
from executors.workloads.contract import StopSignal

#: Steps are timed from this one on, after which cuDNN has its plans. Reading the losses has then emptied the queue.
FIRST_TIMED_STEP = 20
INFERENCE_BATCHES = (64, 256, 1_024, 4_096)
INFERENCE_S = 1.0


def time_training(arguments: Sequence[str]) -> dict[str, float]:
    """Time the real program, including its checkpoints and its reports of progress."""
    started_s, step_ends_s = time.perf_counter(), []
    from executors.workloads import training

    advance = training.Trainer.advance

    def advance_and_record(trainer: training.Trainer) -> None:
        advance(trainer)
        step_ends_s.append(time.perf_counter())

    with mock.patch.object(training.Trainer, "advance", advance_and_record):
        training.main(arguments, StopSignal())
    timed_s = step_ends_s[-1] - step_ends_s[FIRST_TIMED_STEP - 1]
    return {
        "steps per second": (len(step_ends_s) - FIRST_TIMED_STEP) / timed_s,
        "seconds before the second step": step_ends_s[0] - started_s,
        "seconds after the last step": time.perf_counter() - step_ends_s[-1],
    }


def time_inference(arguments: Sequence[str]) -> dict[str, float]:
    """Time batches from the host's memory to the host's memory."""
    import numpy as np

    from executors.workloads import benchmark, games, players

    args = benchmark.parser().parse_args(arguments)
    game = games.load(args.config, args.openspiel)
    network = players.network(args.model, game, args)
    observations = game.observe(benchmark.random_positions(game, max(INFERENCE_BATCHES), np.random.default_rng(0)))
    return {
        f"positions per second in batches of {size:,}": benchmark.network_speed(
            network, observations[:size], INFERENCE_S
        )
        for size in INFERENCE_BATCHES
    }


if __name__ == "__main__":
    disable_torch_kernel_compilation()
    figures = {"training": time_training, "inference": time_inference}[sys.argv[1]](sys.argv[2:])
    print(json.dumps(figures | {"MiB of RAM": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024}))

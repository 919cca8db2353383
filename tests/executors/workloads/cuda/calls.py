"""The functions that run both in a process with a simulated GPU and, for comparison, in the test's process."""

from __future__ import annotations

import argparse
import json
import math
import os
from collections.abc import Sequence
from pathlib import Path
from unittest import mock

import torch

from executors.workloads import benchmark, evaluation, games, init, players, selfplay, training
from executors.workloads.games.base import Array
from executors.workloads.nn import net
from tests.support.simulated_cuda.other_process import hold_gpu_in_other_process

PROGRAMS = {
    "benchmark": benchmark.main,
    "evaluation": evaluation.main,
    "init": init.main,
    "selfplay": selfplay.main,
    "training": training.main,
}
NEVER = 10**9


class StopAfterPolls:
    """A stop signal that arrives after the program has looked for it a given number of times."""

    def __init__(self, polls: int) -> None:
        self._remaining_polls = polls

    @property
    def requested(self) -> bool:
        self._remaining_polls -= 1
        return self._remaining_polls < 0


def run_program(program: str, arguments: Sequence[str], stop_after_polls: int = NEVER) -> int:
    return PROGRAMS[program](arguments, StopAfterPolls(stop_after_polls))


def run_program_in_float32(program: str, arguments: Sequence[str], stop_after_polls: int = NEVER) -> int:
    """Run a program without half precision, whose rounding would change some moves and thus all later positions."""
    with mock.patch.object(net, "half_precision", return_value=torch.float32):
        return run_program(program, arguments, stop_after_polls)


def run_program_with_faulty_graphs(program: str, arguments: Sequence[str], fault: str) -> int:
    """Run a program in float32 on a GPU whose captures fail, or whose replays do nothing or run twice."""
    replay = torch.cuda.CUDAGraph.replay
    name, replacement = {
        "failed-capture": ("record_operator", lambda graph, *_: graph.refuse_wait()),
        "empty-replay": ("replay", lambda graph: None),
        "double-replay": ("replay", lambda graph: (replay(graph), replay(graph))),
    }[fault]
    with mock.patch.object(torch.cuda.CUDAGraph, name, replacement):
        return run_program_in_float32(program, arguments)


def run_program_beside_other_process(program: str, arguments: Sequence[str]) -> int:
    with hold_gpu_in_other_process():
        return run_program(program, arguments)


def run_program_with_nan_results(program: str, arguments: Sequence[str], operator: str) -> int:
    """Run a program on a GPU on which one operator of torch returns NaN."""
    os.environ["SIMULATED_CUDA_WRONG_RESULTS"] = json.dumps({os.environ["CUDA_VISIBLE_DEVICES"]: {operator: math.nan}})
    return run_program(program, arguments)


def evaluate_positions(model: Path, config: str, openspiel: str, observation: Array) -> tuple[Array, Array]:
    """Return the logits and scores of the network that a player uses on this process's device."""
    network = players.network(model, games.load(config, openspiel), argparse.Namespace(device="auto", threads=1))
    return network(observation)

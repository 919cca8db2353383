"""Measure how much a GPU's reduced precision changes the results of `doctor --test-gpus`.

    python -m tests.bench.gpu_tolerances --network openspiel --seeds 24 [--device cuda]

Without a GPU, CPU kernels run the GPU's code: inference in bfloat16 and float16, and training in bfloat16.
"""

from __future__ import annotations

import argparse
import io
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager, nullcontext, redirect_stdout
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import torch

from executors.gpu_test.comparisons import compare_results
from executors.gpu_test.networks import BUILT_IN_NETWORK, OPENSPIEL_NETWORK, NetworkChoice
from executors.gpu_test.records import STEP_NAMES, Comparison
from executors.gpu_test.steps import StepRunner
from executors.workloads import players
from executors.workloads.games.base import AnyGame
from executors.workloads.nn import net
from executors.workloads.nn.device_network import DeviceNetwork
from tests.support.mixed_precision import train_in_bfloat16
from tests.support.simulated_cuda.cuda_simulator.tensor_cores import TensorCoreMode

NETWORKS = {"openspiel": OPENSPIEL_NETWORK, "built-in": BUILT_IN_NETWORK}


@contextmanager
def use_inference_precision(precision: torch.dtype) -> Iterator[None]:
    def load_network(model: Path, game: AnyGame, _: object) -> DeviceNetwork:
        return DeviceNetwork(net.load(model, game)[0], torch.device("cpu"), precision)

    with mock.patch.object(players, "network", load_network), TensorCoreMode():
        yield


def compare_precisions(
    folder: Path, network: NetworkChoice, seed: int, device: str
) -> Iterator[tuple[str, Comparison]]:
    """Yield the comparisons of one seed, each with its step and precision."""
    runner = StepRunner(folder, "cpu", network, seed)
    runner.prepare_inputs()
    for step in STEP_NAMES:
        reference = runner.run_step(step)
        modes: dict[str, Any] = {str(kind): use_inference_precision(kind) for kind in (torch.bfloat16, torch.float16)}
        if step == "training":
            modes = {"torch.bfloat16": train_in_bfloat16()}
        if device == "cuda":
            modes = {"the GPU's precision": nullcontext()}
        for precision, mode in modes.items():
            with mode:
                results = replace(runner, device=device).run_step(step)
            for comparison in compare_results(step, reference, results):
                yield f"{step} {comparison.name} in {precision}", comparison


def compare_seed(network: NetworkChoice, device: str, seed: int) -> list[tuple[str, Comparison]]:
    with tempfile.TemporaryDirectory() as folder, redirect_stdout(io.StringIO()):
        return list(compare_precisions(Path(folder), network, seed, device))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=24)
    parser.add_argument("--network", choices=NETWORKS, default="openspiel")
    parser.add_argument("--device", choices=("cpu", "cuda"), default="cpu")
    parser.add_argument("--jobs", type=int, default=1, help="the number of seeds that run at the same time")
    options = parser.parse_args()
    comparisons: dict[str, list[Comparison]] = defaultdict(list)
    compare = partial(compare_seed, NETWORKS[options.network], options.device)
    with ProcessPoolExecutor(options.jobs) as processes:
        for pairs in processes.map(compare, range(options.seeds)):
            for label, comparison in pairs:
                comparisons[label].append(comparison)
    for label, rows in comparisons.items():
        differences = [float("inf") if row.difference is None else row.difference for row in rows]
        cpu_values = [row.cpu_value for row in rows if row.cpu_value is not None]
        cpu_range = f", on the CPU: {min(cpu_values):g} to {max(cpu_values):g}" if cpu_values else ""
        print(f"{label:<42} largest difference: {max(differences):.2g}, tolerance: {rows[0].tolerance}{cpu_range}")


if __name__ == "__main__":
    main()

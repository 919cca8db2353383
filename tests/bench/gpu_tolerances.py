"""Measure how much a GPU's reduced precision changes the results of `doctor --test-gpus`, with CPU kernels.

    python -m tests.bench.gpu_tolerances --network openspiel --seeds 24

Inference runs the GPU's code in bfloat16 and float16. For TF32, the operands of every convolution and matrix product
are truncated to 10 mantissa bits, in the forward and backward passes. By default, torch uses TF32 only in convolutions.
"""

from __future__ import annotations

import argparse
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

import torch
from torch.utils._python_dispatch import TorchDispatchMode, _disable_current_modes

from executors.gpu_test.comparisons import compare_results
from executors.gpu_test.networks import BUILT_IN_NETWORK, OPENSPIEL_NETWORK, NetworkChoice
from executors.gpu_test.records import STEP_NAMES, Comparison
from executors.gpu_test.steps import StepRunner
from executors.workloads import players
from executors.workloads.games.base import AnyGame
from executors.workloads.nn import net
from executors.workloads.nn.device_network import DeviceNetwork
from executors.workloads.nn.general import GeneralNet

TF32_OPERATORS = {"convolution", "convolution_backward", "conv1d", "conv2d", "mm", "bmm", "addmm", "linear", "matmul"}
TF32_MASK = -(1 << 13)
NETWORKS = {"openspiel": OPENSPIEL_NETWORK, "built-in": BUILT_IN_NETWORK}


class Tf32Mode(TorchDispatchMode):
    def __torch_dispatch__(
        self, operator: Any, types: object, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        if operator.overloadpacket.__name__ in TF32_OPERATORS:
            args = [_truncate_to_tf32(argument) for argument in args]
        return operator(*args, **kwargs or {})


def _truncate_to_tf32(value: object) -> object:
    if not isinstance(value, torch.Tensor) or value.dtype != torch.float32:
        return value
    return (value.view(torch.int32) & TF32_MASK).view(torch.float32)


@contextmanager
def use_tf32() -> Iterator[None]:
    # The export to ONNX traces the network, which fails in a dispatch mode.
    export_without_mode = _disable_current_modes()(GeneralNet.export)
    with mock.patch.object(GeneralNet, "export", export_without_mode), Tf32Mode():  # type: ignore[no-untyped-call]
        yield


def use_inference_precision(precision: torch.dtype) -> AbstractContextManager[object]:
    def load_network(model: Path, game: AnyGame, _: object) -> DeviceNetwork:
        return DeviceNetwork(net.load(model, game)[0], torch.device("cpu"), precision)

    return mock.patch.object(players, "network", load_network)


def compare_precisions(folder: Path, network: NetworkChoice, seed: int) -> Iterator[tuple[str, Comparison]]:
    """Yield the comparisons of one seed, each with its step and precision."""
    runner = StepRunner(folder, "cpu", network, seed)
    runner.prepare_inputs()
    for step in STEP_NAMES:
        reference = runner.run_step(step)
        modes: dict[str, Any] = {str(kind): use_inference_precision(kind) for kind in (torch.bfloat16, torch.float16)}
        if step == "training":
            modes = {"TF32": use_tf32()}
        for precision, mode in modes.items():
            with mode:
                results = runner.run_step(step)
            for comparison in compare_results(step, reference, results):
                yield f"{step} {comparison.name} in {precision}", comparison


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=24)
    parser.add_argument("--network", choices=NETWORKS, default="openspiel")
    options = parser.parse_args()
    comparisons: dict[str, list[Comparison]] = defaultdict(list)
    for seed in range(options.seeds):
        with tempfile.TemporaryDirectory() as folder:
            for label, comparison in compare_precisions(Path(folder), NETWORKS[options.network], seed):
                comparisons[label].append(comparison)
    for label, rows in comparisons.items():
        differences = [float("inf") if row.difference is None else row.difference for row in rows]
        cpu_values = [row.cpu_value for row in rows if row.cpu_value is not None]
        cpu_range = f", on the CPU: {min(cpu_values):g} to {max(cpu_values):g}" if cpu_values else ""
        print(f"{label:<42} largest difference: {max(differences):.2g}, tolerance: {rows[0].tolerance}{cpu_range}")


if __name__ == "__main__":
    main()

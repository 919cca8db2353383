"""The entry points of the GPU test's processes, which share a directory."""

from __future__ import annotations

import time
import traceback
from pathlib import Path
from typing import Any

import numpy as np
import torch

from executors.gpu_test.comparisons import compare_results
from executors.gpu_test.networks import NetworkChoice, choose_network
from executors.gpu_test.records import STEP_NAMES, DeviceRecord, StepRecord, append_record
from executors.gpu_test.steps import StepRunner
from executors.workloads import devices
from executors.workloads.nn import net

MAX_ERROR_CHARS = 500
MAX_TRACEBACK_FRAMES = 8


def compute_reference(folder: str) -> None:
    """Prepare the inputs, and save the CPU's results of every step."""
    runner = StepRunner(Path(folder), "cpu", choose_network())
    runner.prepare_inputs()
    for name in STEP_NAMES:
        results: dict[str, Any] = dict(runner.run_step(name))
        np.savez(runner.folder / f"{name}.npz", **results)


def compare_gpu(folder: str, records_file: str) -> None:
    """Run every step on the visible GPU, and append a record after each."""
    runner = StepRunner(Path(folder), "cuda", choose_network())
    append_record(Path(records_file), _describe_device(runner.network))
    for name in STEP_NAMES:
        append_record(Path(records_file), _run_and_compare_step(runner, name))


def _describe_device(network: NetworkChoice) -> DeviceRecord:
    device = torch.device("cuda")
    return DeviceRecord(
        cudnn=str(torch.backends.cudnn.version() or ""),  # type: ignore[no-untyped-call]
        inference_precision=str(net.half_precision(device)).removeprefix("torch."),
        training_precision=str(net.choose_training_precision(device)).removeprefix("torch."),
        network=network.description,
    )


def _run_and_compare_step(runner: StepRunner, name: str) -> StepRecord:
    started_at = time.monotonic()
    devices.graph_failures.clear()
    try:
        torch.cuda.reset_peak_memory_stats()
        results = runner.run_step(name)
        peak_bytes = torch.cuda.max_memory_reserved()
    except Exception as error:  # noqa: BLE001 - the test exists to report unexpected errors
        first_line = str(error).strip().partition("\n")[0]
        return StepRecord(
            name,
            time.monotonic() - started_at,
            error=f"{type(error).__name__}: {first_line}"[:MAX_ERROR_CHARS],
            traceback=traceback.format_exc(-MAX_TRACEBACK_FRAMES, chain=False).rstrip(),
        )
    seconds = time.monotonic() - started_at
    with np.load(runner.folder / f"{name}.npz") as reference:
        comparisons = compare_results(name, reference, results)
    return StepRecord(name, seconds, peak_bytes, comparisons, graph_failure=next(iter(devices.graph_failures), ""))

"""Runs each built-in program on a simulated GPU, and compares its results with those of plain torch on the CPU."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import torch

from executors.workloads import games, shards
from executors.workloads.contract import EXIT_OK, EXIT_STOPPED
from executors.workloads.search import OVERLAP_FROM
from tests.executors.workloads import programs
from tests.executors.workloads.cuda import calls
from tests.support.gpu_cards import RTX_4090, Card
from tests.support.simulated_cuda.runner import CudaRunner

STEPS = 4
STEPS_BEFORE_STOP = 2


@dataclass(frozen=True)
class Inputs:
    """A game with a shard of random games, an untrained model, and the CPU's result of training that model."""

    directory: Path
    config: str
    openspiel: str = ""

    @property
    def shard(self) -> Path:
        return self.directory / "games/out/games-00000.npz"

    @property
    def training_dir(self) -> Path:
        return self.directory / "training"

    @property
    def model(self) -> Path:
        return self.training_dir / "out/model.pt"

    @property
    def training_options(self) -> list[str]:
        files = [f"--init={self.directory / 'init/out/model.pt'}", f"--data={self.shard}"]
        return [*files, f"--steps={STEPS}", "--batch-size=32", "--learning-rate=0.03", "--validation-share=0.3"]

    def build_arguments(self, job_dir: Path, options: Sequence[str]) -> list[str]:
        rules = [f"--openspiel={self.openspiel}"] if self.openspiel else []
        return [f"--config={self.config}", *rules, f"--job-dir={job_dir}", *options]

    def run_on_cpu(self, program: str, job_dir: Path, options: Sequence[str]) -> dict[str, Any]:
        # Fixtures of a module call this method before the fixture that hides real GPUs from each test.
        with mock.patch.dict(os.environ, CUDA_VISIBLE_DEVICES=""):
            assert calls.run_program(program, self.build_arguments(job_dir, options)) == EXIT_OK
        return programs.result(job_dir)

    def read_positions(self, shard: Path) -> shards.Positions:
        return shards.read_for(shard, games.load(self.config, self.openspiel))


def create_inputs(directory: Path, config: str, openspiel: str = "", architecture: int = 1) -> Inputs:
    inputs = Inputs(directory, config, openspiel)
    lines = "off" if openspiel else "on"
    network_options = ["--channels=8", "--blocks=2", f"--lines={lines}", f"--architecture={architecture}"]
    inputs.run_on_cpu("init", directory / "init", network_options)
    inputs.run_on_cpu("selfplay", directory / "games", ["--engine=random", "--games=20"])
    inputs.run_on_cpu("training", inputs.training_dir, inputs.training_options)
    torch.set_flush_denormal(False)  # Training has changed this setting for the whole thread.
    return inputs


def read_weights(job_dir: Path) -> dict[str, torch.Tensor]:
    """Return the weights in a model file, whose bytes must not depend on the device that trained the model."""

    def require_host_memory(storage: torch.UntypedStorage, location: str) -> torch.UntypedStorage:
        assert location == "cpu", "the model file contains GPU tensors"
        return storage

    return torch.load(job_dir / "out/model.pt", map_location=require_host_memory, weights_only=True)["weights"]


@dataclass(frozen=True)
class Comparison:
    runner: CudaRunner
    inputs: Inputs
    directory: Path
    card: Card = RTX_4090

    def run_on_gpu(
        self, program: str, job_dir: Path, options: Sequence[str], run: Callable[..., int] = calls.run_program
    ) -> dict[str, Any]:
        """Return the result of a program, after checking that the program computed on the GPU with CUDA graphs."""
        assert self.runner.call([self.card], run, program, self.inputs.build_arguments(job_dir, options)) == EXIT_OK
        assert self.runner.usage is not None
        # The test of the device at startup takes only two operators.
        assert self.runner.usage.operators > 100, "the network did not run on the GPU"
        result = programs.result(job_dir)
        assert result["metrics"]["device"] == f"cuda ({self.card.name})"
        assert result["metrics"].pop("cuda_graphs") == "on"
        assert self.runner.usage.replays > 1, "only the check has replayed a graph"
        return result

    def compare_training(self) -> None:
        job_dir, options = self.directory / "training", self.inputs.training_options
        arguments = self.inputs.build_arguments(job_dir, options)
        run = calls.run_program_in_float32
        assert self.runner.call([self.card], run, "training", arguments, STEPS_BEFORE_STOP) == EXIT_STOPPED
        gpu_result = self.run_on_gpu("training", job_dir, options, run)
        assert programs.progress(job_dir)[0]["counts"]["steps"] == STEPS_BEFORE_STOP, "training did not resume"
        cpu_result = programs.result(self.inputs.training_dir)
        assert gpu_result["counts"] == cpu_result["counts"]
        varying_metrics = {"device": "", "total_step_seconds": ""}
        assert gpu_result["metrics"] | varying_metrics == cpu_result["metrics"] | varying_metrics
        torch.testing.assert_close(read_weights(job_dir), read_weights(self.inputs.training_dir), rtol=0, atol=0)

    def compare_selfplay(self, processes: int = 1) -> None:
        # With this many games, the search overlaps one half of them with the inference for the other half.
        options = [f"--model={self.inputs.model}", "--opening-plies=0", "--simulations=2"]
        options += [f"--games={processes * OVERLAP_FROM}", f"--processes={processes}"]
        gpu_dir, cpu_dir = self.directory / "gpu-selfplay", self.directory / "cpu-selfplay"
        gpu_result = self.run_on_gpu("selfplay", gpu_dir, options, calls.run_program_in_float32)
        cpu_result = self.inputs.run_on_cpu("selfplay", cpu_dir, options)
        assert gpu_result["counts"] == cpu_result["counts"]
        last_shard = f"out/games-{processes - 1:05d}.npz"
        gpu_positions = self.inputs.read_positions(gpu_dir / last_shard)
        cpu_positions = self.inputs.read_positions(cpu_dir / last_shard)
        np.testing.assert_array_equal(gpu_positions.observation, cpu_positions.observation)
        # Shards store the targets in float16.
        np.testing.assert_allclose(gpu_positions.policy, cpu_positions.policy, atol=0.001)
        np.testing.assert_allclose(gpu_positions.target, cpu_positions.target, atol=0.001)

    def compare_evaluation(self) -> None:
        options = [f"--a={self.inputs.model}", "--b=random", "--groups=8", "--simulations=2"]
        gpu_result = self.run_on_gpu("evaluation", self.directory / "gpu-match", options, calls.run_program_in_float32)
        cpu_result = self.inputs.run_on_cpu("evaluation", self.directory / "cpu-match", options)
        gpu_result["metrics"]["device"] = "cpu"
        assert gpu_result == cpu_result

    def compare_half_precision(self) -> None:
        observation = self.inputs.read_positions(self.inputs.shard).observation[:50]
        arguments = (self.inputs.model, self.inputs.config, self.inputs.openspiel, observation)
        gpu_outputs = self.runner.call([self.card], calls.evaluate_positions, *arguments)
        cpu_outputs = calls.evaluate_positions(*arguments)
        for gpu_output, cpu_output in zip(gpu_outputs, cpu_outputs, strict=True):
            # bfloat16 has 8 significant bits, and the errors of the layers add up.
            tolerance = 0.02 * np.abs(cpu_output).max()
            assert np.ptp(cpu_output) > 5 * tolerance, "a constant output would pass"
            assert 0 < np.abs(gpu_output - cpu_output).max() < tolerance

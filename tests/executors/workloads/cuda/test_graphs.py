"""Training and inference run as CUDA graphs on a simulated GPU, and directly if a graph is faulty."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path
from unittest import mock

import numpy as np
import pytest
import torch

from executors.workloads import devices, games
from executors.workloads.contract import EXIT_OK
from executors.workloads.games.base import Array
from executors.workloads.nn import device_network, net
from executors.workloads.nn.cuda_graphs import GraphedFunction
from tests.executors.workloads import programs
from tests.executors.workloads.cuda import calls
from tests.executors.workloads.cuda.comparison import Comparison, Inputs, create_inputs, read_weights
from tests.support.gpu_cards import L4, T4, Card
from tests.support.mixed_precision import train_in_bfloat16
from tests.support.simulated_cuda.runner import CudaCallError, CudaRunner

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def inputs(tmp_path_factory: pytest.TempPathFactory) -> Inputs:
    return create_inputs(tmp_path_factory.mktemp("inputs"), "connect4_2p")


def test_further_steps_launch_one_graph_and_hardly_any_operator(
    runner: CudaRunner, inputs: Inputs, tmp_path: Path
) -> None:
    usages = []
    for steps in (2, 12):
        options = [*inputs.training_options, f"--steps={steps}"]
        Comparison(runner, inputs, tmp_path).run_on_gpu("training", tmp_path / str(steps), options)
        usages.append(runner.usage)
    short, long = usages
    assert long.replays - short.replays == 10
    assert (long.operators - long.replayed_operators) - (short.operators - short.replayed_operators) < 10 * 5
    assert long.host_waits == short.host_waits


@pytest.mark.parametrize(("card", "precision"), [(L4, torch.bfloat16), (T4, torch.float32)], ids=["L4", "T4"])
def test_training_uses_bfloat16_from_compute_capability_8(
    runner: CudaRunner, inputs: Inputs, tmp_path: Path, card: Card, precision: torch.dtype
) -> None:
    Comparison(runner, inputs, tmp_path, card).run_on_gpu("training", tmp_path / "gpu", inputs.training_options)
    with train_in_bfloat16() if precision is torch.bfloat16 else nullcontext():
        inputs.run_on_cpu("training", tmp_path / "cpu", inputs.training_options)
    torch.set_flush_denormal(False)
    weights, float32_weights = read_weights(tmp_path / "gpu"), read_weights(inputs.training_dir)
    torch.testing.assert_close(weights, read_weights(tmp_path / "cpu"), rtol=0, atol=0)
    assert torch.equal(weights["policy.weight"], float32_weights["policy.weight"]) == (precision is torch.float32)
    assert weights["policy.weight"].dtype is torch.float32


@pytest.mark.parametrize("fault", ["failed-capture", "empty-replay", "double-replay"])
def test_training_with_a_faulty_graph_says_so_and_reaches_the_same_weights(
    runner: CudaRunner, inputs: Inputs, tmp_path: Path, fault: str
) -> None:
    arguments = inputs.build_arguments(tmp_path, inputs.training_options)
    assert runner.call([L4], calls.run_program_with_faulty_graphs, "training", arguments, fault) == EXIT_OK
    metrics = programs.result(tmp_path)["metrics"]
    assert metrics["device"] == f"cuda ({L4.name})"
    assert metrics["cuda_graphs"].startswith("off")
    torch.testing.assert_close(read_weights(tmp_path), read_weights(inputs.training_dir), rtol=0, atol=0)


@pytest.mark.parametrize("fault", ["failed-capture", "empty-replay"])
@pytest.mark.parametrize("program", ["selfplay", "evaluation"])
def test_play_with_a_faulty_graph_says_so_and_has_the_same_games(
    runner: CudaRunner, inputs: Inputs, tmp_path: Path, program: str, fault: str
) -> None:
    options = {
        "selfplay": [f"--model={inputs.model}", "--games=4", "--simulations=2"],
        "evaluation": [f"--a={inputs.model}", "--b=random", "--groups=4", "--simulations=2"],
    }[program]
    arguments = inputs.build_arguments(tmp_path / "gpu", options)
    assert runner.call([L4], calls.run_program_with_faulty_graphs, program, arguments, fault) == EXIT_OK
    assert runner.usage.replays <= 1
    result, cpu_result = programs.result(tmp_path / "gpu"), inputs.run_on_cpu(program, tmp_path / "cpu", options)
    assert result["metrics"]["cuda_graphs"].startswith("off")
    assert (result["counts"], result.get("tally")) == (cpu_result["counts"], cpu_result.get("tally"))


def evaluate_batches_in_flight(model: Path, batches: list[Array]) -> list[Array]:
    network = net.load(model, games.load("connect4_2p"))[0]
    with mock.patch.object(device_network, "CELLS_AT_A_TIME", 150 * 42):
        gpu_network = device_network.DeviceNetwork(network, torch.device("cuda"), torch.float32)
        return [wait_for_outputs()[0] for wait_for_outputs in [gpu_network.submit(batch) for batch in batches]]


def test_batches_that_share_a_graph_keep_their_own_outputs(runner: CudaRunner, inputs: Inputs) -> None:
    observations = inputs.read_positions(inputs.shard).observation
    generator = np.random.default_rng(0)
    batches = [generator.choice(observations, size) for size in (64, 1, 65, 64, 150, 310)]
    outputs = runner.call([L4], evaluate_batches_in_flight, inputs.model, batches)
    for batch, logits in zip(batches, outputs, strict=True):
        np.testing.assert_allclose(
            logits, calls.evaluate_positions(inputs.model, inputs.config, "", batch)[0], atol=1e-4
        )


def call_function_twice(kind: str) -> tuple[list[float], bool]:
    """Return the second result of a function that a graph may not be able to repeat, and whether it has no graph."""
    factors = iter(range(1, 10))
    function = {
        "plain": lambda values: values * 2,
        "waits": lambda values: values * values.max().item(),
        "variable-shape": lambda values: values[values > 1],
        "copies-from-host": lambda values: values + torch.ones(2).to("cuda"),
        "python-state": lambda values: values * next(factors),
        "raises": lambda values: values @ torch.ones(3, device="cuda"),
    }[kind]
    graphed = GraphedFunction(function, torch.device("cuda"))
    graphed(torch.tensor([1.0, 2.0]).to("cuda"))
    return graphed(torch.tensor([3.0, 4.0]).to("cuda")).tolist(), bool(devices.graph_failures)


@pytest.mark.parametrize(
    ("kind", "values", "is_direct"),
    [
        ("plain", [6, 8], False),
        ("waits", [12, 16], True),
        ("variable-shape", [3, 4], True),
        ("copies-from-host", [4, 5], True),
        ("python-state", [12, 16], True),
    ],
)
def test_a_function_that_a_graph_cannot_repeat_runs_directly(
    runner: CudaRunner, kind: str, values: list[int], is_direct: bool
) -> None:
    assert runner.call([L4], call_function_twice, kind) == (values, is_direct)


def test_an_error_of_the_function_itself_is_raised(runner: CudaRunner) -> None:
    with pytest.raises(CudaCallError, match="RuntimeError"):
        runner.call([L4], call_function_twice, "raises")

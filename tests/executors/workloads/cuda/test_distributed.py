"""Training on two simulated GPUs, through torchrun and the `nccl` backend."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest
import torch

from executors.results.classification import classify_job_outcome
from executors.results.outcome import Failure
from executors.workloads.contract import EXIT_OK, EXIT_STOPPED
from tests.executors.results.outcomes import PLAIN, code, work
from tests.executors.workloads import programs
from tests.executors.workloads.cuda.comparison import STEPS, Inputs, create_inputs, read_weights
from tests.executors.workloads.cuda.torchrun import start_training
from tests.support.gpu_cards import H100, L4, T4, format_card_uuid
from tests.support.node_processes import free_ports
from tests.support.simulated_cuda import build_cuda_environment, read_cuda_usage

pytestmark = pytest.mark.long("test-gpu")

EXCLUSIVE_T4 = replace(T4, compute_mode=H100.compute_mode)


def assert_each_worker_used_only_its_gpu(cuda_dir: Path, uuids: list[str]) -> None:
    workers = read_cuda_usage(cuda_dir)
    assert sorted(worker.gpus for worker in workers) == [[uuid] for uuid in uuids]
    assert all(worker.collectives > 0 and worker.operators > 100 for worker in workers)


def assert_same_result_as_on_cpus(job_dir: Path, inputs: Inputs) -> None:
    gpu_result, one_cpu_result = programs.result(job_dir), programs.result(inputs.training_dir)
    assert gpu_result["counts"] == one_cpu_result["counts"]
    assert float(gpu_result["metrics"]["loss"]) == pytest.approx(float(one_cpu_result["metrics"]["loss"]), abs=0.002)
    # The optimizer amplifies the rounding of a split batch, so the weights equal only those of two CPU processes.
    # A simulated T4 trains in float32, like the CPU.
    cpu_dir = inputs.directory / "two-cpus"
    arguments = inputs.build_arguments(cpu_dir, inputs.training_options)
    with start_training(cpu_dir, arguments, {"CUDA_VISIBLE_DEVICES": ""}, free_ports(1)[0]) as process:
        exit_code, errors = programs.finish(process)
    assert exit_code == EXIT_OK, errors
    torch.testing.assert_close(read_weights(job_dir), read_weights(cpu_dir), rtol=0, atol=0)


@pytest.mark.parametrize("game", [("connect4_2p",), ("board", "tic_tac_toe")], ids=lambda game: game[-1])
def test_two_gpus_of_a_node_train_the_model_of_two_cpus(tmp_path: Path, game: tuple[str, ...]) -> None:
    inputs = create_inputs(tmp_path / "inputs", *game)
    job_dir, cuda_dir = tmp_path / "job", tmp_path / "cuda"
    # In exclusive mode, a context of the launcher, or of a worker on the other worker's GPU, is an error.
    cuda_variables = build_cuda_environment(cuda_dir, EXCLUSIVE_T4, EXCLUSIVE_T4)
    arguments = inputs.build_arguments(job_dir, inputs.training_options)
    with start_training(job_dir, arguments, cuda_variables, free_ports(1)[0]) as process:
        exit_code, errors = programs.finish(process)
    assert exit_code == EXIT_OK, errors
    assert_each_worker_used_only_its_gpu(cuda_dir, [format_card_uuid(0), format_card_uuid(1)])
    assert_same_result_as_on_cpus(job_dir, inputs)


def test_two_nodes_with_different_cards_train_the_model_of_two_cpus(tmp_path: Path) -> None:
    inputs = create_inputs(tmp_path / "inputs", "connect4_2p")
    cuda_dir, port = tmp_path / "cuda", free_ports(1)[0]
    with ExitStack() as stack:
        processes = []
        for rank, card in enumerate((EXCLUSIVE_T4, replace(L4, capability=T4.capability))):
            job_dir = tmp_path / f"rank-{rank}"
            cuda_variables = build_cuda_environment(cuda_dir, card, machine=rank)
            arguments = inputs.build_arguments(job_dir, inputs.training_options)
            training = start_training(job_dir, arguments, cuda_variables, port, nodes=2, rank=rank)
            processes.append(stack.enter_context(training))
        for exit_code, errors in map(programs.finish, processes):
            assert exit_code == EXIT_OK, errors
    assert_each_worker_used_only_its_gpu(cuda_dir, [format_card_uuid(0, machine) for machine in (0, 1)])
    assert_same_result_as_on_cpus(tmp_path / "rank-0", inputs)


@pytest.mark.parametrize("batch_size", [32, 512], ids=["synchronized-norms", "local-norms"])
def test_two_gpus_train_with_graphs_in_bfloat16(tmp_path: Path, batch_size: int) -> None:
    inputs = create_inputs(tmp_path / "inputs", "connect4_2p")
    options = [*inputs.training_options, f"--data={inputs.shard}", f"--batch-size={batch_size}"]
    job_dir, cuda_dir = tmp_path / "job", tmp_path / "cuda"
    cuda_variables, arguments = build_cuda_environment(cuda_dir, H100, H100), inputs.build_arguments(job_dir, options)
    with start_training(job_dir, arguments, cuda_variables, free_ports(1)[0]) as process:
        exit_code, errors = programs.finish(process)
    assert exit_code == EXIT_OK, errors
    metrics, cpu_result = programs.result(job_dir)["metrics"], inputs.run_on_cpu("training", tmp_path / "cpu", options)
    torch.set_flush_denormal(False)
    assert metrics["cuda_graphs"] == "on"
    assert float(metrics["loss"]) == pytest.approx(float(cpu_result["metrics"]["loss"]), abs=0.002)
    # The check replays each graph once more.
    graph_count = 2 if batch_size == 512 else 1
    assert [worker.replays for worker in read_cuda_usage(cuda_dir)] == [graph_count * (STEPS + 1)] * 2


def test_a_worker_that_runs_out_of_gpu_memory_decides_the_class_of_the_failure(tmp_path: Path) -> None:
    inputs = create_inputs(tmp_path / "inputs", "connect4_2p")
    job_dir = tmp_path / "job"
    small_card = replace(L4, total_mib=L4.reserved_mib + 4)
    cuda_variables = build_cuda_environment(tmp_path / "cuda", L4, small_card)
    arguments = inputs.build_arguments(job_dir, [f"--data={inputs.shard}", "--channels=64"])
    with start_training(job_dir, arguments, cuda_variables, free_ports(1)[0]) as process:
        exit_code, errors = programs.finish(process)
    verdict = classify_job_outcome(code(exit_code), None, work(), PLAIN, stderr=errors)
    assert isinstance(verdict, Failure)
    assert verdict.error_class == "oom", errors


def test_two_gpus_stop_together_and_resume_from_their_checkpoint(tmp_path: Path) -> None:
    inputs = create_inputs(tmp_path / "inputs", "connect4_2p")
    job_dir = tmp_path / "job"
    options = [f"--data={inputs.shard}", "--channels=8", "--batch-size=33", "--steps=1000000", "--checkpoint-steps=2"]
    cuda_variables = build_cuda_environment(tmp_path / "cuda", H100, H100)

    def train_until_checkpoint_and_stop() -> list[int]:
        """Return the steps that one attempt reported."""
        checkpoint = job_dir / "checkpoint/training.pt"
        previous = checkpoint.read_bytes() if checkpoint.exists() else b""
        with start_training(job_dir, inputs.build_arguments(job_dir, options), cuda_variables, free_ports(1)[0]) as job:
            programs.wait_while_running(lambda: checkpoint.exists() and checkpoint.read_bytes() != previous, job)
            job.terminate()
            exit_code, errors = programs.finish(job)
        assert exit_code == EXIT_STOPPED, errors
        return [line["counts"]["steps"] for line in programs.progress(job_dir)]

    first_steps = train_until_checkpoint_and_stop()
    second_steps = train_until_checkpoint_and_stop()
    assert 0 < first_steps[-1] == second_steps[0] < second_steps[-1]

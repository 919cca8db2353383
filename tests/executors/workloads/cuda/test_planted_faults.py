"""The tests on simulated GPUs catch faults that change nothing on a CPU. Each fault is planted in a temporary copy."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest

from executors.workloads.contract import EXIT_OK
from tests.executors.workloads import programs
from tests.executors.workloads.cuda.comparison import Comparison, Inputs, create_inputs
from tests.executors.workloads.cuda.torchrun import start_training
from tests.support.gpu_cards import L4, T4
from tests.support.node_processes import free_ports
from tests.support.simulated_cuda import build_cuda_environment
from tests.support.simulated_cuda.runner import ROOT, CudaCallError, start_cuda_runner

LONG = pytest.mark.long("test-gpu")
SAME_DEVICE = "Expected all tensors to be on the same device"
Check = Callable[[Comparison], None]
TRAINING, SELFPLAY, HALF = Comparison.compare_training, Comparison.compare_selfplay, Comparison.compare_half_precision


@dataclass(frozen=True)
class Fault:
    name: str
    #: A file in executors/workloads, a text that occurs there once, and its replacement.
    file: str
    text: str
    replacement: str
    #: A part of the error that must reveal the fault.
    error: str
    #: The check that must fail. None means training on two GPUs.
    check: Check | None = None
    needs_openspiel: bool = False


FAULTS = [
    Fault(
        "host-random-weights",
        "nn/net.py",
        "generator=generator).to(inputs.device)",
        "generator=generator)",
        SAME_DEVICE,
        TRAINING,
    ),
    Fault(
        "host-generator",
        "nn/net.py",
        "generator=generator).to(inputs.device)",
        "generator=generator, device=inputs.device)",
        "device type for generator",
        TRAINING,
    ),
    Fault("host-constant", "nn/net.py", "torch.int8, device=observation.device)", "torch.int8)", SAME_DEVICE, HALF),
    Fault("bfloat16-on-old-card", "nn/net.py", ">= (8, 0)", ">= (7, 0)", "no bfloat16 convolution", HALF),
    Fault(
        "gpu-weights-in-model-file",
        "nn/net.py",
        "value.detach().cpu()",
        "value.detach()",
        "contains GPU tensors",
        TRAINING,
    ),
    Fault(
        "no-synchronization",
        "nn/device_network.py",
        "finished.synchronize()",
        "pass",
        "before it synchronized",
        SELFPLAY,
    ),
    Fault(
        "event-not-recorded", "nn/device_network.py", "finished.record()", "pass", "before it synchronized", SELFPLAY
    ),
    Fault(
        "outputs-stay-on-gpu", "nn/device_network.py", '.to("cpu", non_blocking=True)', "", "tensor to numpy", SELFPLAY
    ),
    Fault(
        "inputs-stay-on-host", "nn/device_network.py", ".to(self._device, non_blocking=True)", "", SAME_DEVICE, SELFPLAY
    ),
    Fault(
        "silent-fallback",
        "players.py",
        'chosen.threads, "cuda")',
        'chosen.threads, "cpu")',
        "did not run on the GPU",
        SELFPLAY,
    ),
    Fault(
        "export-from-gpu",
        "nn/general.py",
        "deepcopy(self).cpu()",
        "deepcopy(self)",
        SAME_DEVICE,
        TRAINING,
        needs_openspiel=True,
    ),
    Fault("host-sample", "nn/dataset.py", "[index].to(self.device)", "[index]", SAME_DEVICE, TRAINING),
    Fault(
        "host-optimizer-state",
        "nn/optimizer.py",
        '_copy_state_tensors(state["squares"], self.squares)',
        'self.squares = state["squares"]',
        SAME_DEVICE,
        TRAINING,
    ),
    Fault(
        "host-step-count-in-graph",
        "nn/optimizer.py",
        "torch.expm1(self.steps * math.log(beta))",
        "torch.expm1(torch.full_like(self.steps, int(self.steps)) * math.log(beta))",
        "not permitted when stream is capturing",
        TRAINING,
    ),
    Fault(
        "check-changes-the-weights",
        "nn/cuda_graphs.py",
        "tensor.copy_(saved_tensor)",
        "pass",
        "the replay differs",
        TRAINING,
    ),
    Fault("gpu-validation-loss", "training.py", "*chunk)).cpu()", "*chunk))", SAME_DEVICE, TRAINING),
    Fault(
        "gpu-loss-after-resume",
        "training.py",
        "self._unread_losses).cpu()",
        "self._unread_losses)",
        SAME_DEVICE,
        TRAINING,
    ),
    Fault(
        "host-legal-actions",
        "training.py",
        "choices[:EXAMINED].to(window.device)",
        "choices[:EXAMINED]",
        SAME_DEVICE,
        TRAINING,
        needs_openspiel=True,
    ),
    Fault("ranks-share-a-gpu", "distributed.py", 'int(os.environ["LOCAL_RANK"])', "0", "Duplicate GPU detected"),
    Fault(
        "host-tensor-in-nccl",
        "distributed.py",
        "[int(requested)], device=self._device)",
        "[int(requested)])",
        "No backend type associated with device type cpu",
    ),
]


def plant_fault(fault: Fault, source: str) -> str:
    count = source.count(fault.text)
    assert count == 1, f"{fault.file} contains {fault.text!r} {count} times instead of once; update {fault.name}"
    return source.replace(fault.text, fault.replacement)


def test_each_fault_matches_the_source() -> None:
    for fault in FAULTS:
        planted = plant_fault(fault, (ROOT / "executors/workloads" / fault.file).read_text())
        compile(planted, fault.file, "exec")


@pytest.fixture
def source_root(tmp_path: Path) -> Path:
    shutil.copytree(ROOT / "executors", tmp_path / "source/executors", ignore=shutil.ignore_patterns("__pycache__"))
    return tmp_path / "source"


def run_check(check: Check | None, needs_openspiel: bool, source_root: Path, directory: Path) -> None:
    game = ("board", "tic_tac_toe") if needs_openspiel else ("connect4_2p",)
    inputs = create_inputs(directory / "inputs", *game)
    if check is None:
        train_on_two_gpus(inputs, source_root, directory)
        return
    with start_cuda_runner(source_root) as runner:
        check(Comparison(runner, inputs, directory, T4))


def train_on_two_gpus(inputs: Inputs, source_root: Path, directory: Path) -> None:
    job_dir = directory / "job"
    arguments = inputs.build_arguments(job_dir, inputs.training_options)
    cuda_variables = build_cuda_environment(directory / "cuda", L4, L4)
    with start_training(job_dir, arguments, cuda_variables, free_ports(1)[0], source_root=source_root) as process:
        exit_code, errors = programs.finish(process)
    assert exit_code == EXIT_OK, errors


@LONG
@pytest.mark.parametrize(
    ("check", "needs_openspiel"), list(dict.fromkeys((fault.check, fault.needs_openspiel) for fault in FAULTS))
)
def test_each_check_passes_without_a_fault(
    check: Check | None, needs_openspiel: bool, source_root: Path, tmp_path: Path
) -> None:
    run_check(check, needs_openspiel, source_root, tmp_path)


@LONG
@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.name)
def test_a_planted_fault_is_caught(
    fault: Fault, source_root: Path, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    path = source_root / "executors/workloads" / fault.file
    path.write_text(plant_fault(fault, path.read_text()))
    with pytest.raises((CudaCallError, AssertionError)) as failure:
        run_check(fault.check, fault.needs_openspiel, source_root, tmp_path)
    # An optional step of training prints its error, and the check then fails because the step's metrics are missing.
    assert re.search(fault.error, f"{failure.value}\n{capfd.readouterr().err}")

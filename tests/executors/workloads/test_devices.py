"""A granted GPU is used or the job fails. The GPU is simulated by replacing torch's answers."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from executors.results.classification import classify_job_outcome
from executors.results.outcome import Failure
from executors.workloads import devices, evaluation, games, selfplay, training
from executors.workloads.contract import StopSignal, WorkloadError
from executors.workloads.nn import net
from executors.workloads.nn.dataset import Window
from executors.workloads.nn.modelfile import NetSpec
from ringrift_cluster.controllers.evaluation.failed_evaluations import CANNOT_PLAY
from tests.executors.results.outcomes import PLAIN, code, work
from tests.executors.workloads import programs
from tests.executors.workloads.test_shards import positions

GAME = "connect4_2p"


def simulate(monkeypatch: pytest.MonkeyPatch, fault: str = "", visible: str | None = "GPU-1") -> None:
    """Simulate a T4 with a driver. `fault` is `cpu_build`, `old_driver`, or the error of the first kernel."""
    if visible is None:
        monkeypatch.delenv("CUDA_VISIBLE_DEVICES")
    else:
        monkeypatch.setenv("CUDA_VISIBLE_DEVICES", visible)

    def initialize() -> None:
        if fault == "old_driver":
            raise RuntimeError("The NVIDIA driver on your system is too old (found version 12040)")

    def ones(*size: Any, device: str = "cpu", real: Any = torch.ones, **options: Any) -> Any:
        if fault and device == "cuda":
            raise RuntimeError(fault)
        return real(*size, **options)

    monkeypatch.setattr(devices, "_has_gpu_driver", lambda: True)
    monkeypatch.setattr(torch.version, "cuda", None if fault == "cpu_build" else "13.0")
    monkeypatch.setattr(torch.cuda, "init", initialize)
    monkeypatch.setattr(torch.cuda, "get_device_name", lambda: "Tesla T4")
    monkeypatch.setattr(torch.cuda, "get_device_capability", lambda device=None: (7, 5))
    monkeypatch.setattr(torch, "ones", ones)


@pytest.mark.parametrize(
    ("requested", "visible", "kind"),
    [
        *(("auto", visible, "cuda") for visible in ("GPU-1", "0,1", "MIG-1", None)),
        *(("auto", visible, "cpu") for visible in ("", " ", "-1", "NoDevFiles")),
        ("cuda", None, "cuda"),
        ("cpu", "GPU-1", "cpu"),
    ],
)
def test_a_working_gpu_is_used_unless_hidden_or_declined(
    monkeypatch: pytest.MonkeyPatch, requested: str, visible: str | None, kind: str
) -> None:
    simulate(monkeypatch, visible=visible)
    device = devices.select(requested)
    assert (device.kind, "Tesla T4" in device.name) == (kind, kind == "cuda")


@pytest.mark.parametrize(
    ("fault", "evidence"),
    [
        ("cpu_build", torch.__version__),
        ("old_driver", "12040"),
        ("CUDA error: no kernel image is available", "7.5"),
        ("CUDNN_STATUS_SUBLIBRARY_VERSION_MISMATCH", "SUBLIBRARY"),
    ],
)
def test_an_unusable_gpu_fails_the_job_only_when_it_was_granted(
    monkeypatch: pytest.MonkeyPatch, fault: str, evidence: str
) -> None:
    simulate(monkeypatch, fault)
    with pytest.raises(devices.UnusableGpuError) as raised:
        devices.select("auto")
    verdict = classify_job_outcome(code(1), None, work(), PLAIN, stderr=f"{raised.value}\n")
    assert isinstance(verdict, Failure)
    assert (verdict.error_class, evidence in verdict.error) == ("cuda", True)
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES")
    assert devices.select("auto") is devices.CPU
    with pytest.raises(devices.UnusableGpuError):
        devices.select("cuda")


def test_other_errors_of_the_gpu_keep_their_own_text(monkeypatch: pytest.MonkeyPatch) -> None:
    simulate(monkeypatch, "CUDA error: out of memory")
    with pytest.raises(RuntimeError, match="out of memory"):
        devices.select("auto")


def test_a_hidden_gpu_cannot_be_requested() -> None:
    with pytest.raises(WorkloadError):
        devices.select("cuda")


@pytest.mark.system
@pytest.mark.parametrize("program", [selfplay, evaluation, training], ids=lambda program: program.__name__)
def test_each_program_reports_its_device_and_never_falls_back_to_the_cpu(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, program: Any
) -> None:
    model, common = tmp_path / "model.pt", ["--config", GAME, "--job-dir", str(tmp_path)]
    net.save(model, net.untrained(games.load(GAME), NetSpec(GAME, 8, 1), 1), 0)
    selfplay.main([*common, "--games", "4"], StopSignal())
    shard = (tmp_path / "out" / "games-00000.npz").rename(tmp_path / "games.npz")
    arguments = {
        selfplay: ["--model", str(model), "--games", "2", "--engine", "policy-only"],
        evaluation: ["--a", "random", "--b", str(model), "--groups", "1", "--engine", "policy-only"],
        training: ["--init", str(model), "--data", str(shard), "--steps", "1"],
    }[program]
    assert program.main([*common, *arguments], StopSignal()) == 0
    assert programs.result(tmp_path)["metrics"]["device"] == "cpu"
    simulate(monkeypatch, "cpu_build")
    with pytest.raises(devices.UnusableGpuError) as raised:
        program.main([*common, *arguments], StopSignal())
    assert CANNOT_PLAY.format("b") not in str(raised.value), "the model would forfeit for a fault of the node"


def test_baselines_need_no_gpu_and_report_the_cpu(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    simulate(monkeypatch, "cpu_build")
    assert selfplay.main(["--config", GAME, "--games", "2", "--job-dir", str(tmp_path)], StopSignal()) == 0
    assert programs.result(tmp_path)["metrics"]["device"] == "cpu"


@pytest.mark.parametrize(
    ("name", "capability", "precision"),
    [
        ("NVIDIA GeForce GTX 1080 Ti", (6, 1), torch.float32),
        ("Tesla V100-SXM2-16GB", (7, 0), torch.float16),
        ("NVIDIA GeForce GTX 1660 SUPER", (7, 5), torch.float32),
        ("NVIDIA T400 4GB", (7, 5), torch.float32),
        ("Tesla T4", (7, 5), torch.float16),
        ("NVIDIA A100", (8, 0), torch.bfloat16),
        ("NVIDIA GeForce RTX 5090", (12, 0), torch.bfloat16),
    ],
)
def test_inference_uses_16_bits_only_with_tensor_cores(
    monkeypatch: pytest.MonkeyPatch, name: str, capability: tuple[int, int], precision: torch.dtype
) -> None:
    monkeypatch.setattr(torch.cuda, "get_device_capability", lambda device: capability)
    monkeypatch.setattr(torch.cuda, "get_device_name", lambda device: name)
    assert net.half_precision(torch.device("cuda")) is precision


@pytest.mark.system
def test_a_network_answers_the_same_in_float16(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(net, "half_precision", lambda device: torch.float16)
    game = games.load("hexagonal_4p")
    network = net.untrained(game, NetSpec(game.key, 8, 1, lines=True), 1)
    observation = game.observe(game.step(game.start(2), np.array([3, 9])))
    with torch.no_grad():
        network.policy.weight.fill_(0.1)
        expected = network(torch.from_numpy(observation))[0].numpy()
    assert expected.any()
    assert np.allclose(net.playing(network, torch.device("cpu"))(observation)[0], expected, rtol=0.01, atol=0.01)


def test_only_batches_of_the_training_window_go_to_the_device() -> None:
    window = Window(games.load(GAME), positions(40), 0.2, torch.device("meta"))
    assert {tensor.device.type for tensor in (*window.training, *window.validation)} == {"cpu"}
    assert {tensor.device.type for tensor in (*window.batch(1, 0, 8), window.sample(1, 0, 8))} == {"meta"}

"""The built-in trainer with several processes on one node. `tests/system/cluster/test_gangs.py` uses two nodes."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest
import torch

from executors.workloads import _training_step, devices, distributed, selfplay, training
from executors.workloads.contract import EXIT_OK, EXIT_STOPPED, StopSignal, WorkloadError
from executors.workloads.nn.optimizer import Optimizer
from tests.executors.workloads import programs, split_steps
from tests.support.node_processes import free_ports


def test_an_ordinary_job_trains_alone_whatever_variables_it_inherits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "spec.json").write_text('{"nodes": 1, "nproc": 1}')
    monkeypatch.setenv("RINGRIFT_SPEC", str(tmp_path / "spec.json"))
    monkeypatch.setenv("WORLD_SIZE", "8")
    assert distributed.launch("executors.workloads.training", []) is None
    assert type(distributed.join("cpu")) is distributed.SingleProcess


def test_a_process_with_an_unusable_gpu_fails_before_it_waits_for_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"TORCHELASTIC_RUN_ID": "run", "WORLD_SIZE": "2", "CUDA_VISIBLE_DEVICES": "0"}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("torch.cuda.is_available", lambda: False)
    monkeypatch.setattr("torch.distributed.init_process_group", lambda *_, **__: pytest.fail("joined the group"))
    with pytest.raises(devices.UnusableGpuError):
        distributed.join("auto")


@pytest.mark.long("test-slow")
def test_two_processes_stop_together_and_resume_to_the_loss_of_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    game = ["--config", "connect4_2p"]
    assert selfplay.main([*game, "--games=60", "--engine=heuristic", f"--job-dir={tmp_path}"], StopSignal()) == EXIT_OK
    words = [*game, "--channels=8", "--batch-size=33", "--steps=60", f"--data={tmp_path / 'out/games-00000.npz'}"]
    assert training.main([*words, f"--job-dir={tmp_path / 'alone'}"], StopSignal()) == EXIT_OK
    spec = {"nodes": 1, "rank": 0, "nproc": 2, "master_addr": "127.0.0.1", "master_port": free_ports(1)[0]}
    (tmp_path / "spec.json").write_text(json.dumps(spec))
    monkeypatch.setenv("RINGRIFT_SPEC", str(tmp_path / "spec.json"))
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    job_dir = tmp_path / "together"
    process = programs.start(job_dir, "training", *words)
    programs.wait_while_running(lambda: bool(programs.progress(job_dir)), process)
    process.terminate()
    assert programs.finish(process)[0] == EXIT_STOPPED
    assert (job_dir / "checkpoint" / training.CHECKPOINT).exists()
    exit_code, errors = programs.finish(programs.start(job_dir, "training", *words))
    assert exit_code == EXIT_OK, errors
    together, alone = programs.result(job_dir), programs.result(tmp_path / "alone")
    assert together["counts"] == alone["counts"]
    assert float(together["metrics"]["loss"]) == pytest.approx(float(alone["metrics"]["loss"]), abs=0.05)


@pytest.mark.system
@pytest.mark.parametrize("rules", ["", "tic_tac_toe"])
def test_a_part_holds_the_same_rows_as_in_the_whole_batch(tmp_path: Path, rules: str) -> None:
    split_steps.play_games(tmp_path, rules)
    _, window = split_steps.load_window(tmp_path, rules)
    batch = window.batch(1, 7, 34, with_last_turn=bool(rules))
    for rows in (slice(0, None, 3), slice(2, None, 3), slice(33, None, 34)):
        part = window.batch(1, 7, 34, with_last_turn=bool(rules), part=rows)
        torch.testing.assert_close(part, [tensor[rows] for tensor in batch], rtol=0, atol=0)


def test_a_batch_must_have_a_row_for_each_process(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("torch.distributed.get_world_size", lambda: 4)
    network = torch.nn.Linear(1, 1)
    optimizer = Optimizer(network.parameters(), [], weight_decay=0)
    with pytest.raises(WorkloadError):
        _training_step.GroupTrainingStep(network, optimizer, training.losses, torch.ones(3), 3)


@pytest.mark.long("test-slow")
def test_two_processes_prepare_their_parts_and_compute_the_gradients_of_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    split_steps.play_games(tmp_path, split_steps.RULES)
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")
    options = ["--nproc-per-node=2", "--master-addr=127.0.0.1", f"--master-port={free_ports(1)[0]}"]
    command = [sys.executable, "-m", "torch.distributed.run", *options, "--module", split_steps.__name__, tmp_path]
    subprocess.run(command, cwd=Path(__file__).parents[3], check=True, timeout=300)
    first, second = (torch.load(tmp_path / f"{rank}.pt") for rank in range(2))
    in_halves = split_steps.record_steps(tmp_path, distributed.SingleProcess(), split_steps.compute_losses_by_halves)
    for size, alone in split_steps.record_steps(tmp_path, distributed.SingleProcess()).items():
        assert (first[size]["rows"], second[size]["rows"]) == (size - size // 2, size // 2)
        assert torch.equal(first[size]["gradient"], second[size]["gradient"])
        has_large_parts = size // 2 >= _training_step.MIN_LOCALLY_NORMALIZED_ROWS
        assert (first[size]["sums"] == 1) == has_large_parts
        expected = in_halves[size] if has_large_parts else alone
        for name in ("gradient", "losses"):
            assert (first[size][name] - expected[name]).norm() < 1e-4 * expected[name].norm(), (size, name)

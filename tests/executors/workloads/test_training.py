from __future__ import annotations

import json
import math
import re
import signal
from pathlib import Path

import numpy as np
import pytest
import torch
from torch.optim.adamw import adamw

from executors.tracking.curve_names import is_loss_name
from executors.tracking.reader import LossFileReader, build_loss_curves
from executors.tracking.recorder import LossRecorder
from executors.tracking.run_directories import get_run_directory
from executors.workloads import games, selfplay, training
from executors.workloads.contract import EXIT_OK, EXIT_STOPPED, StopSignal, WorkloadError
from executors.workloads.nn import net
from executors.workloads.nn.dataset import JUDGED, Window, validates
from executors.workloads.nn.modelfile import NetSpec
from executors.workloads.nn.optimizer import Optimizer
from statemachine.jobs.timings import LOAD_METRIC, STEP_METRIC
from tests.executors.workloads import programs
from tests.executors.workloads.test_shards import positions

pytestmark = pytest.mark.system

SMALL = ["--config", "connect4_2p", "--channels", "8", "--blocks", "1", "--batch-size", "32"]


class StopAfter(StopSignal):
    """A stop signal that fires on the nth check."""

    def __init__(self, looks: int) -> None:
        super().__init__()
        self.looks = looks

    def __getattribute__(self, name: str) -> object:
        if name == "requested":
            self.looks -= 1
            return self.looks < 0
        return super().__getattribute__(name)


@pytest.fixture(scope="module")
def shard(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("data")
    words = ["--config", "connect4_2p", "--games", "60", "--engine", "heuristic", "--job-dir", str(folder)]
    assert selfplay.main(words, StopSignal()) == 0
    return folder / "out" / "games-00000.npz"


@pytest.mark.parametrize(("checks_before_stop", "is_stopped"), [(4, True), (100, False)])
def test_a_stop_after_the_last_step_keeps_the_model(
    tmp_path: Path, shard: Path, checks_before_stop: int, is_stopped: bool
) -> None:
    words = [*SMALL, "--data", str(shard), "--steps", "4", "--job-dir", str(tmp_path)]
    assert training.main(words, StopAfter(checks_before_stop)) == EXIT_OK
    assert programs.result(tmp_path).get("stopped", False) == is_stopped


@pytest.mark.parametrize("lines", [False, True])
def test_the_losses_fall_on_heuristic_games(
    tmp_path: Path, shard: Path, lines: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    words = [*SMALL, "--data", str(shard), "--steps", "120", "--learning-rate", "0.004"]
    if lines:
        game = games.load("connect4_2p")
        net.save(tmp_path / "first.pt", net.untrained(game, NetSpec(game.key, 8, 1, lines=True), 1), 0)
        words += ["--init", str(tmp_path / "first.pt")]
    assert training.main([*words, "--job-dir", str(tmp_path)], StopSignal()) == EXIT_OK
    found = programs.result(tmp_path)
    last = found["metrics"]
    assert found["counts"] == {"steps": 120, "samples": 120 * 32}
    assert found["outputs"] == [{"path": "model.pt", "kind": "model", "counts": {"steps": 120}}]
    # A uniform prediction has a policy loss of log 7 and a score loss of log 2.
    assert float(last["policy_loss"]) < math.log(7) - 0.1
    assert float(last["validation_policy_loss"]) < math.log(7) - 0.1
    assert float(last["value_loss"]) < math.log(2) + 0.01
    _, steps = net.load(tmp_path / "out" / "model.pt", games.load("connect4_2p"))
    assert steps == 120
    *_, last_progress_line, summary = capsys.readouterr().out.splitlines()
    assert last["policy_loss"] in last_progress_line
    assert last["validation_policy_loss"] in summary


@pytest.mark.parametrize(("validation_share", "curve_count"), [("0", 3), ("0.3", 7)])
def test_the_recorded_curves_are_the_reported_losses(
    tmp_path: Path, shard: Path, validation_share: str, curve_count: int, capsys: pytest.CaptureFixture[str]
) -> None:
    job_dir = tmp_path / "job"
    job_dir.mkdir()
    words = [*SMALL, "--data", str(shard), "--steps", "20", "--validation-share", validation_share]
    assert training.main([*words, "--job-dir", str(job_dir)], StopSignal()) == EXIT_OK
    (job_dir / "stdout.log").write_text(capsys.readouterr().out)
    LossRecorder(job_dir, get_run_directory(tmp_path / "losses", "c", "w"), None).record_new_losses(1000, ended=True)
    curves = build_loss_curves(LossFileReader(tmp_path).read_points("c", "w"), 100)
    metrics = programs.result(job_dir)["metrics"]
    assert sum(map(is_loss_name, curves)) == curve_count
    assert {name: (curve.steps[-1], curve.values[-1]) for name, curve in curves.items()} == {
        name: (20, float(value)) for name, value in metrics.items() if name.endswith("loss") or name in curves
    }


def test_a_dead_score_head_comes_alive_and_stays_alive_at_a_high_rate(tmp_path: Path, shard: Path) -> None:
    game = games.load("connect4_2p")
    for seed in range(3):
        network = net.untrained(game, NetSpec(game.key, 8, 0), seed)
        with torch.no_grad():
            network.score_hidden.bias.fill_(-100)
            network.score_maps.bias[::2] = -100
        net.save(tmp_path / "dead.pt", network, 0)
        words = [
            "--config",
            "connect4_2p",
            "--init",
            str(tmp_path / "dead.pt"),
            "--data",
            str(shard),
            "--seed",
            str(seed),
        ]
        words += ["--steps", "60", "--batch-size", "32", "--learning-rate", "0.01", "--job-dir", str(tmp_path)]
        assert training.main(words, StopSignal()) == EXIT_OK
        found = programs.result(tmp_path)["metrics"]
        dead, units = re.findall(r"\d+", found["dead_units"])
        assert int(dead) <= int(units) // 4
        assert 0 < float(found["policy_entropy"]) < math.log(7)


def test_loss_is_reported_with_the_best_constant_baseline(shard: Path) -> None:
    game = games.load("connect4_2p")
    window = Window.load(game, [shard], 0.3, torch.device("cpu"))
    found = training.validate(net.untrained(game, NetSpec(game.key, 4, 0), 1), window)
    # An untrained network predicts a uniform distribution.
    assert float(found["validation_policy_loss"]) == pytest.approx(math.log(7), abs=1e-3)
    assert float(found["validation_value_loss"]) == pytest.approx(math.log(2), abs=1e-3)
    assert float(found["constant_policy_loss"]) < math.log(7)
    assert float(found["constant_value_loss"]) == pytest.approx(math.log(2), abs=0.05)


def test_a_job_stopped_and_resumed_gives_the_very_model_of_an_unbroken_one(tmp_path: Path, shard: Path) -> None:
    words = [*SMALL, "--data", str(shard), "--steps", "40", "--seed", "3"]
    broken, unbroken = tmp_path / "broken", tmp_path / "unbroken"
    assert training.main([*words, "--job-dir", str(unbroken)], StopSignal()) == EXIT_OK
    assert training.main([*words, "--job-dir", str(broken)], StopAfter(17)) == EXIT_STOPPED
    assert not (broken / "result.json").exists()
    assert programs.progress(broken)[-1]["counts"]["steps"] == 17
    assert training.main([*words, "--job-dir", str(broken)], StopSignal()) == EXIT_OK
    assert programs.progress(broken)[0]["counts"]["steps"] == 17
    results = [programs.result(job_dir) for job_dir in (broken, unbroken)]
    for result in results:
        del result["metrics"][STEP_METRIC]  # The resumed job has taken fewer steps.
    assert results[0] == results[1]
    assert (broken / "out" / "model.pt").read_bytes() == (unbroken / "out" / "model.pt").read_bytes()


def test_a_checkpoint_of_other_arguments_is_not_continued(tmp_path: Path, shard: Path) -> None:
    words = [*SMALL, "--data", str(shard), "--steps", "20", "--job-dir", str(tmp_path)]
    assert training.main([*words, "--seed", "1"], StopAfter(5)) == EXIT_STOPPED
    assert training.main([*words, "--seed", "2"], StopSignal()) == EXIT_OK
    assert programs.progress(tmp_path)[0]["counts"]["steps"] == 0


def test_a_checkpoint_of_another_optimizer_is_not_continued(
    tmp_path: Path, shard: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    words = [*SMALL, "--data", str(shard), "--steps", "20", "--job-dir", str(tmp_path)]
    with monkeypatch.context() as earlier:
        earlier.setattr(training, "OPTIMIZER", "adamw")
        assert training.main(words, StopAfter(5)) == EXIT_STOPPED
    assert training.main(words, StopSignal()) == EXIT_OK
    assert programs.progress(tmp_path)[0]["counts"]["steps"] == 0


def test_sigterm_ends_in_a_checkpoint_and_the_next_attempt_goes_on_from_it(tmp_path: Path, shard: Path) -> None:
    words = [*SMALL, "--data", str(shard), "--steps", "100000"]
    process = programs.start(tmp_path, "training", *words)
    programs.wait_while_running(
        lambda: any(line["counts"]["steps"] >= 3 for line in programs.progress(tmp_path)), process
    )
    process.send_signal(signal.SIGTERM)
    assert programs.finish(process) == (143, "")
    reached = programs.progress(tmp_path)[-1]["counts"]["steps"]
    assert training.main([*words, "--job-dir", str(tmp_path)], StopAfter(2)) == EXIT_STOPPED
    again = programs.progress(tmp_path)
    assert again[0]["counts"]["steps"] == reached
    assert again[-1]["counts"]["steps"] == reached + 2


@pytest.mark.smoke
def test_training_continues_from_a_model_and_counts_all_its_steps(tmp_path: Path, shard: Path) -> None:
    listed = tmp_path / "list"
    listed.write_text(f"{shard}\n\n")
    words = [*SMALL, "--data-list", str(listed), "--epochs", "1"]
    assert training.main([*words, "--job-dir", str(tmp_path / "a")], StopSignal()) == EXIT_OK
    model = tmp_path / "a" / "out" / "model.pt"
    steps = programs.result(tmp_path / "a")["counts"]["steps"]
    words += ["--init", str(model), "--job-dir", str(tmp_path / "b")]
    assert training.main(words, StopSignal()) == EXIT_OK
    assert programs.result(tmp_path / "b")["outputs"][0]["counts"] == {"steps": 2 * steps}


def test_a_game_is_on_one_side_of_the_split_in_every_window() -> None:
    rows = positions(4000)
    held_back = validates(rows, 0.1)
    assert np.array_equal(held_back[0::2], held_back[1::2])
    assert 0.07 < held_back.mean() < 0.13
    half = np.arange(4000) % 4 < 2
    assert np.array_equal(validates(rows.take(half), 0.1), held_back[half])


def test_temperature_softens_training_and_validation_policies() -> None:
    rows = positions(200)
    rows.policy[:] = np.array([81, 16, 1, 0, 0, 0, 0]) / 98
    window = Window(games.load("connect4_2p"), rows, 0.5, torch.device("cpu"), temperature=4)
    for _, policy, _ in (window.training, window.validation):
        assert torch.allclose(policy, torch.tensor([3, 2, 1, 0, 0, 0, 0]) / 6, atol=1e-3)


def test_a_training_with_a_temperature_ends_with_a_less_decided_policy(tmp_path: Path, shard: Path) -> None:
    entropy = {}
    for temperature in ("1", "8"):
        words = [*SMALL, "--data", str(shard), "--steps", "60", "--learning-rate", "0.01"]
        words += ["--policy-temperature", temperature, "--job-dir", str(tmp_path / temperature)]
        assert training.main(words, StopSignal()) == EXIT_OK
        entropy[temperature] = float(programs.result(tmp_path / temperature)["metrics"]["policy_entropy"])
    assert entropy["8"] > entropy["1"] + 0.03


def test_validation_samples_few_positions_across_a_large_window() -> None:
    rows = positions(10 * JUDGED)
    rows.score[:, 0] = np.linspace(0, 1, len(rows))
    window = Window(games.load("connect4_2p"), rows, 0.5, torch.device("cpu"))
    place = window.validation[2][:, 0]
    assert JUDGED // 2 < len(place) <= JUDGED
    assert float(place.min()) < 0.01 < 0.99 < float(place.max())
    assert len(window) == np.count_nonzero(~validates(rows, 0.5))


def test_an_epoch_deals_every_position_once_and_mirrors_about_half() -> None:
    game = games.load("connect4_2p")
    rows = positions(600)
    # Add an asymmetric marker that reveals mirroring, and store a row identifier in the score.
    rows.observation[:] = 0
    rows.observation[:, 0, 0] = 2
    rows.policy[:] = np.eye(7, dtype=np.float16)[0]
    rows.target[:, 0] = np.arange(600)
    window = Window(game, rows, 0.0, torch.device("cpu"))
    dealt = [window.batch(5, step, 60) for step in range(window.steps_per_epoch(60))]
    names = torch.cat([score[:, 0] for _, _, score in dealt])
    assert sorted(names.tolist()) == list(range(600))
    observation = torch.cat([part for part, _, _ in dealt])
    policy = torch.cat([part for _, part, _ in dealt])
    mirrored = observation[:, 0, 6] == 2
    assert 240 < int(mirrored.sum()) < 360
    assert torch.equal(policy.argmax(1), torch.where(mirrored, 6, 0))
    assert (observation != 0).sum() == 600


def test_unusable_data_is_reported(tmp_path: Path, shard: Path) -> None:
    with pytest.raises(WorkloadError):
        Window(games.load("connect4_2p"), positions(0), 0.1, torch.device("cpu"))
    listed = tmp_path / "list"
    words = [*SMALL, "--data-list", str(listed), "--job-dir", str(tmp_path)]
    with pytest.raises(WorkloadError, match=str(listed)):
        training.main(words, StopSignal())
    listed.write_text(str(tmp_path / "gone.npz"))
    with pytest.raises(WorkloadError, match=r"gone\.npz"):
        training.main(words, StopSignal())
    words = [*SMALL, "--data", str(shard), "--steps", "20", "--learning-rate", "1", "--value-weight", "100"]
    assert training.main([*words, "--job-dir", str(tmp_path)], StopSignal()) == EXIT_OK


def test_weights_without_a_normalisation_are_trained_as_by_the_adamw_of_torch() -> None:
    generator = torch.Generator().manual_seed(2)
    start = torch.randn(5, 3, generator=generator)
    mine, theirs = start.clone().requires_grad_(), start.clone()
    ours = Optimizer([mine], [], weight_decay=0.1)
    # The functional form, because the class spends seconds on importing torch's compiler.
    state = [torch.zeros(5, 3)], [torch.zeros(5, 3)], [], [torch.tensor(0.0)]
    options = {"beta1": 0.9, "beta2": 0.999, "eps": 1e-8, "amsgrad": False, "maximize": False}
    for _ in range(20):
        gradient = torch.randn(5, 3, generator=generator)
        mine.grad = gradient.clone()
        ours.step(0.01, clip=1e9)
        adamw([theirs], [gradient], *state, lr=0.01, weight_decay=0.1, **options)
    assert torch.allclose(mine, theirs, atol=1e-6)


@pytest.mark.parametrize("shape", [(8, 4, 3, 3), (32, 32, 3, 3)])
def test_a_step_turns_a_kernel_equally_far_in_all_directions_and_keeps_its_length(shape: tuple[int, ...]) -> None:
    generator = torch.Generator().manual_seed(3)
    kernel = torch.randn(shape, generator=generator)
    # Gradients of one kind are a thousand times those of another.
    gradient = torch.randn(shape, generator=generator) * torch.logspace(-3, 0, shape[0])[:, None, None, None]
    moved = kernel.clone().requires_grad_()
    moved.grad = gradient.clone()
    Optimizer([moved], [moved], weight_decay=0.1).step(0.01, clip=1.0)
    moved = moved.detach()
    before, after = (torch.linalg.svdvals(matrix.flatten(1)) for matrix in (gradient, moved - kernel))
    assert before.max() > 100 * before.min()
    assert after.max() < 10 * after.min()
    assert float(moved.norm()) == pytest.approx(float(kernel.norm()), rel=1e-4)
    angle = torch.cosine_similarity(moved.flatten(), kernel.flatten(), 0).arccos()
    assert float(angle) == pytest.approx(0.1, rel=0.1)


def test_a_kernel_without_a_gradient_stays_as_it_is() -> None:
    kernel = torch.ones(4, 4, 3, 3, requires_grad=True)
    Optimizer([kernel], [kernel], weight_decay=0.1).step(0.01, clip=1.0)
    assert torch.allclose(kernel, torch.ones(4, 4, 3, 3))


@pytest.mark.parametrize(
    ("step", "lost_metric"),
    [
        ("executors.workloads.nn.quantization.quantize_graph", ""),
        ("executors.workloads.training.validate", "validation_policy_loss"),
        ("executors.workloads.training.condition", "policy_entropy"),
    ],
)
def test_a_failed_optional_step_does_not_cost_the_model(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], step: str, lost_metric: str
) -> None:
    def fail(*_: object) -> None:
        raise RuntimeError("a library has failed")

    words = ["--config", "ttt", "--openspiel", "tic_tac_toe", "--job-dir"]
    game, first_model = games.load("ttt", "tic_tac_toe"), tmp_path / "first.pt"
    net.save(first_model, net.untrained(game, NetSpec.of(game, 8, 1, architecture=2), 1), 0)
    assert selfplay.main([*words, str(tmp_path / "games"), "--games", "60"], StopSignal()) == EXIT_OK
    inputs = ["--data", str(tmp_path / "games/out/games-00000.npz"), "--init", str(first_model)]
    monkeypatch.setattr(step, fail)
    options = ["--steps", "5", "--validation-share", "0.3"]
    assert training.main([*words, str(tmp_path), *inputs, *options], StopSignal()) == EXIT_OK
    assert net.load(tmp_path / "out" / "model.pt", game)[1] == 5
    assert "a library has failed" in capsys.readouterr().err
    metrics = json.loads((tmp_path / "result.json").read_text())["metrics"]
    assert {"validation_policy_loss", "policy_entropy"} - metrics.keys() == {lost_metric} - {""}


@pytest.mark.parametrize(("threshold_s", "is_reported"), [(0, True), (math.inf, False)])
def test_the_time_of_the_steps_and_a_long_load_time_are_reported(
    tmp_path: Path, shard: Path, monkeypatch: pytest.MonkeyPatch, threshold_s: float, is_reported: bool
) -> None:
    monkeypatch.setattr(training, "MIN_REPORTED_LOAD_S", threshold_s)
    arguments = [*SMALL, "--data", str(shard), "--steps", "1", "--job-dir", str(tmp_path)]
    assert training.main(arguments, StopSignal()) == EXIT_OK
    metrics = programs.result(tmp_path)["metrics"]
    assert metrics.get(LOAD_METRIC, "").isdecimal() == is_reported
    assert metrics[STEP_METRIC].isdecimal()

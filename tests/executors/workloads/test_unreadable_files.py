"""Training omits a file that it cannot read, and names it."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.game_records.conversion import UNREADABLE_FILES_METRIC
from executors.workloads import training
from executors.workloads.contract import EXIT_OK, StopSignal, WorkloadError
from tests.executors.workloads import programs
from tests.support.game_records import write_random_games, zero_a_member

KEY = "connect4_2p"


def train(folder: Path, paths: list[Path], *options: str) -> dict[str, str]:
    words = ["--config", KEY, "--channels", "4", "--steps", "1", "--job-dir", str(folder), *options]
    assert training.main([*words, *(f"--data={path}" for path in paths)], StopSignal()) == EXIT_OK
    return programs.result(folder)["metrics"]


@pytest.mark.system
@pytest.mark.parametrize("damage", ["observation", "policy", "text", "other game"])
def test_training_gives_the_same_model_as_without_the_file(tmp_path: Path, damage: str) -> None:
    good_path = write_random_games(tmp_path / "good.npz", KEY, 4)
    bad_path = write_random_games(tmp_path / "bad.npz", "hex8_2p" if damage == "other game" else KEY, 4)
    if damage == "text":
        bad_path.write_text("(;GM[1])")
    elif damage != "other game":
        zero_a_member(bad_path, damage)
    assert UNREADABLE_FILES_METRIC not in train(tmp_path / "without", [good_path])
    assert train(tmp_path / "with", [good_path, bad_path])[UNREADABLE_FILES_METRIC] == "bad.npz"
    assert (tmp_path / "with/out/model.pt").read_bytes() == (tmp_path / "without/out/model.pt").read_bytes()


def test_a_missing_file_is_an_error_of_the_node_and_not_of_the_games(tmp_path: Path) -> None:
    with pytest.raises(WorkloadError):
        train(tmp_path, [write_random_games(tmp_path / "good.npz", KEY, 4), tmp_path / "missing.npz"])


def test_a_job_without_a_readable_file_returns_its_model_only_in_a_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, model_path = write_random_games(tmp_path / "games.npz", KEY, 4), tmp_path / "first/out/model.pt"
    train(tmp_path / "first", [path])
    zero_a_member(path, "observation")
    with pytest.raises(WorkloadError):
        train(tmp_path / "second", [path], f"--init={model_path}")
    (tmp_path / "spec.json").write_text("{}")
    monkeypatch.setenv("RINGRIFT_SPEC", str(tmp_path / "spec.json"))
    assert train(tmp_path / "second", [path], f"--init={model_path}") == {UNREADABLE_FILES_METRIC: "games.npz"}
    assert (tmp_path / "second/out/model.pt").read_bytes() == model_path.read_bytes()


def test_games_that_all_fall_into_the_validation_set_are_trained_on(tmp_path: Path) -> None:
    path = write_random_games(tmp_path / "games.npz", KEY, 1)
    assert int(train(tmp_path, [path], "--validation-share=0.9")["positions"]) > 0

"""Loading a training window: its content, its peak memory, and its limit in the job's reservation."""

from __future__ import annotations

import json
import re
import tracemalloc
from pathlib import Path

import numpy as np
import pytest
import torch
from torch.nn import functional

from executors.workloads import games, shards, training
from executors.workloads.contract import EXIT_OK, StopSignal, WorkloadError
from executors.workloads.games.base import AnyGame
from executors.workloads.nn import dataset
from executors.workloads.nn.dataset import Window, validates
from executors.workloads.nn.window_memory import GIB, PROCESS_BYTES, SHUFFLE_BYTES_PER_POSITION, Reservation
from executors.workloads.shards import OpenSpielPositions, Positions
from tests.executors.workloads import programs

pytestmark = pytest.mark.system

CPU = torch.device("cpu")


def write_shards(folder: Path, game: AnyGame, row_counts: list[int]) -> list[Path]:
    """Write random shards. The target of each row is its file's index, and sparse policies differ in width."""
    generator = np.random.default_rng(0)
    paths = []
    for index, rows in enumerate(row_counts):
        observation = game.observe(game.start(rows))
        observation[:] = generator.integers(0, 2, observation.shape)
        width = 3 + index % 3 if game.openspiel else game.actions
        columns = (
            observation,
            generator.random((rows, width)),
            generator.random((rows, game.players)),
            np.full((rows, game.players), index),
            np.arange(rows) // 3,
            np.arange(rows) % 3,
            np.full(rows, index),
        )
        actions = generator.integers(0, game.actions, (rows, width))
        positions = OpenSpielPositions(*columns, actions, actions) if game.openspiel else Positions(*columns)
        paths.append(folder / f"games-{index}.npz")
        shards.write(paths[-1], game.key, positions, game.openspiel)
    return paths


@pytest.fixture(params=["built-in", "openspiel"])
def game(request: pytest.FixtureRequest) -> AnyGame:
    if request.param == "built-in":
        return games.load("connect4_2p")
    pytest.importorskip("pyspiel")
    return games.load("noughts", "tic_tac_toe")


def count_window_bytes(window: Window) -> int:
    return (
        sum(tensor.nbytes for tensor in (*window.training, window.rows_to_last_turn))
        + len(window) * SHUFFLE_BYTES_PER_POSITION
    )


@pytest.mark.parametrize("temperature", [1, 2, 3])
def test_a_window_equals_the_joined_files_bit_for_bit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, game: AnyGame, temperature: int
) -> None:
    monkeypatch.setattr(dataset, "JUDGED", 20)
    paths = write_shards(tmp_path, game, [101, 0, 37, 1, 250])
    joined = Positions.join([shards.read_for(path, game) for path in paths])
    is_validation = validates(joined, 0.3)
    stride = -(-int(is_validation.sum()) // 20)
    trained, judged = joined.take(~is_validation), joined.take(np.flatnonzero(is_validation)[::stride])

    window = Window.load(game, paths, 0.3, CPU, temperature)

    for tensors, rows, score in ((window.training, trained, trained.target), (window.validation, judged, judged.score)):
        policy = functional.normalize(torch.from_numpy(rows.policy).float() ** (1 / temperature), p=1)
        expected = [rows.observation, policy.numpy(), score.astype(np.float32)]
        expected += [rows.choices] if isinstance(rows, OpenSpielPositions) else []
        assert [tensor[:].numpy().tobytes() for tensor in tensors] == [array.tobytes() for array in expected]


@pytest.mark.parametrize(
    ("plane", "is_packed"),
    [([0, 0.25, 0.25], True), ([-2, -2, -2], True), ([0, 1, 2], False), ([0, -1, -1], False), ([1, -0.0, 1], False)],
)
def test_observations_are_packed_only_if_no_value_changes(tmp_path: Path, plane: list[float], is_packed: bool) -> None:
    game = games.load("noughts", "tic_tac_toe")
    paths = write_shards(tmp_path, game, [30, 30])
    last_part = shards.read_for(paths[1], game)
    last_part.observation[-1, 0] = plane
    shards.write(paths[1], game.key, last_part, game.openspiel)
    expected = np.concatenate([shards.read_for(path, game).observation for path in paths])

    observations = Window.load(game, paths, 0, CPU).training[0]

    assert observations[:].numpy().tobytes() == expected.tobytes()
    assert (observations.nbytes < expected.nbytes) == is_packed


def test_loading_holds_one_copy_of_the_window(tmp_path: Path) -> None:
    game = games.load("hexagonal_2p")
    paths = write_shards(tmp_path, game, [500]) * 40
    tracemalloc.start()
    try:
        window = Window.load(game, paths, 0.01, CPU)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert 0.9 < peak_bytes / count_window_bytes(window) < 1.25


def test_the_newest_files_that_fit_are_kept(tmp_path: Path, game: AnyGame) -> None:
    paths = write_shards(tmp_path, game, [60, 60, 60, 60, 0])
    whole, newest = Window.load(game, paths, 0.2, CPU), Window.load(game, paths[2:], 0.2, CPU)

    def load_file_indexes(most_bytes: int) -> set[int]:
        return set(Window.load(game, paths, 0.2, CPU, 1, most_bytes).training[2][:, 0].tolist())

    assert Window.load(game, paths, 0.2, CPU, 1, count_window_bytes(whole)).omission is None
    assert load_file_indexes(count_window_bytes(whole) - 1) == {1, 2, 3}
    assert load_file_indexes(count_window_bytes(newest) - 1) == load_file_indexes(0) == {3}
    limited = Window.load(game, paths, 0.2, CPU, 1, count_window_bytes(newest))
    for kept, expected in zip(limited.training + limited.validation, newest.training + newest.validation, strict=True):
        assert torch.equal(kept[:], expected[:])
    assert limited.omission is not None
    assert (limited.omission.files, limited.omission.training_rows) == (2, len(whole) - len(newest))
    assert limited.omission.whole_window_bytes == count_window_bytes(whole)


@pytest.mark.parametrize("rows", [30, 90])
def test_a_file_that_changes_during_loading_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rows: int
) -> None:
    game = games.load("connect4_2p")
    measured, replacement = write_shards(tmp_path, game, [60, rows])
    replaced_positions = shards.read_for(replacement, game)
    monkeypatch.setattr(shards, "read_for", lambda *_: replaced_positions)
    with pytest.raises(WorkloadError):
        Window.load(game, [measured], 0, CPU)


@pytest.mark.parametrize("processes", [1, 2, 3])
def test_all_processes_together_fit_the_reservation(processes: int) -> None:
    window_bytes = Reservation(14 * GIB, processes).window_bytes
    assert processes * (window_bytes + PROCESS_BYTES) == pytest.approx(14 * GIB, abs=processes)


def test_too_many_processes_for_the_reservation_are_told_a_sufficient_one() -> None:
    [warning] = Reservation(14 * GIB, 8).list_warnings(None, 100)
    [suggested_bytes] = re.findall(r"\d{6,}", warning)
    assert Reservation(int(suggested_bytes), 8).list_warnings(None, 100) == []


def test_training_reports_an_omission_and_the_reservation_that_avoids_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    paths = write_shards(tmp_path, games.load("connect4_2p"), [100, 100, 100])
    monkeypatch.setenv("RINGRIFT_SPEC", str(tmp_path / "spec.json"))

    def train(ram_bytes: int) -> tuple[str, str | None]:
        (tmp_path / "spec.json").write_text(json.dumps({"ram_bytes": ram_bytes, "nproc": 1}))
        words = ["--config", "connect4_2p", "--channels", "4", "--steps", "1", "--validation-share", "0"]
        words += ["--job-dir", str(tmp_path), *(f"--data={path}" for path in paths)]
        assert training.main(words, StopSignal()) == EXIT_OK
        metrics = programs.result(tmp_path)["metrics"]
        return metrics["positions"], metrics.get("omitted_positions")

    assert train(50_000) == ("100", "200")
    [suggested_bytes] = re.findall(r"\d{6,}", capsys.readouterr().err)
    assert train(int(suggested_bytes)) == train(0) == ("300", None)
    assert not capsys.readouterr().err

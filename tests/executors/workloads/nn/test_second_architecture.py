"""Architecture 2: the final board as a target, the int8 graph, and the compatibility of model files."""

from __future__ import annotations

import argparse
from pathlib import Path

import numpy as np
import pytest
import torch

from executors.workloads import games, init, players, shards, training
from executors.workloads.contract import StopSignal, WorkloadError
from executors.workloads.nn import modelfile, net, quantization
from executors.workloads.nn.dataset import Window
from executors.workloads.nn.exported import Exported
from executors.workloads.nn.modelfile import NetSpec
from tests.executors.workloads.test_openspiel import load, random_games
from tests.support.training_operators import count_operators_per_step

pytestmark = pytest.mark.system

CPU = torch.device("cpu")
RULES = "go(board_size=4)"


def train_model(folder: Path, architecture: int, steps: int) -> Path:
    game = load(RULES)
    shards.write(folder / "games.npz", game.key, random_games(game, 40), game.openspiel)
    common = [f"--config={game.key}", f"--openspiel={RULES}", "--device=cpu"]
    sizes = ["--channels=8", "--blocks=2", f"--architecture={architecture}"]
    assert init.main([*common, *sizes, f"--job-dir={folder / 'init'}"], StopSignal()) == 0
    inputs = [f"--init={folder / 'init/out/model.pt'}", f"--data={folder / 'games.npz'}"]
    options = [f"--steps={steps}", "--batch-size=32", "--learning-rate=0.01", f"--job-dir={folder}"]
    assert training.main([*common, *inputs, *options], StopSignal()) == 0
    return folder / "out/model.pt"


@pytest.fixture(scope="module")
def model(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return train_model(tmp_path_factory.mktemp("second"), 2, 40)


@pytest.mark.parametrize("rules", [RULES, "dots_and_boxes"])
def test_each_position_is_paired_with_the_last_turn_of_its_player(rules: str) -> None:
    game = load(rules)
    rows = random_games(game, 5)
    rows.target[:, 0] = np.arange(len(rows))
    movers = rows.observation[:, -1, 0, 0]
    window = Window(game, rows, 0.3, CPU)
    observations, _, scores, _, last_turns = window.batch(0, 0, len(rows), with_last_turn=True)
    permutations = [np.arange(game.cells), *(symmetry.cells for symmetry in game.symmetries)]
    for observation, row, last_turn in zip(observations, scores[:, 0].int().tolist(), last_turns, strict=True):
        last_row = np.flatnonzero((rows.game == rows.game[row]) & (movers == movers[row]))[-1]
        stored = rows.observation[[row, last_row]].reshape(2, -1, game.cells)
        dealt = np.stack([observation, last_turn]).reshape(stored.shape)
        assert any(np.array_equal(stored[:, :, cells], dealt) for cells in permutations)


def test_training_learns_the_final_board(model: Path) -> None:
    game = load(RULES)
    batch = Window(game, random_games(game, 8), 0, CPU).batch(0, 0, 200, with_last_turn=True)
    before, after = (net.load(path, game)[0] for path in (model.parents[1] / "init/out/model.pt", model))
    with torch.no_grad():
        assert training.losses(after, *batch)[2] < 0.85 * training.losses(before, *batch)[2]


def test_a_cpu_plays_the_int8_graph_which_is_close_to_the_network(model: Path) -> None:
    game = load(RULES)
    observations = random_games(game, 4).observation
    stored = modelfile.read_for(model, game)
    with torch.no_grad():
        logits, log_scores = net.load(model, game)[0](torch.from_numpy(observations))
    exact_logits, exact_scores = Exported(game, stored.graph, 1)(observations)
    _, played_scores = players.network(model, game, argparse.Namespace(device="cpu", threads=1))(observations)
    assert np.allclose(exact_logits, logits, atol=1e-4)
    assert np.allclose(exact_scores, log_scores.exp(), atol=1e-4)
    assert 0 < np.abs(played_scores - exact_scores).mean() < 0.1 * exact_scores.std()


@pytest.mark.parametrize("limit", ["MAX_SCORE_ERROR", "MAX_POLICY_ERROR"])
def test_an_inaccurate_int8_graph_is_discarded(model: Path, monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    game = load(RULES)
    observations = random_games(game, 2).observation
    legal = np.ones((len(observations), game.actions), np.bool_)
    monkeypatch.setattr(quantization, limit, 1e-7)
    assert quantization.quantize_graph(game, modelfile.read_for(model, game).graph, observations, legal) == b""


def test_only_the_second_architecture_uses_the_new_format(model: Path, tmp_path: Path) -> None:
    first, second = (torch.load(path, weights_only=True) for path in (train_model(tmp_path, 1, 1), model))
    assert (first["format"], second["format"]) == (2, 3)
    assert set(first) == {"format", "spec", "steps", "weights", "graph"}
    assert set(first["spec"]) == {"config", "channels", "blocks", "openspiel"}


@pytest.mark.parametrize("architecture", [0, 3, "2"])
def test_an_unknown_architecture_is_refused(model: Path, tmp_path: Path, architecture: object) -> None:
    content = torch.load(model, weights_only=True)
    content["spec"]["architecture"] = architecture
    torch.save(content, tmp_path / "model.pt")
    with pytest.raises(WorkloadError):
        modelfile.read(tmp_path / "model.pt")


def test_a_built_in_game_has_no_second_architecture(tmp_path: Path) -> None:
    with pytest.raises(WorkloadError):
        init.main(["--config=connect4_2p", "--architecture=2", f"--job-dir={tmp_path}"], StopSignal())


@pytest.mark.parametrize(
    ("rules", "action", "cell"),
    [("hex(num_rows=3,num_cols=5)", 9, (1, 4)), ("dots_and_boxes(num_rows=1,num_cols=3)", 5, (1, 2))],
)
def test_the_convolutions_see_the_true_board(rules: str, action: int, cell: tuple[int, int]) -> None:
    game = load(rules)
    network = net.untrained(game, NetSpec.of(game, 2, 0, architecture=2), 0)
    seen: list[torch.Tensor] = []
    network.stem.register_forward_pre_hook(lambda _, inputs: seen.append(inputs[0]))
    start = game.start(1)
    for state in (start, game.step(start, np.array([action]))):
        network(torch.from_numpy(game.observe(state)))
    changed = (seen[0] != seen[1])[0, : game.tensor_planes * game.board.depth].any(0)
    assert changed.nonzero().tolist() == [list(cell)]


def test_the_optimizer_launches_no_more_operators_for_a_deeper_network() -> None:
    game = games.load("game", RULES)
    window = Window(game, random_games(game, 2), 0, CPU)
    shallow, deep = (count_operators_per_step(game, window, NetSpec.of(game, 2, n, architecture=2), 1) for n in (1, 3))
    assert shallow.optimizer == deep.optimizer
    assert shallow.total < deep.total

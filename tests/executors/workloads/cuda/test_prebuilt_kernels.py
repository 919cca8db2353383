"""The networks use only torch's prebuilt GPU kernels, so a GPU machine needs no compiler."""

from __future__ import annotations

from itertools import product
from pathlib import Path
from unittest import mock

import pytest
import torch
import torch.distributed as dist

from executors.workloads import distributed, games, selfplay, shards, training
from executors.workloads.contract import StopSignal
from executors.workloads.games.base import AnyGame
from executors.workloads.nn import net
from executors.workloads.nn.dataset import Window
from executors.workloads.nn.device_network import DeviceNetwork
from executors.workloads.nn.final_board import FinalBoardHead
from executors.workloads.nn.modelfile import LATEST_ARCHITECTURE, SCORE_HIDDEN, NetSpec

# The version decides, so that a later torch that moves its registry fails these tests instead of skipping them.
pytest.importorskip("torch", minversion="2.13")

from tests.support import kernel_overrides

CPU = torch.device("cpu")
GAMES = [
    ("connect4_2p", ""),
    ("hex8_3p", ""),
    ("square8_4p", ""),
    ("cell_actions", "tic_tac_toe"),
    ("cell_actions_and_pass", "go(board_size=3)"),
    ("column_actions", "connect_four(rows=4,columns=4)"),
    ("corrected_board", "dots_and_boxes"),
    ("one_row", "mnk(m=4,n=1,k=2)"),
    ("no_board", "nim"),
    ("dice", "pig(winscore=5)"),
    ("three_players", "quoridor(board_size=3,players=3)"),
    ("four_players", "quoridor(board_size=3,players=4)"),
]
#: Channels and blocks. Only every second block of an OpenSpiel network has the layer for the mean of the board.
SIZES = [(1, 0), (1, 2), (8, 2)]


def load_random_games(folder: Path, game: AnyGame) -> Window:
    arguments = [f"--config={game.key}", f"--openspiel={game.openspiel}", f"--job-dir={folder}"]
    selfplay.main([*arguments, "--games=8", "--opening-plies=0", "--device=cpu"], StopSignal())
    window = Window(game, shards.read_for(folder / "out/games-00000.npz", game), 0.4, CPU)
    assert len(window.validation[0]) > 0
    return window


def list_specs(game: AnyGame, channels: int, blocks: int) -> list[NetSpec]:
    if game.openspiel:
        architectures = range(1, LATEST_ARCHITECTURE + 1)
        return [NetSpec.of(game, channels, blocks, architecture=architecture) for architecture in architectures]
    features = ((False, False), (True, False), (True, True))
    return [NetSpec(game.key, channels, blocks, rows, lines) for rows, lines in features]


def create_trainer(game: AnyGame, window: Window, spec: NetSpec, batch_size: int) -> training.Trainer:
    network = net.untrained(game, spec, 0).train()
    # Dead units make the first step reinitialize them.
    for layer in (network.score_maps, network.score_hidden):
        layer.get_parameter("bias").data[0] = -1000
    options = training.parser().parse_args([f"--config={game.key}", f"--batch-size={batch_size}"])
    return training.Trainer(network, window, options, 1)


def find_overridden_calls(game: AnyGame, window: Window, spec: NetSpec, batch_size: int) -> set[object]:
    """Run a training step, the validation, the diagnostics, and inference in both half precisions."""
    trainer = create_trainer(game, window, spec, batch_size)
    with kernel_overrides.OverrideRecorder() as recorder:
        trainer.advance()
        training.validate(trainer.network, window)
        training.condition(trainer.network, window)
        for precision in (torch.bfloat16, torch.float16):
            DeviceNetwork(trainer.network, CPU, precision)(game.observe(game.start(1)))
    return set(recorder.matches)


def test_an_outer_product_is_found_in_the_backward_pass() -> None:
    outputs = torch.ones(4, 2, 3, requires_grad=True)
    with kernel_overrides.OverrideRecorder() as recorder:
        loss = (torch.ones(4, 1, 2) @ outputs).sum()
        assert not recorder.matches
        torch.autograd.grad(loss, outputs)
    assert recorder.matches == {("triton", "bmm", ((4, 2, 1), (4, 1, 3)))}


def test_an_outer_product_is_found_in_inference_mode() -> None:
    with kernel_overrides.OverrideRecorder() as recorder, torch.inference_mode():
        torch.matmul(torch.ones(4, 2, 1), torch.ones(4, 1, 3))
    assert recorder.matches == {("triton", "bmm", ((4, 2, 1), (4, 1, 3)))}


def test_the_overrides_of_other_compilers_are_found() -> None:
    row_indexes = torch.arange(4)[:, None].expand(4, 128)
    with kernel_overrides.OverrideRecorder() as recorder:
        torch.zeros(4, 128).scatter_add(0, row_indexes, torch.ones(4, 128))
    assert {match[:2] for match in recorder.matches} == {("cutedsl", "scatter_add")}


@pytest.mark.parametrize(("players", "batch_size", "planes"), list(product((1, 2, 3, 4), (1, 5), (1, 3))))
def test_the_final_board_head_needs_no_compiler(players: int, batch_size: int, planes: int) -> None:
    head = FinalBoardHead(4, planes, players)
    seats = torch.eye(players)[torch.arange(batch_size) % players]
    final_board = torch.ones(batch_size, planes, 3, 3)
    with kernel_overrides.OverrideRecorder() as recorder:
        cell_logits, scores = head(torch.rand(batch_size, 4, 3, 3), seats)
        loss = head.compute_loss(cell_logits, torch.rand(batch_size, SCORE_HIDDEN), seats, final_board)
        (loss + scores.sum()).backward()
    assert not recorder.matches


@pytest.mark.long("test-gpu")
@pytest.mark.parametrize(("config", "rules"), GAMES)
def test_no_network_needs_a_compiler(tmp_path: Path, config: str, rules: str) -> None:
    game = games.load(config, rules)
    window = load_random_games(tmp_path, game)
    # Batch normalization needs two values per channel.
    smallest_batch = 2 if config in ("no_board", "dice") else 1
    for (channels, blocks), batch_size in product(SIZES, (smallest_batch, 8)):
        for spec in list_specs(game, channels, blocks):
            assert not find_overridden_calls(game, window, spec, batch_size), (spec, batch_size)


@pytest.mark.long("test-gpu")
@pytest.mark.parametrize(("channels", "blocks"), [(96, 8), (144, 10)], ids=["default", "grown"])
def test_a_network_of_full_size_needs_no_compiler(tmp_path: Path, channels: int, blocks: int) -> None:
    game = games.load("game", "tic_tac_toe")
    spec = NetSpec.of(game, channels, blocks, architecture=LATEST_ARCHITECTURE)
    assert not find_overridden_calls(game, load_random_games(tmp_path, game), spec, 32)


@pytest.mark.long("test-gpu")
def test_a_step_on_several_gpus_needs_no_compiler(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dist, "get_world_size", lambda: 2)
    monkeypatch.setattr(dist, "get_rank", lambda: 0)
    monkeypatch.setattr(dist, "all_reduce", lambda _: None)
    game = games.load("game", "tic_tac_toe")
    spec = NetSpec.of(game, 8, 2, architecture=LATEST_ARCHITECTURE)
    trainer = create_trainer(game, load_random_games(tmp_path, game), spec, 2)
    trainer.group = mock.Mock(distributed.ProcessGroup)
    with kernel_overrides.OverrideRecorder() as recorder:
        trainer.advance()
    assert not recorder.matches

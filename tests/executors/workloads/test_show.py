"""Games of the built-in selfplay, position by position."""

from __future__ import annotations

from itertools import pairwise
from pathlib import Path

import numpy as np
import pytest

from executors.agent.interactive import show as shown_games
from executors.agent.interactive.show import GameDisplayError
from executors.workloads import games, recorder, selfplay, show
from executors.workloads.contract import StopSignal, WorkloadError


def played(folder: Path, key: str, engine: str, count: int = 3) -> Path:
    words = ["--config", key, "--engine", engine, "--games", str(count), "--simulations", "4", "--job-dir", str(folder)]
    assert selfplay.main(words, StopSignal()) == 0
    return folder / "out/games-00000.npz"


@pytest.mark.system
@pytest.mark.parametrize(
    ("key", "engine"), [("connect4_2p", "gumbel-mcts"), ("hex8_3p", "random"), ("square8_4p", "heuristic")]
)
def test_each_position_is_the_one_before_it_with_one_more_disc_where_the_move_went(
    tmp_path: Path, key: str, engine: str
) -> None:
    file = played(tmp_path, key, engine)
    players = int(key[-2])
    for number in (1, 2, 3):
        found = show.read(file, number)
        for before, after in pairwise(found):
            ((row, column),) = before.move
            expected = [list(line) for line in before.board]
            assert expected[row][column] == "."
            expected[row][column] = str(before.player)
            assert tuple(map("".join, expected)) == after.board
            assert after.player in (0, before.player % players + 1)
            assert sum(share for *_, share in before.policy) == pytest.approx(1, abs=0.1)
            assert before.value == () or sum(before.value) == pytest.approx(1, abs=0.03)
        discs = sum(cell.isdigit() for line in found[-1].board for cell in line)
        assert found[0].ply + len(found) - 1 == discs
        assert sum(found[-1].value) == pytest.approx(1, abs=0.03)
        assert any(position.value for position in found[:-1]) == (engine == "gumbel-mcts")


def test_a_game_ends_with_the_move_that_won_it(tmp_path: Path) -> None:
    file = played(tmp_path, "connect4_2p", "heuristic", 20)
    game = games.load("connect4_2p")
    for number in range(1, 21):
        *_, last, end = show.read(file, number)
        cells = [[0 if cell == "." else int(cell) for cell in line] for line in reversed(end.board)]
        lines = [
            [cells[r + dr * i][c + dc * i] for i in range(4)]
            for r in range(game.height)
            for c in range(game.width)
            for dr, dc in ((0, 1), (1, 0), (1, 1), (1, -1))
            if 0 <= r + 3 * dr < game.height and 0 <= c + 3 * dc < game.width
        ]
        winners = {line[0] for line in lines if line[0] and len({*line}) == 1}
        drew = len({*end.value}) == 1
        assert winners == (set() if drew else {last.player})
        assert {end.board[row][column] for row, column in end.highlight} == set(map(str, winners))
        assert drew or (len(end.highlight) >= 4 and last.move[0] in end.highlight)
        assert drew or end.value[last.player - 1] == 1


def test_search_values_are_recovered_from_the_training_targets() -> None:
    score = np.array([[1, 0], [0, 1], [0.5, 0.5]], np.float32)
    belief, ply = np.array([0.75, 0.5, np.nan]), np.array([0, 1, 0])
    found = recorder.beliefs(score, recorder.targets(score, belief, ply), ply)
    assert np.allclose(found, [[0.75, 0.25], [0.5, 0.5], [np.nan, np.nan]], equal_nan=True, atol=1e-5)


def test_missing_game_and_foreign_file_are_reported(tmp_path: Path) -> None:
    file = played(tmp_path, "connect4_2p", "random")
    with pytest.raises(WorkloadError, match=r"\b4\b"):
        show.read(file, 4)
    foreign = tmp_path / "games.bin"
    foreign.write_bytes(bytes(range(256)))
    with pytest.raises(GameDisplayError, match=r"\[show\]"):
        shown_games.run_game_display_program(tmp_path / "place", shown_games.BUILT_IN, foreign, "connect4_2p", 1)
    assert (
        len(shown_games.run_game_display_program(tmp_path / "place", shown_games.BUILT_IN, file, "connect4_2p", 3)) > 4
    )
    assert not (tmp_path / "place").exists()

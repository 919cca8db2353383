"""GNU Go and python-chess read the exported games, and their own files are imported. Run `make test-engines`."""

from __future__ import annotations

import io
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from executors.workloads import shards
from tests.support.game_records import export_shards, import_content, load_game, write_random_games
from tests.support.gtp_client import GNU_GO, GtpClient

pytestmark = pytest.mark.long("test-engines")
GO = "go(board_size=7)"


def replay_games(path: Path, rules: str) -> list:
    """Return OpenSpiel's final position of each game in a shard."""
    game = load_game(rules)
    rows = shards.read_for(path, game)
    positions = []
    for number in np.unique(rows.game):
        moves, position = rows.moves[rows.game == number], game.start(1).states[0]
        for action in moves[moves != shards.NO_ACTION]:
            position.apply_action(int(action))
        positions.append(position)
    return positions


def test_gnu_go_loads_the_final_position_of_each_game(tmp_path: Path) -> None:
    shard_path = write_random_games(tmp_path / "played.npz", GO, 20, opening_plies=4)
    text = export_shards(tmp_path, GO, [shard_path], ".sgf", "mine g3")
    games = [f"(;{game}" for game in text.split("(;")[1:]]
    positions = replay_games(shard_path, GO)
    with GtpClient([GNU_GO, "--mode=gtp"]) as gnu_go:
        # Of a collection, GNU Go loads the first game.
        for content, position in [(text, positions[0]), *zip(games, positions, strict=True)]:
            (tmp_path / "game.sgf").write_text(content)
            gnu_go.send(f"loadsgf {tmp_path / 'game.sgf'}")
            for color, plane in zip("bw", np.reshape(position.observation_tensor(0), (-1, 49)), strict=False):
                stones = {position.action_to_string(0, int(cell)).split()[1] for cell in np.flatnonzero(plane)}
                assert set(gnu_go.send(f"list_stones {color}").lower().split()) == stones
            assert float(gnu_go.send("get_komi")) == 7.5


def test_python_chess_reaches_the_same_positions_and_its_files_import_as_the_same_games(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    subprocess.run(
        [sys.executable, "-m", "pip", "install", "--quiet", "--target", tmp_path / "lib", "chess"], check=True
    )
    monkeypatch.syspath_prepend(tmp_path / "lib")
    import chess.pgn

    shard_path = write_random_games(tmp_path / "played.npz", "chess", 20, opening_plies=4)
    stream = io.StringIO(export_shards(tmp_path, "chess", [shard_path], ".pgn", "mine g3"))
    games, positions = list(iter(lambda: chess.pgn.read_game(stream), None)), replay_games(shard_path, "chess")
    for game, position in zip(games, positions, strict=True):
        assert (game.errors, game.headers["White"]) == ([], "mine g3")
        assert game.end().board().board_fen() == str(position).split()[0]
        assert game.headers["Result"] == {1: "1-0", 0: "1/2-1/2", -1: "0-1"}[position.returns()[1]]
    uci_lines = [" ".join([*map(str, game.mainline_moves()), game.headers["Result"]]) for game in games]
    for content in ("\n\n".join(map(str, games)), "\n".join(uci_lines)):
        stored_paths = import_content(tmp_path, "chess", content).shard_paths
        stored_games = [position.history() for path in stored_paths for position in replay_games(path, "chess")]
        assert stored_games == [position.history() for position in positions]

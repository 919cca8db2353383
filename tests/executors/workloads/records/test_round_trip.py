"""An export imports again as the same games, and imported positions are those that self-play would record."""

from __future__ import annotations

import random
import re
from pathlib import Path

import numpy as np
import pytest

from executors.workloads import shards, show
from executors.workloads._records import importing
from executors.workloads._records.record import Reason
from executors.workloads.contract import WorkloadError
from tests.support.game_records import damage_text, export_shards, import_content, load_game, write_random_games

GO = "go(board_size=4,komi=0.5)"
PIG = "pig(winscore=10,players=3)"
CASES = [
    *((rules, ".sgf") for rules in (GO, "hex(board_size=3,swap=true)", "hex(num_cols=5,num_rows=3)")),
    *((rules, ".pgn") for rules in ("othello", "chess")),
    *((rules, ".txt") for rules in (GO, "othello", "chess", "connect_four", "tic_tac_toe", "checkers", "mancala")),
    *((rules, ".txt") for rules in ("amazons(board_size=6)", "quoridor(board_size=3,players=3)", "dots_and_boxes")),
    *((rules, ".txt") for rules in ("backgammon", "einstein_wurfelt_nicht", "maedn", "yacht", "banqi", PIG)),
    *((key, ".txt") for key in ("connect4_2p", "hex8_3p", "square19_2p")),
]


@pytest.mark.system
@pytest.mark.parametrize(("rules", "suffix"), CASES)
def test_an_export_imports_as_the_positions_that_were_played(tmp_path: Path, rules: str, suffix: str) -> None:
    played_path = write_random_games(
        tmp_path / "played.npz", rules, 2 if rules in ("chess", "yacht", "banqi", "maedn") else 4
    )
    imported = import_content(tmp_path, rules, export_shards(tmp_path, rules, [played_path], suffix, "mine g3"))
    assert not imported.report.left_out
    played, stored = (shards.read_for(path, load_game(rules)) for path in (played_path, *imported.shard_paths))
    for column in (
        "observation",
        "score",
        "game",
        "ply",
        *(("choices", "moves") if load_game(rules).openspiel else ()),
    ):
        assert np.array_equal(getattr(stored, column), getattr(played, column)), column
    assert np.array_equal(stored.target, stored.score)
    is_move = played.policy.any(1)  # A chance event has no policy.
    assert np.array_equal(stored.policy.max(1), is_move)
    assert np.array_equal(stored.policy.sum(1), is_move)
    with np.load(played_path) as played_arrays, np.load(imported.shard_paths[0]) as stored_arrays:
        assert stored_arrays["format"] == played_arrays["format"]


@pytest.mark.system
def test_a_game_with_chance_and_a_random_opening_keeps_its_history(tmp_path: Path) -> None:
    rules = "einstein_wurfelt_nicht"
    played_path = write_random_games(tmp_path / "played.npz", rules, 5, opening_plies=6)
    text = export_shards(tmp_path, rules, [played_path], ".txt")
    imported = import_content(tmp_path, rules, text)
    assert imported.lines == text.splitlines()
    played, stored = (shards.read_for(path, load_game(rules)).moves for path in (played_path, *imported.shard_paths))
    assert np.array_equal(stored[stored != shards.NO_ACTION], played[played != shards.NO_ACTION])


@pytest.mark.parametrize(
    ("line", "exported"),
    [
        ("roll Roll_6 roll roll_4 stop", "roll Roll_6#5 roll Roll_4#3 stop 1-0-0"),
        ("stop roll Roll_1#0 0-0-1", "stop roll Roll_1#0 0-0-1"),
        ("stop roll 0-1-0", "stop roll 0-1-0"),
    ],
)
def test_a_written_game_with_dice_keeps_its_outcomes_and_its_result(tmp_path: Path, line: str, exported: str) -> None:
    assert import_content(tmp_path, PIG, line).lines == [exported]


@pytest.mark.parametrize("outcome", ["Roll_7#6", "Roll_6#2", "stop", f"Roll_1#{'9' * 30}"])
def test_a_game_with_a_wrong_outcome_is_skipped(tmp_path: Path, outcome: str) -> None:
    assert import_content(tmp_path, PIG, f"roll {outcome} 1-0-0").report.left_out == {Reason.ILLEGAL_MOVE: 1}


def test_a_game_with_only_chance_events_is_skipped(tmp_path: Path) -> None:
    assert import_content(tmp_path, "yacht", "Roll:_1,1,1,1,1#0 1-0").report.left_out == {Reason.NO_MOVES: 1}


@pytest.mark.system
@pytest.mark.parametrize("rules", ["othello", "connect4_2p", "hex8_3p"])
def test_a_game_with_a_random_opening_keeps_its_final_position(tmp_path: Path, rules: str) -> None:
    played_path = write_random_games(tmp_path / "played.npz", rules, 5, opening_plies=12)
    (stored_path,) = import_content(tmp_path, rules, export_shards(tmp_path, rules, [played_path], ".txt")).shard_paths
    for number in range(1, 6):
        assert show.read(stored_path, number)[-1] == show.read(played_path, number)[-1]


@pytest.mark.system
@pytest.mark.parametrize(("rules", "suffix"), [(GO, ".sgf"), ("chess", ".pgn"), ("othello", ".txt")])
def test_an_export_names_the_model_that_played(tmp_path: Path, rules: str, suffix: str) -> None:
    played_path = write_random_games(tmp_path / "played.npz", rules, 1)
    assert "mine g3" in export_shards(tmp_path, rules, [played_path], suffix, "mine g3")


@pytest.mark.parametrize(("rules", "suffix"), [("othello", ".sgf"), (GO, ".pgn"), ("go(handicap=2)", ".sgf")])
def test_a_format_that_cannot_hold_the_game_is_refused(tmp_path: Path, rules: str, suffix: str) -> None:
    with pytest.raises(WorkloadError):
        export_shards(tmp_path, rules, [], suffix)


def test_only_a_go_game_of_self_play_is_exported_with_a_margin(tmp_path: Path) -> None:
    played_text = export_shards(tmp_path, GO, [write_random_games(tmp_path / "played.npz", GO, 4)], ".sgf")
    results = re.findall(r"RE\[([BW]\+)([0-9.]*)\]", played_text)
    assert len(results) == 4
    assert any(margin for _, margin in results)
    imported_text = export_shards(tmp_path, GO, import_content(tmp_path, GO, played_text).shard_paths, ".sgf")
    assert re.findall(r"RE\[(.*?)\]", imported_text) == [winner for winner, _ in results]


def test_the_result_of_a_resignation_is_shown(tmp_path: Path) -> None:
    (path,) = import_content(tmp_path, "chess", "e4 e5 Nf3 1-0").shard_paths
    assert show.read(path, 1)[-1].value == (0, 1)  # OpenSpiel's first player is Black.


def test_games_are_divided_among_shards_of_a_bounded_size(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    text = export_shards(tmp_path, "othello", [write_random_games(tmp_path / "played.npz", "othello", 5)], ".txt")
    monkeypatch.setattr(importing, "SHARD_BYTES", 100_000)
    imported = import_content(tmp_path, "othello", text + text)
    assert (len(imported.shard_paths), imported.lines) == (3, text.splitlines())
    assert imported.report.left_out == {Reason.DUPLICATE: 5}


@pytest.mark.system
@pytest.mark.parametrize(("rules", "suffix"), [(GO, ".sgf"), ("othello", ".pgn"), ("othello", ".txt")])
def test_damage_to_one_game_never_raises_an_error_or_costs_a_distant_game(
    tmp_path: Path, rules: str, suffix: str
) -> None:
    text = export_shards(tmp_path, rules, [write_random_games(tmp_path / "played.npz", rules, 4)], suffix)
    intact_lines = import_content(tmp_path, rules, text).lines
    generator, third = random.Random(0), len(text) // 3
    for _ in range(15):
        imported = import_content(tmp_path, rules, damage_text(text[:third], generator) + text[third:], f"g{suffix}")
        assert imported.lines[-1] == intact_lines[-1]

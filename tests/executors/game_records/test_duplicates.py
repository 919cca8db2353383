"""Detection of duplicate games that differ only in their IDs and timestamps."""

from __future__ import annotations

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from executors.game_records.duplicates import MOVES, describe_duplicate_games_error, hash_games_in_file
from executors.results.collect import collect_result
from executors.results.result_format import NoUsableResult, decode_result
from statemachine.settings.templates import OutputRule, Template
from tests.support.state_machine import CONFIG, add_claimable_work, claim_work, complete_job, given

RULE = OutputRule("*.jsonl", "games", "lines", "games", distinct="moves")


def lines(path: Path, *games: int, day: int = 1) -> None:
    rows = ({"id": n, "moves": [{"to": game, "timestamp": day, "moveId": n}]} for n, game in enumerate(games))
    path.write_text("".join(f"{json.dumps(row)}\n" for row in rows))


def test_equal_moves_are_equal_games_whatever_their_ids_and_times(tmp_path: Path) -> None:
    lines(tmp_path / "a", 1, 2)
    lines(tmp_path / "b", 1, 3, day=2)
    ours, theirs = (list(hash_games_in_file(tmp_path / name, "moves")) for name in "ab")
    assert (ours[0] == theirs[0], ours[1] == theirs[1]) == (True, False)


def test_the_moves_of_a_database_are_rows_of_their_game(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "g.db")) as database, database:
        database.execute("CREATE TABLE moves (game, move)")
        for game, move in (("x", '{"to": 1}'), ("y", '{"to": 1}'), ("x", "b2"), ("y", "b2"), ("z", None)):
            database.execute("INSERT INTO moves VALUES (?, ?)", (game, move))
    x, y, z = hash_games_in_file(tmp_path / "g.db", "moves:game:move")
    assert x == y != z


def test_copies_in_the_files_of_a_job_count_once(tmp_path: Path) -> None:
    (tmp_path / "out").mkdir()
    lines(tmp_path / "out/a.jsonl", 1, 2, 2)
    lines(tmp_path / "out/b.jsonl", 2, 3)
    raw = collect_result(tmp_path, Template(argv=("p",), outputs=(RULE,)), bytes)
    result = decode_result(raw)
    assert result.counts == {"games": 3}
    assert MOVES in result.metrics
    wrong = Template(argv=("p",), outputs=(replace(RULE, distinct="turns"),))
    with pytest.raises(NoUsableResult, match="turns"):
        collect_result(tmp_path, wrong, bytes)


def test_item_with_duplicate_games_names_the_settings_without_effect() -> None:
    cluster = given(
        add_claimable_work("s1", params={"seed": "1", "engine": "x"}),
        claim_work("c"),
        complete_job("s1", metrics={MOVES: "f"}),
    )
    cluster.apply_steps(
        add_claimable_work("s2", params={"seed": "2", "engine": "x"}), add_claimable_work("s3", config="hex8_3p")
    )
    second, other = cluster.state.work["s2"], cluster.state.work["s3"]
    explanation = describe_duplicate_games_error(cluster.state, second, "f")
    assert [name for name in ("s1", "seed", "engine") if name in explanation] == ["s1", "seed"]
    assert describe_duplicate_games_error(cluster.state, second, "e") == ""
    assert describe_duplicate_games_error(cluster.state, other, "f") == ""
    assert cluster.state.work["s1"].spec.config == CONFIG

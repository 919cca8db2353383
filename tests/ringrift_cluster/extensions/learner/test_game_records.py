"""`games add` and `games get` for configs of the built-in learner, against an in-process server."""

from __future__ import annotations

import json
import os
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from executors.game_rules.trial_reports import TrialReport
from executors.workloads import shards
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_REFUSED, EXIT_USAGE
from ringrift_cluster.client import Client
from ringrift_cluster.extensions.learner import game_trials, import_games, record_converter
from ringrift_cluster.operations.artifacts import removals
from statemachine.schema.artifacts import Artifact
from tests.ringrift_cluster.extensions.learner.test_game_module import Cluster
from tests.ringrift_cluster.extensions.learner.test_game_module import cluster as cluster
from tests.support.game_records import load_game, write_random_games, zero_a_member
from tests.support.python_games import EXAMPLE

pytestmark = pytest.mark.system

GO = "go(board_size=5)"


def format_game(point: str, komi: float = 7.5) -> str:
    return f"(;SZ[5]KM[{komi}]RE[B+R];B[{point}])\n"


def create_go_config(cluster: Cluster, name: str = "game") -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(game_trials, "read_openspiel_board", lambda rules: TrialReport())  # It starts a process.
        cluster.run("configs", "create", name, "--openspiel", GO)


def list_game_files(cluster: Cluster) -> list[Artifact]:
    return [file for file in cluster.voter.machine.state.artifacts.values() if file.kind == "games"]


def test_a_directory_is_imported_once_exported_and_removed_by_its_name(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_go_config(cluster)
    folder = tmp_path / "club"
    files = {"a.sgf": format_game("aa") + format_game("bb", 0), "2020/b.SGF": format_game("cc"), "empty.sgf": ""}
    for name, text in (files | {"README.md": "x", ".git/c.sgf": format_game("dd")}).items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    (result,) = cluster.run("games", "add", "game", folder)["files"]
    assert (result["games"], list(result["left_out"].values())) == (2, [1, 1, 1])
    assert [Path(example.split(",")[0].split(":")[0]).name for example in result["examples"].values()] == [
        "a.sgf",
        "empty.sgf",
        "README.md",
    ]
    (folder / "a.sgf").write_text(format_game("ee") + files["a.sgf"])
    summary = cluster.run("games", "add", "game", folder)
    assert (summary["games"], cluster.voter.machine.state.totals["game"].games) == (1, 3)
    assert all(file.awaits_training for file in list_game_files(cluster))

    assert cluster.run("games", "get", "game", "--out", tmp_path / "all.sgf")["games"] == 3
    cluster.run("games", "get", "game", "--out", tmp_path / "newest.txt", "--newest", 1)
    assert (tmp_path / "newest.txt").read_text() == "E1 1-0\n"
    cluster.run("games", "get", "game", "--out", tmp_path / "all.pgn", code=EXIT_USAGE)
    assert not list(tmp_path.glob("all.pgn*"))
    cluster.run("games", "add", "game", tmp_path / "all.sgf", code=EXIT_REFUSED)
    monkeypatch.setattr(removals, "MAX_REMOVED_FILES", 1)
    assert len(cluster.run("games", "remove", "game", summary["stored_as"])["result"]["removed"]) == 2
    assert (list_game_files(cluster), cluster.voter.machine.state.totals["game"].games) == ([], 0)


def test_linked_directories_are_read_once_and_pipes_are_refused_unread(cluster: Cluster, tmp_path: Path) -> None:
    create_go_config(cluster)
    for name, point in {"club/a.sgf": "aa", "archive/b.sgf": "bb", "other/c.sgf": "cc", "opened": "dd"}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(format_game(point))
    links = {"club/old": "archive", "club/again": "archive", "archive/back": "club", "club/up": ""}
    for name, target in links.items():
        (tmp_path / name).symlink_to(tmp_path / target)
    os.mkfifo(tmp_path / "club/queue.sgf")
    read_end, write_end = os.pipe()
    with os.fdopen(read_end), os.fdopen(write_end, "w"), (tmp_path / "opened").open() as opened:
        paths = (f"/dev/fd/{read_end}", tmp_path / "club", f"/dev/fd/{opened.fileno()}")
        pipe, club, descriptor = cluster.run("games", "add", "game", *paths)["files"]
    assert (pipe["games"], club["games"], descriptor["games"]) == (0, 2, 1)
    assert "pipe" in pipe["reason"]
    assert club["left_out"] == {"unreadable files": 1, import_games._OTHER_DIRECTORIES: 1}
    assert Path(club["examples"][import_games._OTHER_DIRECTORIES]).name == "up"


def test_an_interrupted_import_is_completed_by_repeating_it(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_go_config(cluster)
    (tmp_path / "club.sgf").write_text(format_game("aa") + format_game("bb"))
    add_games = Client.add_games

    def store_and_interrupt(*arguments: Any, **options: Any) -> None:
        add_games(*arguments, **options)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(Client, "add_games", store_and_interrupt)
        cluster.run("games", "add", "game", tmp_path / "club.sgf", code=130)
    (tmp_path / "first.sgf").write_text(format_game("cc"))
    assert cluster.run("games", "add", "game", tmp_path / "first.sgf", tmp_path / "club.sgf")["games"] == 1
    assert cluster.voter.machine.state.totals["game"].games == 3


def test_nothing_is_stored_that_the_trainer_could_not_read(cluster: Cluster, tmp_path: Path) -> None:
    create_go_config(cluster)
    good, damaged, misshapen = (write_random_games(tmp_path / f"{name}.npz", GO, 2) for name in "abc")
    zero_a_member(damaged, "observation")
    positions = shards.read_for(good, load_game(GO))
    shards.write(misshapen, "game", replace(positions, score=positions.score[:, :1]), load_game(GO).openspiel)
    other_rules = write_random_games(tmp_path / "d.npz", "othello", 1)
    (tmp_path / "e.jsonl").write_text('{"moves": [1]}\n')
    (tmp_path / "f.sgf").write_text(format_game("aa"))
    cluster.run("games", "add", "game", tmp_path / "f.sgf", "--games", 1, code=EXIT_USAGE)
    bad_paths = (damaged, misshapen, other_rules, tmp_path / "e.jsonl", tmp_path / "missing.sgf")
    results = cluster.run("games", "add", "game", good, *bad_paths)["files"]
    assert {Path(result["file"]) for result in results if result["reason"]} == set(bad_paths)
    assert [file.name for file in list_game_files(cluster)] == ["a.npz"]


def test_an_export_without_an_unreadable_file_is_incomplete(cluster: Cluster, tmp_path: Path) -> None:
    create_go_config(cluster)
    good, damaged = (write_random_games(tmp_path / f"{count}.npz", GO, count) for count in (2, 3))
    zero_a_member(damaged, "observation")
    with Client(cluster.url, token="admin") as client:
        client.add_games(good, "game", 2)
        client.add_games(damaged, "game", 3)
    output = cluster.run("games", "get", "game", "--out", tmp_path / "all.txt", code=EXIT_NOT_FOUND)
    result = json.loads(next(line for line in output.splitlines() if line.startswith("{")))
    assert (result["games"], result["total_games"], result["missing"]) == (2, 5, ["3.npz"])
    assert len((tmp_path / "all.txt").read_text().splitlines()) == 2
    (tmp_path / "all.txt").write_text("a complete export")
    cluster.run("games", "get", "game", "--out", tmp_path / "all.txt", code=EXIT_NOT_FOUND)
    assert (tmp_path / "all.txt").read_text() == "a complete export"


def test_without_the_libraries_only_intact_shards_are_added(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_go_config(cluster)
    monkeypatch.setattr(record_converter, "find_spec", lambda name: None)
    good, damaged = (write_random_games(tmp_path / f"{count}.npz", GO, count) for count in (2, 3))
    zero_a_member(damaged, "observation")
    assert cluster.run("games", "add", "game", good, damaged)["games"] == 2
    (tmp_path / "f.sgf").write_text(format_game("aa"))
    assert "extra openspiel" in cluster.run("games", "add", "game", tmp_path / "f.sgf", code=EXIT_USAGE)


def test_a_copy_of_a_config_with_a_users_game_reads_lines_of_moves(cluster: Cluster, tmp_path: Path) -> None:
    cluster.create("dom", EXAMPLE)
    cluster.run("configs", "copy", "dom", "copy")
    (tmp_path / "mine.txt").write_text("A1 b1 1-0\n")
    assert cluster.run("games", "add", "copy", tmp_path / "mine.txt")["games"] == 1
    cluster.run("games", "get", "copy", "--out", tmp_path / "out.txt")
    assert (tmp_path / "out.txt").read_text() == "a1 b1 1-0\n"

"""The example project for UCI engines, with Debian's Stockfish and a faulty engine. Run `make test-uci`."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from tests.ringrift_cluster.projects.test_checkout_files import git
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-uci")]

EXAMPLE = Path(__file__).parents[2] / "examples" / "uci"
STOCKFISH = Path("/usr/games/stockfish")
#: Stockfish with a skill level that is fixed at build time.
WRAPPER = f'#!/bin/bash\nexec {STOCKFISH} < <(echo "setoption name Skill Level value LEVEL"; cat)\n'
FAULTY_ENGINE = """#!/bin/sh
while read -r command rest; do
    case $command in
        uci) echo uciok ;;
        isready) echo readyok ;;
        go) FAULT ;;
    esac
done
"""


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An interpreter with the example's requirements, which the project itself must not have."""
    assert STOCKFISH.exists(), "install Stockfish with `apt-get install stockfish`"
    environment = tmp_path_factory.mktemp("venv")
    subprocess.run([sys.executable, "-m", "venv", environment], check=True)
    subprocess.run([environment / "bin/pip", "install", "-q", "-r", EXAMPLE / "requirements.txt"], check=True)
    return environment / "bin/python"


def referee(python: Path, place: Path, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    defaults = ("--engine", STOCKFISH, "--book", EXAMPLE / "book.epd", "--tc", "nodes=100", "--pgn", place / "g.pgn")
    command = [python, "-B", EXAMPLE / "referee.py", *defaults, *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def tags(pgn: Path, name: str) -> list[str]:
    return re.findall(rf'^\[{name} "(.*)"\]$', pgn.read_text(), re.MULTILINE)


@pytest.mark.parametrize(
    ("fault", "counts"),
    [
        ("exit 1", "crashes 2/0 time losses 0/0"),
        ("echo bestmove a1a1", "crashes 2/0 time losses 0/0"),
        ("echo bestmove e1e8", "crashes 2/0 time losses 0/0"),
        ("echo bestmove 0000", "crashes 2/0 time losses 0/0"),
        (":", "crashes 0/0 time losses 2/0"),
    ],
)
def test_a_fault_loses_the_game_and_is_counted(python: Path, tmp_path: Path, fault: str, counts: str) -> None:
    for side in "ab":
        (tmp_path / side).mkdir()
    (tmp_path / "a/engine").write_text(FAULTY_ENGINE.replace("FAULT", fault))
    (tmp_path / "a/engine").chmod(0o755)
    (tmp_path / "b/engine").symlink_to(STOCKFISH)
    players = ("--engine", "engine", "--tree-a", tmp_path / "a", "--tree-b", tmp_path / "b")
    clock = ("--options-a", json.dumps({"tc": "1+0.01" if fault == ":" else "60+0.01"}), "--speed", "2")
    result = referee(python, tmp_path, *players, *clock)
    assert result.stdout == f"games 2 wins 0 draws 0 losses 2 pairs [1, 0, 0, 0, 0] {counts}\n", result.stderr
    assert tags(tmp_path / "g.pgn", "WhiteLimit") == ["0.500+0.005" if fault == ":" else "30.000+0.005", "nodes=100"]


@pytest.mark.parametrize(
    "options", [{"Hsh": "1"}, {"Hash": "x"}, {"Skill Level": "99"}, {"Use NNUE": "0"}, {"tc": "a"}]
)
def test_an_invalid_option_is_blamed_on_its_player(python: Path, tmp_path: Path, options: dict[str, str]) -> None:
    result = referee(python, tmp_path, "--options-b", json.dumps(options))
    assert (result.returncode, result.stdout) == (1, "")
    assert result.stderr.splitlines()[-1].startswith("player b cannot play: ")


def test_games_are_adjudicated_and_the_book_wraps_around(python: Path, tmp_path: Path) -> None:
    book = tmp_path / "book.epd"
    won, lost = "4k3/pppp4/8/8/8/8/PPPPQ3/RR2K3 b - -", "rr2k3/ppppq3/8/8/8/8/PPPP4/4K3 w - -"
    book.write_text(f'{won} id "won";\r\n\r\n# comment\r\n{lost} 0 1\r\n', encoding="utf-16")
    referee(python, tmp_path, "--book", book, "--first-opening", "3", "--pairs", "2", "--resign-moves", "2")
    book = tmp_path / "book.pgn"
    book.write_text("1. d4 d5 *\n\n1. e4 e5 *\n")
    draw_rule = ("--draw-moves", "1", "--draw-after", "3", "--draw-score", "500")
    referee(python, tmp_path, "--book", book, "--first-opening", "1", *draw_rule)
    assert tags(tmp_path / "g.pgn", "Result") == ["0-1", "0-1", "1-0", "1-0", "1/2-1/2", "1/2-1/2"]
    assert tags(tmp_path / "g.pgn", "Termination") == ["adjudication"] * 6
    assert (tmp_path / "g.pgn").read_text().count("1. e4 e5 2.") == 2


def test_one_command_tests_a_patch_on_a_real_node(tmp_path: Path) -> None:
    cluster, project = TestCluster(tmp_path / "cluster", voters=1), tmp_path / "engine"
    shutil.copytree(EXAMPLE, project)
    manifest = (project / "ringrift.toml").read_text()
    changes = {str(STOCKFISH): "engine", '"10+0.1"': '"nodes=300"', '.txt",': '.txt", "install engine.sh engine",'}
    for old, new in {**changes, "groups_per_job = 8": "groups_per_job = 3"}.items():
        manifest = manifest.replace(old, new)
    (project / "ringrift.toml").write_text(manifest)
    git(project, "init", "-q")
    for branch, level in (("base", "0"), ("patch", "20")):
        git(project, "checkout", "-qb", branch)
        (project / "engine.sh").write_text(WRAPPER.replace("LEVEL", level))
        git(project, "add", "engine.sh")  # The files of the example stay untracked.
        git(project, "commit", "-qm", branch)

    def abtest(*words: str) -> None:
        command = [sys.executable, "-m", "ringrift_cluster", "abtest", *words, "--api", cluster.nodes["v1"].url]
        subprocess.run(command, cwd=project, check=True)

    def finished(name: str) -> Any:
        test = cluster.nodes["v1"].get(f"/abtest/status?test_id={name}")
        return test if test["status"] != "running" else None

    try:
        cluster.start()
        abtest("start", "chess", "git:patch", "git:base", "--sprt", "0,200", "--id", "patch")
        patch = wait_until(lambda: finished("patch"), "the test of the patch", 600.0)
        abtest("games", "patch", "--out", str(tmp_path / "patch.pgn"))
        abtest(
            "start", "chess", "current,tc=0.3+0.003,Skill Level=5", "current", "--fixed", "--games", "2", "--id", "c"
        )
        clock = wait_until(lambda: finished("c"), "the test with a clock", 600.0)
        abtest("games", "c", "--out", str(tmp_path / "clock.pgn"))
    finally:
        cluster.stop()
    assert (patch["winner"], 2 * sum(patch["pairs"])) == (patch["a"], patch["games"])
    assert patch["counts"] == dict.fromkeys(("crashes_a", "crashes_b", "time_losses_a", "time_losses_b"), 0)
    openings = Counter(tags(tmp_path / "patch.pgn", "FEN"))
    assert len(openings) >= patch["games"] // 2 > 3
    assert set(openings.values()) == {2}
    assert tags(tmp_path / "patch.pgn", "White")[:2] == [patch["a"], patch["b"]]
    assert (clock["games"], tags(tmp_path / "clock.pgn", "WhiteLimit")[1]) == (2, "nodes=300")
    assert "[%clk " in (tmp_path / "clock.pgn").read_text()

"""The example project for UCI engines, on a real node with Debian's Stockfish. Run `make test-engines`."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tomllib
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.client import Client
from tests.external.uci.example import EXAMPLE, FASTCHESS, STOCKFISH, needs_fastchess, read_tags
from tests.support.checkouts import git
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-engines")]

#: Stockfish with a skill level that is fixed at build time.
WRAPPER = f'#!/bin/bash\nexec {STOCKFISH} < <(echo "setoption name Skill Level value LEVEL"; cat)\n'
BUILD = 'run = "install engine.sh engine"'


def test_the_project_files_differ_only_in_the_referee() -> None:
    fastchess_project = (EXAMPLE / "fastchess.toml").read_text().replace(" --fastchess fastchess", "")
    assert tomllib.loads(fastchess_project) == tomllib.loads((EXAMPLE / "ringrift.toml").read_text())


@pytest.mark.parametrize(
    "project_file",
    ["ringrift.toml", pytest.param("fastchess.toml", marks=[pytest.mark.long("test-fastchess"), needs_fastchess])],
)
def test_one_command_tests_a_patch_on_a_real_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, project_file: str
) -> None:
    if project_file == "fastchess.toml":
        (tmp_path / "bin").mkdir()
        (tmp_path / "bin/fastchess").symlink_to(Path(FASTCHESS).absolute())
        monkeypatch.setenv("PATH", str(tmp_path / "bin"), prepend=os.pathsep)
    cluster, project = TestCluster(tmp_path / "cluster", voters=1), tmp_path / "engine"
    shutil.copytree(EXAMPLE, project)
    manifest = (project / project_file).read_text()
    changes = {str(STOCKFISH): "engine", '"10+0.1"': '"nodes=300"', '# run = "make -C src"': BUILD}
    for old, new in {**changes, "groups_per_job = 8": "groups_per_job = 3"}.items():
        manifest = manifest.replace(old, new)
    (project / "ringrift.toml").write_text(manifest)
    (project / ".ringriftignore").write_text("".join(f"!/{file.name}\n" for file in sorted(project.iterdir())))
    git(project, "init", "-q")
    for branch, level in (("base", "0"), ("patch", "20")):
        git(project, "checkout", "-qb", branch)
        (project / "engine.sh").write_text(WRAPPER.replace("LEVEL", level))
        git(project, "add", "engine.sh")  # The files of the example stay untracked.
        git(project, "commit", "-qm", branch)

    def run_tests_command(*words: str) -> None:
        command = [sys.executable, "-m", "ringrift_cluster", "tests", *words, "--api", cluster.nodes["v1"].url]
        subprocess.run(command, cwd=project, check=True)

    def finished(name: str) -> Any:
        test = cluster.nodes["v1"].get(f"/abtest/status?test_id={name}")
        return test if test["status"] != "running" else None

    try:
        cluster.start()
        run_tests_command("start", "chess", "git:patch", "git:base", "--sprt", "0,200", "--id", "patch")
        patch = wait_until(lambda: finished("patch"), "the test of the patch", 600.0)
        run_tests_command("games", "patch", "--out", str(tmp_path / "patch.pgn"))
        run_tests_command(
            "start", "chess", "current,tc=40/0.3+0.003,Skill Level=5", "current", "--fixed", "--games", "2", "--id", "c"
        )
        clock = wait_until(lambda: finished("c"), "the test with a clock", 600.0)
        run_tests_command("games", "c", "--out", str(tmp_path / "clock.pgn"))
        with Client(cluster.nodes["v1"].url) as client:
            shown = client.game(client.games("chess").files[0].file, last=1)
    finally:
        cluster.stop()
    assert shown.result
    assert (len(shown.positions[0].players), len(shown.positions[0].board)) == (2, 8)
    assert (patch["winner"], 2 * sum(patch["pairs"])) == (patch["a"], patch["games"])
    assert not any(patch["counts"].get(name) for name in ("crashes_a", "crashes_b", "time_losses_a", "time_losses_b"))
    openings = Counter(read_tags(tmp_path / "patch.pgn", "FEN"))
    assert len(openings) >= patch["games"] // 2 > 3
    assert set(openings.values()) == {2}
    assert read_tags(tmp_path / "patch.pgn", "White")[:2] == [patch["a"], patch["b"]]
    assert (clock["games"], read_tags(tmp_path / "clock.pgn", "WhiteLimit")[1]) == (2, "nodes=300")
    assert read_tags(tmp_path / "clock.pgn", "WhiteLimit")[0].startswith("40/")
    assert ("[%clk " in (tmp_path / "clock.pgn").read_text()) == (project_file == "ringrift.toml")

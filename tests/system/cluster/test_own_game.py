"""A real cluster learns the example game with the commands of its manual page, and only child processes import it."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.support.node_processes import TestCluster
from tests.support.python_games import DICE_EXAMPLE, EXAMPLE, edit_example
from tests.support.waiting import wait_until

ROOT = EXAMPLE.parents[2]
MOVE = "self.player = 1 - self.player"


def run_command(url: str, directory: Path, *words: str, keys: str = "") -> Any:
    command = [sys.executable, "-m", "ringrift_cluster", *words, "--json", "--api", url]
    result = subprocess.run(command, input=keys, cwd=directory, text=True, capture_output=True, timeout=600)
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


@pytest.mark.cluster
@pytest.mark.long("test-openspiel")
def test_the_example_is_learned_on_nodes_that_lack_its_file(tmp_path: Path) -> None:
    page = (ROOT / "docs/training/own-game.md").read_text()
    create, elo, show, play, update = map(shlex.split, re.findall(r"^ *ringrift-node (.*)", page, re.MULTILINE))
    workstation, import_log = tmp_path / "workstation", tmp_path / "imports.txt"
    module = workstation / EXAMPLE.relative_to(ROOT)
    module.parent.mkdir(parents=True)
    shutil.copy(EXAMPLE, module)
    cluster = TestCluster(tmp_path, voters=1, followers=1, cpu_slots=1)
    try:
        cluster.start()
        node = cluster.leader()
        run = partial(run_command, node.url, workstation)

        def list_champions(config: str) -> list[dict[str, Any]]:
            return node.get("/elo/history?champions=true")["configs"].get(config, [])

        run(*create)
        module.unlink()
        wait_until(lambda: any(row["generation"] for row in list_champions("dom")) or None, "a promotion", 900)
        run("configs", "pause", "dom")
        run(*elo)
        # Both players search, so only what the network has learned can decide this match.
        test = run("tests", "start", "dom", "champion", "g0", "--games", "200", "--fixed", "--id", "learned", "--wait")
        assert test["wins"] >= 120, test

        # The new version records who imports it, and prints as a version that is being debugged would.
        record_import = f"import os\nprint(os.getpid(), file=open({str(import_log)!r}, 'a'))\nprint('imported')\n"
        module.write_text(
            record_import + edit_example((MOVE, f"{MOVE}; self.board.count('.') == 23 and print('move')"))
        )
        assert run(*update)["new"]
        module.unlink()
        import_log.unlink()
        assert run(*show)["result"]
        assert run(*play, keys="b2\nquit\n")["moves"][0] == "b2"

        run("configs", "copy", "dom", "copy")
        run("branch", "start", "copy", "narrow", "initial.params.channels=8")
        for config in ("copy", "copy.narrow"):
            wait_until(lambda key=config: node.get(f"/games?config={key}")["files"] or None, f"games of {config}", 600)
        run("configs", "pause", "copy")
        assert run("games", "show", "copy.narrow")["result"]
        importers = set(map(int, import_log.read_text().split()))
        assert importers
        assert importers.isdisjoint(process.process.pid for process in cluster.nodes.values())

        run("branch", "cancel", "copy", "narrow")
        for config in ("copy", "dom"):
            run("configs", "delete", config, "--yes", "--stop")
        wait_until(lambda: not node.get("/projects")["projects"][0]["versions"][0]["running"] or None, "no jobs")
        run("projects", "delete", "dom", "--yes")
        assert node.get("/projects")["projects"] == []
    finally:
        cluster.stop()


@pytest.mark.cluster
@pytest.mark.long("test-openspiel")
def test_the_example_with_dice_trains_and_its_games_and_models_are_exported(tmp_path: Path) -> None:
    cluster = TestCluster(tmp_path, voters=1, followers=1, cpu_slots=1)
    try:
        cluster.start()
        node = cluster.leader()
        run = partial(run_command, node.url, tmp_path)
        run("configs", "create", "hog", "--openspiel", "hog(goal=20)", "--module", str(DICE_EXAMPLE))
        wait_until(lambda: any(row["generation"] for row in node.get("/models")["models"]) or None, "a model", 600)
        run("configs", "pause", "hog")
        assert run("models", "export", "hog", "g1", "--out", "hog.onnx")["size_bytes"]
        run("games", "get", "hog", "--newest", "1", "--out", "games.txt")
        distinct_games = {line.partition(" # ")[0] for line in (tmp_path / "games.txt").read_text().splitlines()}
        assert run("games", "add", "hog", "games.txt")["games"] == len(distinct_games)
    finally:
        cluster.stop()

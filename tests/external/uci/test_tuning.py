"""Tunes an option of Debian's Stockfish on a real node, with the commands of the manual."""

from __future__ import annotations

import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.external.uci.example import EXAMPLE
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-engines")]


def test_a_search_finds_that_stockfish_is_stronger_at_a_higher_skill_level(tmp_path: Path) -> None:
    cluster, project = TestCluster(tmp_path / "cluster", voters=1), tmp_path / "engine"
    shutil.copytree(EXAMPLE, project)

    def run_command(line: str) -> str:
        words = [sys.executable, "-m", "ringrift_cluster", *shlex.split(line), "--api", cluster.nodes["v1"].url]
        output = subprocess.run(words, cwd=project, check=True, stdout=subprocess.PIPE, text=True).stdout
        print(f"$ ringrift-node {line}\n{output}")
        return output

    def read_finished_search(name: str) -> Any:
        (search,) = cluster.nodes["v1"].get(f"/cmaes/status?search_id={name}")["searches"]
        return search if search["status"] != "running" else None

    try:
        cluster.start()
        run_command("projects add .")
        run_command("settings change timing backoff_ms=500")
        run_command(
            "search start --id skill --config chess --base 'current,Skill Level=0' "
            "--space 'Skill Level=0..20,integer' --space 'UCI_ShowWDL=true|false' "
            "-p tc=nodes=300 --games 6 --generations 2 --population-size 4 --confirmations 3"
        )
        tuned = wait_until(lambda: read_finished_search("skill"), "the search", 600.0)
        verify_command = run_command("search show skill").splitlines()[-1]
        run_command(f"{verify_command.removeprefix('ringrift-node ')} --id verify")
        verification = cluster.nodes["v1"].get("/abtest/status?test_id=verify")
        run_command("tests cancel verify")
        run_command("search start --id typo --config chess --space Hsh=2..64,integer --population-size 4")
        rejected = wait_until(lambda: read_finished_search("typo"), "the search with a misspelled option", 600.0)
        run_command("search show typo")
    finally:
        cluster.stop()

    best_options = tuned["optimum"]
    assert (tuned["status"], tuned["tuning"]["games"]) == ("completed", 66)
    assert int(best_options["Skill Level"]) > 0
    assert tuned["estimate"]["fitness"] > 0.5
    assert f"Skill Level={best_options['Skill Level']}" in verification["names"][verification["a"]]
    assert verification["conditions"]["params"] == tuned["tuning"]["conditions"]["params"]
    assert (rejected["status"], rejected["best"]) == ("failed", None)
    assert "'Hsh'" in rejected["reason"]

"""A real cluster trains an OpenSpiel game after one command."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from ringrift_cluster.cli.app import app
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until


@pytest.mark.cluster
@pytest.mark.long("test-openspiel")
def test_a_created_game_is_promoted_rated_replayed_and_played(tmp_path: Path) -> None:
    cluster = TestCluster(tmp_path, voters=1, followers=1, cpu_slots=1)
    try:
        cluster.start()
        node = cluster.leader()

        def run(*words: str, keys: str = "") -> dict:
            result = CliRunner().invoke(app, [*words, "--json"], keys, env={"RINGRIFT_API": node.url})
            assert result.exit_code == 0, result.output
            return json.loads(result.stdout)

        run("configs", "create", "hex4", "--openspiel", "hex(board_size=4)")

        def has_rated_promotion() -> bool | None:
            champions = node.get("/elo/history?champions=true")["configs"].get("hex4", ())
            return any(row["generation"] and row["games"] for row in champions) or None

        wait_until(has_rated_promotion, "a trained and rated champion", 900)
        assert run("games", "show", "hex4")["result"]
        assert run("games", "play", "hex4", keys="b2\nquit\n")["moves"][0] == "b2"
    finally:
        cluster.stop()

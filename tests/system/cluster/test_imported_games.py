"""A real node trains on imported games first, and continues after a file that it cannot read."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringrift_cluster.cli.app import app
from ringrift_cluster.client import Client
from tests.ringrift_cluster.cli.calls import runner
from tests.support.game_records import export_shards, write_random_games, zero_a_member
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-learning")]
HEX = "hex(board_size=3)"


def test_a_damaged_file_that_fills_the_window_stops_neither_training_nor_self_play(tmp_path: Path) -> None:
    damaged_path = write_random_games(tmp_path / "damaged.npz", HEX, 200)
    (tmp_path / "club.sgf").write_text(export_shards(tmp_path, HEX, [damaged_path], ".sgf"))
    zero_a_member(damaged_path, "observation")
    cluster = TestCluster(tmp_path / "cluster", voters=1, cpu_slots=1)
    try:
        cluster.start()
        node = next(iter(cluster.nodes.values()))

        def run(*words: str) -> None:
            result = runner.invoke(app, words, env={"RINGRIFT_API": node.url})
            assert result.exit_code == 0, result.output

        def list_completed_items(work_type: str) -> list[dict]:
            items = node.get(f"/work?work_type={work_type}&status=completed")["items"]
            return sorted(items, key=lambda item: item["seq"])

        run("pause")
        sizes = ("channels=4", "games_between=16", "window_games=16", "ahead_games=32", "games_per_job=16")
        run("configs", "create", "game", "--openspiel", HEX, *sizes)
        with Client(node.url) as client:
            client.add_games(damaged_path, "game", 200)
        run("games", "add", "game", str(tmp_path / "club.sgf"))
        run("resume")
        wait_until(lambda: list_completed_items("selfplay"), "self-play", timeout_s=180)
        wait_until(lambda: len(list_completed_items("training")) > 1, "the second training job", timeout_s=180)
        omitting_item, importing_item, *_ = list_completed_items("training")
        assert (omitting_item["counts"]["steps"], importing_item["counts"]["steps"] > 0) == (0, True)
        assert "unreadable_games" in [alert["kind"] for alert in node.get("/status")["alarms"]]
    finally:
        cluster.stop()

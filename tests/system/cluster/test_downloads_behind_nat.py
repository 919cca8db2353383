"""Files that only a follower behind NAT has can be downloaded through every node. Real processes."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from executors.types import SMALL_FILE_BYTES
from ringrift_cluster.client import Client
from statemachine.commands.cluster import ChangeSetting
from tests.support.node_processes import TestCluster, free_ports
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster


def test_files_of_any_size_reach_a_client_although_no_copy_is_planned(tmp_path: Path) -> None:
    cluster = TestCluster(tmp_path / "cluster", voters=1, followers=2)
    cluster.configure_nodes()
    voter, hidden_follower, other_follower = cluster.nodes.values()
    hidden_follower.flags += ("--advertise", f"127.0.0.1:{free_ports(1)[0]}")
    games = [b"game %d\n" % number for number in range(3)] + [b"x" * SMALL_FILE_BYTES + b"\n"]
    try:
        cluster.start_nodes()
        cluster.leader().propose(ChangeSetting("artifacts", json.dumps({"copies": {"default": 0}})))
        wait_until(lambda: len(voter.get("/relay/status")["channels"]) == 2, "the tunnels")
        with Client(hidden_follower.url) as client:
            for game in games:
                (tmp_path / "games.jsonl").write_bytes(game)
                client.add_games(tmp_path / "games.jsonl", "othello", 1)
        for node in (voter, other_follower):
            with Client(node.url) as client:
                wait_until(lambda: len(client.games("othello").files) == len(games), "the files")
                client.download_games(path := tmp_path / f"{node.name}.jsonl", config="othello", join=True)
            assert path.read_bytes() == b"".join(games)
    finally:
        cluster.stop()

"""The files of a new cluster survive the loss of one of three real voters."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringrift_cluster.client import Client
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long("test-chaos")


def test_synced_games_and_models_survive_the_loss_of_the_voter_that_received_them(tmp_path: Path) -> None:
    cluster = TestCluster(tmp_path, voters=3, followers=0, cpu_slots=0)
    try:
        cluster.start()
        survivor = cluster.leader()
        lost_voter = next(node for node in cluster.nodes.values() if node is not survivor)
        wait_until(lambda: len(lost_voter.get("/sync/status")["storage_nodes"]) == 3, "three storage nodes", 60.0)
        digests = {}
        with Client(lost_voter.url, token=cluster.token) as client:
            for kind in ("games", "model"):
                (tmp_path / kind).write_text(kind)
                digests[kind] = client.upload(tmp_path / kind, kind=kind, config="square8_2p")

        def is_synced() -> bool:
            status = survivor.get("/sync/status")
            return (status["state"], status["total_files"]) == ("SYNCED", 2)

        wait_until(is_synced, "the copies", 90.0)
        lost_voter.kill()
        with Client(survivor.url, token=cluster.token) as client:
            for kind, digest in digests.items():
                client.download(digest, tmp_path / digest)
                assert (tmp_path / digest).read_text() == kind
    finally:
        cluster.stop()

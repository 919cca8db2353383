"""With tokens and TLS, files reach a follower in each mix of two releases, and while the feature level is raised."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from tests.compat.test_upgrade import PREVIOUS_COMMIT
from tests.compat.upgrade import ROOT, unpack
from tests.support.waiting import wait_until
from tests.system.cluster.test_transfer_matrix import TransferCluster

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-upgrade")]

STORE = "follower-store"
#: The storage node fetches from the first two, and the third uploads to it.
SENDERS = ("voter", "follower", "behind-nat")


def select_release(cluster: TransferCluster, name: str, tree: Path) -> None:
    cluster.nodes[name].launcher = ("env", f"--chdir={tree}")
    paths = filter(None, [str(tree), os.environ.get("PYTHONPATH")])
    cluster.nodes[name].environment = {"PYTHONPATH": os.pathsep.join(paths)}


def restart_nodes(cluster: TransferCluster, tree: Path, *names: str) -> None:
    for name in names:
        incarnation = cluster.client.peer(name).peer.incarnation
        cluster.nodes[name].terminate(60.0)
        select_release(cluster, name, tree)
        cluster.nodes[name].start()
        wait_until(
            lambda name=name, old=incarnation: cluster.voter.get(f"/peers/{name}")["peer"]["incarnation"] > old,
            f"{name} to join again",
            90.0,
        )


def assert_files_arrive_and_are_read(cluster: TransferCluster) -> None:
    for sender in SENDERS:
        cluster.assert_files_arrive(sender, STORE)
    # Only the storage node can serve this file.
    digest = cluster.jobs.produce_file("behind-nat", 1_000)
    wait_until(lambda: STORE in cluster.jobs.list_holders(digest), "the copy on the storage node", 60.0)
    for reader in ("voter", "follower"):
        cluster.jobs.assert_job_reads_file(reader, digest)


def test_transfers_continue_through_an_upgrade(tmp_path: Path) -> None:
    previous_tree = unpack(PREVIOUS_COMMIT, tmp_path / "previous")
    cluster = TransferCluster(tmp_path, (*SENDERS, STORE), tokens=True, tls=True)
    for name in cluster.nodes:
        select_release(cluster, name, previous_tree)
    steps = [(ROOT, [STORE]), (ROOT, SENDERS), (previous_tree, ["follower", STORE]), (ROOT, ["follower", STORE])]
    try:
        with cluster.client:
            cluster.start()
            for tree, names in steps:
                restart_nodes(cluster, tree, *names)
                cluster.start_sending(SENDERS, STORE)
                assert_files_arrive_and_are_read(cluster)

            for level in range(cluster.client.status().feature_level + 1, SUPPORTED_FEATURE_LEVEL + 1):
                cluster.start_sending(SENDERS, STORE)
                cluster.voter.post("/admin/feature-level", {"level": level}).raise_for_status()
                assert_files_arrive_and_are_read(cluster)
            cluster.jobs.assert_no_node_is_penalized()
    finally:
        cluster.stop()

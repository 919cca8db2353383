"""A backup gets each file from a node that has it, and a restore knows which files it lacks. Real processes."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from executors.storage.store import BlobStore
from executors.types import SMALL_FILE_BYTES
from ringrift_cluster.client import Client, NotFound
from ringrift_cluster.raft.backup_archive import list_archived_files
from statemachine.commands.cluster import ChangeSetting
from tests.support.node_commands import cli
from tests.support.node_processes import NodeProcess, TestCluster, free_ports
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[TestCluster]:
    """A voter and a follower that do not replicate files."""
    cluster = TestCluster(tmp_path / "cluster", voters=1)
    try:
        cluster.start()
        cluster.leader().propose(ChangeSetting("artifacts", json.dumps({"copies": {"default": 0}})))
        yield cluster
    finally:
        cluster.stop()


def upload_file(node: NodeProcess, size_bytes: int) -> str:
    path = node.folder.with_name("upload")
    path.write_bytes(random.Random(size_bytes).randbytes(size_bytes))
    with Client(node.url) as client:
        return client.upload(path)


def open_store(node: NodeProcess) -> BlobStore:
    return BlobStore(node.folder / "artifacts")


def back_up(file: Path, *nodes: NodeProcess) -> set[str]:
    cli("cluster", "backup", str(file), "--api", ",".join(node.url for node in nodes))
    return {entry.digest for entry in list_archived_files(file)}


def test_files_come_from_any_node_that_has_an_intact_copy(cluster: TestCluster, tmp_path: Path) -> None:
    voter, follower, file = cluster.nodes["v1"], cluster.nodes["f1"], tmp_path / "backup"
    small_digests = {upload_file(follower, size_bytes) for size_bytes in (1, 2, SMALL_FILE_BYTES)}
    large_digest = upload_file(follower, SMALL_FILE_BYTES + 1)
    digests = {*small_digests, large_digest}
    assert back_up(file, voter, follower) == digests
    assert not open_store(voter).digests()
    assert back_up(file, voter) == digests
    assert open_store(voter).digests() == {large_digest}

    assert upload_file(voter, 2) in small_digests
    for digest in open_store(voter).digests():
        path = open_store(voter).path_for_digest(digest)
        size_bytes = path.stat().st_size
        path.unlink()
        path.write_bytes(bytes(size_bytes))
    assert back_up(file, voter, follower) == digests


def test_a_file_that_was_not_restored_is_not_waited_for(cluster: TestCluster, tmp_path: Path) -> None:
    voter, file = cluster.nodes["v1"], str(tmp_path / "backup")
    digest = upload_file(voter, 10)
    cli("cluster", "backup", file, "--state-only", "--api", voter.url)
    cluster.stop()
    port, raft_port = free_ports(2)
    new_voter = NodeProcess("new", f"new=127.0.0.1:{port}/{raft_port}", port, tmp_path / "new", "voter", 0)
    cli("cluster", "restore", file, "--data-dir", str(new_voter.folder), "--cluster", new_voter.cluster)
    new_voter.start()
    try:
        wait_until(lambda: new_voter.get("/status")["ready"], "the new cluster to be ready", 60.0)
        with Client(new_voter.url, retry_s=0.0) as client, pytest.raises(NotFound, match="v1"):
            client.download(digest, tmp_path / "download")
    finally:
        new_voter.kill()

"""Backup of a running cluster, restore into a new cluster, and recovery from quorum loss, with real processes."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.client import Client
from tests.support.background_load import submit_in_background
from tests.support.node_commands import cli, status_of
from tests.support.node_processes import NodeProcess, TestCluster, free_ports
from tests.support.waiting import TIMEOUT_SCALE, wait_until

pytestmark = pytest.mark.cluster


def add(node: NodeProcess, work: str) -> bool:
    return node.post("/work/add", {"work_id": work, "work_type": "validation"}).is_success


def work_of(node: NodeProcess) -> set[str]:
    return set(node.get("/state/dump?table=work")["tables"]["work"])


def started(node: NodeProcess, **changes: Any) -> NodeProcess:
    again = replace(node, process=None, **changes)
    again.start()
    return again


def test_backup_under_load_is_consistent_and_can_be_restored(cluster: TestCluster, tmp_path: Path) -> None:
    node, file = cluster.nodes["f1"], tmp_path / "state.backup"
    with submit_in_background(cluster.nodes["v2"], "before", "validation") as added:
        wait_until(lambda: len(added) > 20, "some acknowledged items")
        certain = set(added)
        taken = json.loads(cli("cluster", "backup", str(file), "--json", "--api", node.url))
    index = str(taken["index"])

    def live() -> Any:
        """Read the state at the backup's index from the voter's own files."""
        return json.loads(
            cli("state", "dump", "--json", "--data-dir", str(cluster.nodes["v3"].folder), "--index", index)
        )

    wait_until(lambda: cluster.nodes["v3"].get("/raft/state")["applied"] > taken["index"] + 2, "the voter to be there")
    then = live()
    assert then["digest"] == taken["digest"]
    assert certain <= set(then["tables"]["work"])

    port, raft = free_ports(2)
    where, folder = f"n1=127.0.0.1:{port}/{raft}", tmp_path / "n1"
    cli("cluster", "restore", str(file), "--data-dir", str(folder), "--cluster", where)
    restored = json.loads(cli("state", "dump", "--json", "--data-dir", str(folder)))
    assert restored["index"] == taken["index"]
    assert restored["cluster_id"] != taken["cluster_id"]
    same = set(then["tables"]) - {"cluster", "events", "voters"}
    assert {t: restored["tables"][t] for t in same} == {t: then["tables"][t] for t in same}

    new = NodeProcess("n1", where, port, folder, "voter", 0)
    new.start()
    try:
        wait_until(lambda: new.get("/status")["ready"], "the new cluster to be ready", 60.0)
        assert add(new, "after")
        assert work_of(new) == {*then["tables"]["work"], "after"}
        assert new.get("/raft/state")["applied"] > taken["index"]
    finally:
        new.kill()


def test_cluster_recovers_from_the_last_of_three_voters(cluster: TestCluster, tmp_path: Path) -> None:
    keep, follower = cluster.nodes["v2"], cluster.nodes["f1"]
    assert all(add(keep, f"kept{n}") for n in range(10))
    digests = {}
    for survivor in (keep, follower):
        model_path = tmp_path / survivor.name
        model_path.write_text(f"weights on {survivor.name}")
        with Client(survivor.url) as client:
            digests[survivor.name] = client.upload(model_path, kind="model", config="square8_2p")
    old = keep.get("/status")["cluster_id"]
    cluster.wait_for_same_digest()
    kept = work_of(keep)
    for name in ("v1", "v3"):
        cluster.nodes[name].kill()
    assert str(keep.folder) in cli("cluster", "raft", "verify", "--data-dir", str(keep.folder), code=2)
    keep.kill()

    member = next(m for m in keep.cluster.split(",") if m.startswith("v2="))
    words = ("cluster", "raft", "recover", "--data-dir", str(keep.folder), "--keep", member)
    assert "--yes-i-have-lost-quorum" in cli(*words, code=2)
    output = cli(*words, "--yes-i-have-lost-quorum")
    (old_files,) = (path for path in keep.folder.glob("raft.*") if path.is_dir())
    assert old_files.name in output

    again = cluster.nodes["v2"] = started(keep, cluster=member)
    wait_until(lambda: again.get("/status")["ready"], "the recovered cluster to be ready", 60.0)
    assert again.get("/status")["cluster_id"] != old
    assert kept <= work_of(again)
    assert add(again, "new")

    # A follower detects the recovery, exits, and reinitializes in the new cluster.
    assert follower.process is not None
    assert follower.process.wait(30 * TIMEOUT_SCALE) == 75
    assert "cluster_changed" in follower.log
    follower.start()
    wait_until(lambda: "new" in work_of(follower), "the follower to follow the new cluster", 60.0)

    # The files of the survivors are intact.
    wait_until(lambda: status_of(again, "f1") == "alive", "the follower to be alive", 60.0)
    with Client(again.url) as client:
        for name, digest in digests.items():
            client.download(digest, tmp_path / digest)
            assert (tmp_path / digest).read_text() == f"weights on {name}"

    # A lost voter that returns with its old files is rejected and changes nothing.
    lost = cluster.nodes["v1"]
    lost.start()
    wait_until(lambda: any(old in s for s in lost.get("/status")["refused"].values()), "a refusal", 30.0)
    assert not lost.get("/status")["ready"]
    lost.kill()
    assert again.get("/status")["voters"] == ["v2"]

    # Without its old files, the node joins as a follower and is promoted to voter again.
    (lost.folder / "raft").rename(lost.folder / "raft.old")
    lost.start()
    wait_until(lambda: lost.get("/status")["ready"], "the replaced voter to follow", 60.0)
    wait_until(lambda: status_of(again, "v1") == "alive", "the replaced voter to be heard", 60.0)
    cli("cluster", "voters", "add", "v1", "--api", again.url)
    wait_until(lambda: lost.get("/status")["voters"] == ["v1", "v2"], "the voter to know that it counts", 60.0)
    # The node restarts as a voter.
    wait_until(lambda: "new" in work_of(lost), "the voter to answer with the work", 30.0)

"""User-facing behavior of real nodes: clear errors, consistent reads on every node, and online and offline dumps."""

from __future__ import annotations

import json
import subprocess
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import httpx
import pytest

from tests.support.node_processes import NodeProcess, TestCluster, free_ports
from tests.support.preloaded import run_cli
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster


def run(node: NodeProcess) -> subprocess.CompletedProcess[str]:
    return run_cli(*node.command()[3:])


def test_second_process_on_a_data_directory_fails_with_a_clear_error(cluster: TestCluster) -> None:
    twin = replace(cluster.nodes["f1"], port=free_ports(1)[0], process=None)
    ended = run(twin)
    assert ended.returncode == 2
    assert str(twin.folder) in ended.stderr
    assert "--data-dir" in ended.stderr


def test_port_in_use_fails_with_a_clear_error(cluster: TestCluster, tmp_path: Path) -> None:
    stranger = replace(cluster.nodes["f1"], name="f9", folder=tmp_path / "f9", process=None)
    ended = run(stranger)
    assert ended.returncode == 2
    assert str(stranger.port) in ended.stderr


def test_a_cluster_list_that_differs_from_the_log_is_a_warning(cluster: TestCluster) -> None:
    voter = cluster.nodes["v1"]
    voter.kill()
    fewer = replace(voter, cluster=voter.cluster.rsplit(",", 1)[0], process=None)
    fewer.start()
    try:
        wait_until(lambda: fewer.get("/status")["ready"], "the voter to come back", 60.0)
        assert sorted(fewer.get("/status")["voters"]) == ["v1", "v2", "v3"]
        assert "event=cluster_list_differs voters=v1,v2,v3 flags=v1,v2" in fewer.log
    finally:
        fewer.kill()
        voter.start()
        wait_until(lambda: voter.get("/status")["ready"], "the voter to come back", 60.0)


def test_two_nodes_at_one_index_print_the_same_digest(cluster: TestCluster) -> None:
    cluster.nodes["f1"].post("/work/add", {"work_id": "seen-by-all", "work_type": "validation"})
    (place,) = cluster.wait_for_same_digest().items()
    assert place[0] > 0


def test_the_dump_is_the_same_live_and_offline(cluster: TestCluster) -> None:
    voter = cluster.nodes["v2"]
    voter.post("/work/add", {"work_id": "dumped", "work_type": "validation"})
    live = run_cli("state", "dump", "--json", "--api", voter.url)
    assert live.returncode == 0, live.stderr
    shown = json.loads(live.stdout)
    assert "dumped" in shown["tables"]["work"]
    # An entry's commit is persisted with a later entry, so after a kill the newest entry is not known to be committed.
    wait_until(lambda: voter.get("/raft/state")["applied"] > shown["index"] + 1, "entries after the dump")
    voter.kill()
    try:
        offline = run_cli("state", "dump", "--data-dir", str(voter.folder), "--index", str(shown["index"]), "--json")
        assert offline.returncode == 0, offline.stderr
        replayed = json.loads(offline.stdout)
        assert replayed["index"] == shown["index"]
        assert replayed["digest"] == shown["digest"]
        assert replayed["tables"]["work"] == shown["tables"]["work"]
    finally:
        voter.start()
        wait_until(lambda: voter.get("/status")["ready"], "the voter to come back", 60.0)


def test_follower_accepts_writes_and_reads_them_back_immediately(cluster: TestCluster) -> None:
    follower = cluster.nodes["f1"]
    assert follower.post("/work/add", {"work_id": "own-write", "work_type": "validation"}).is_success
    assert follower.get("/work/own-write")["work"]["status"] == "pending"


def test_a_linearizable_read_on_a_follower_sees_what_another_node_acknowledged(cluster: TestCluster) -> None:
    for n in range(5):
        assert cluster.nodes["v3"].post("/work/add", {"work_id": f"lin{n}", "work_type": "validation"}).is_success
        answer = httpx.get(f"{cluster.nodes['f1'].url}/work/lin{n}?consistency=linearizable", timeout=10.0)
        assert answer.is_success, answer.text


def test_pending_item_explains_why_it_is_waiting(cluster: TestCluster) -> None:
    node = cluster.nodes["f1"]
    params = {"games": 1, "seconds": 1}
    item = {"work_id": "too-big", "work_type": "training", "template": "stand-in", "params": params}
    assert node.post("/work/add", {**item, "needs": {"gpus": 1}}).is_success
    why = node.get("/work/too-big")["why"]
    assert "GPU" in why["sentence"]
    node.post("/work/cancel", {"work_id": "too-big"})


def test_restarted_nodes_without_a_quorum_serve_their_last_state_as_possibly_old(cluster: TestCluster) -> None:
    voter, follower = cluster.nodes["v1"], cluster.nodes["f1"]
    assert follower.post("/work/add", {"work_id": "last-write", "work_type": "validation"}).is_success
    index = follower.get("/raft/state")["applied"]
    wait_until(lambda: voter.get("/raft/state")["applied"] > index + 1, "entries after the write")

    def read_item(node: NodeProcess) -> httpx.Response | None:
        with suppress(httpx.TransportError):
            response = httpx.get(f"{node.url}/work/last-write", timeout=10.0)
            return None if response.status_code == 503 else response
        return None

    for node in cluster.nodes.values():
        node.kill()
    try:
        for node in (follower, voter):
            node.start()
        for node in (voter, follower):
            response = wait_until(partial(read_item, node), f"{node.name} to serve reads", 60.0)
            assert (response.status_code, response.headers["ringrift-stale"]) == (200, "true")
        listing = run_cli("work", "list", "--json", "--api", voter.url)
        assert (listing.returncode, "last-write" in listing.stdout, listing.stderr.count(voter.url)) == (0, True, 1)
    finally:
        for node in cluster.nodes.values():
            if not node.alive:
                node.start()
        wait_until(lambda: follower.get("/status")["leader_id"], "a leader", 60.0)

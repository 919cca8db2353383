"""Adding, replacing and removing voters under load causes no client errors."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from ringrift_cluster.client import Client
from tests.support.background_load import BackgroundLoad
from tests.support.node_processes import NodeProcess, TestCluster, free_ports
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster
#: The operator's token, which only the voters see.
TOKEN = "operators-own-secret"


@pytest.fixture
def grown(tmp_path: Path) -> Iterator[TestCluster]:
    """One voter and two followers that may become voters."""
    cluster = TestCluster(tmp_path, voters=1, followers=2, cpu_slots=0, token=TOKEN)
    cluster.configure_nodes()
    for name, port in zip(("f1", "f2"), free_ports(2), strict=True):
        cluster.nodes[name] = replace(cluster.nodes[name], flags=(*cluster.nodes[name].flags, "--raft-port", str(port)))
    try:
        cluster.start_nodes()
        yield cluster
    finally:
        cluster.stop()


def everyone_counts(cluster: TestCluster, *names: str) -> None:
    """Check that all nodes report the same set of voters."""

    def agreed() -> bool:
        for node in cluster.list_running_nodes():
            status, listed = node.get("/status"), node.get("/raft/voters")
            if sorted(status["voters"]) != sorted(names) or not status["ready"]:
                return False
            if sorted(v["node_id"] for v in listed["voters"]) != sorted(names):
                return False
            if (status["role"] in ("voter", "leader", "candidate")) is not (node.name in names):
                return False
        return True

    wait_until(agreed, f"everyone to count {names}", 60.0)


def alive_in_the_log(cluster: TestCluster, *names: str) -> None:
    def joined() -> bool:
        peers = {p["peer"]: p["status"] for p in cluster.leader().get("/peers")["peers"]}
        return all(peers.get(name) == "alive" for name in names)

    wait_until(joined, f"{names} to be alive", 60.0)


def restart(node: NodeProcess) -> None:
    assert node.terminate(60.0) == 0
    node.start()
    wait_until(lambda: node.get("/ready")["ready"], f"{node.name} to be ready", 60.0)


def test_a_follower_becomes_a_voter_and_the_leader_a_follower_under_load(grown: TestCluster) -> None:
    alive_in_the_log(grown, "f1")
    urls = [n.url for n in grown.nodes.values()]
    with BackgroundLoad(urls, TOKEN) as load, Client(urls, token=TOKEN, retry_s=60.0) as client:
        assert client.add_voter("f1").voters == ["f1", "v1"]
        everyone_counts(grown, "f1", "v1")
        load.wait_for_progress()
        leader = grown.leader()
        (heir,) = {"f1", "v1"} - {leader.name}
        assert client.remove_voter(leader.name).voters == [heir]
        everyone_counts(grown, heir)
        load.wait_for_progress()
    assert not load.failures


@pytest.mark.long("test-chaos")
def test_one_voter_grows_to_three_is_restarted_replaced_and_shrinks_under_load(grown: TestCluster) -> None:
    alive_in_the_log(grown, "f1", "f2")
    urls = [n.url for n in grown.nodes.values()]
    with BackgroundLoad(urls, TOKEN) as load, Client(urls, token=TOKEN, retry_s=60.0) as client:
        first = client.add_voter("f1")
        assert first.voters == ["f1", "v1"]
        assert first.warning, "two voters tolerate no failure"
        second = client.add_voter("f2")
        assert (second.voters, second.warning) == (["f1", "f2", "v1"], "")
        everyone_counts(grown, "f1", "f2", "v1")
        load.wait_for_progress()

        # Rolling restart: each node waits until the previous node is ready.
        for node in grown.nodes.values():
            restart(node)
            load.wait_for_progress()
        everyone_counts(grown, "f1", "f2", "v1")

        # A voter that lost its disk is rejected until it is removed and added as a new member.
        lost = grown.nodes["f2"]
        lost.kill()
        shutil.rmtree(lost.folder)
        lost.start()
        assert lost.process is not None
        assert lost.process.wait(60.0) == 70
        assert "ringrift-node cluster voters remove f2" in lost.log
        before = next(v.log_id for v in client.voters().voters if v.node_id == "f2")
        client.remove_voter("f2")
        lost.start()
        wait_until(lambda: lost.get("/status")["ready"], "the replaced node to follow", 60.0)
        alive_in_the_log(grown, "f2")
        assert client.add_voter("f2").voters == ["f1", "f2", "v1"]
        everyone_counts(grown, "f1", "f2", "v1")
        assert before != next(v.log_id for v in client.voters().voters if v.node_id == "f2")
        load.wait_for_progress()

        # When the leader is removed, it transfers leadership first and continues as a follower.
        leader = grown.leader()
        rest = sorted({"f1", "f2", "v1"} - {leader.name})
        assert client.remove_voter(leader.name).voters == rest
        everyone_counts(grown, *rest)
        assert list(leader.folder.glob("raft.removed-*"))
        load.wait_for_progress()
        restart(leader)
        everyone_counts(grown, *rest)

        # A majority of the remaining voters must be reachable.
        other = next(n for n in grown.nodes.values() if n.name in rest and n is not grown.leader())
        assert client.remove_voter(other.name).warning not in ("", first.warning)
        everyone_counts(grown, grown.leader().name)
        load.wait_for_progress()
    assert not load.failures
    with Client(urls, token=TOKEN, retry_s=60.0) as client:
        for work in load.added[:: max(1, len(load.added) // 50)]:
            assert client.work(work)
    grown.wait_for_same_digest()

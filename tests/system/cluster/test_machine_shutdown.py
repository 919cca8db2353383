"""A shutdown of the machine in each role, with the default timeouts. `make test-machine` uses the real systemd."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from statemachine.commands.peers import DrainPeer
from statemachine.commands.work import AddWork
from statemachine.settings.templates import Template
from statemachine.types import Needs
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.state_machine import change_setting
from tests.support.systemd import install_fake_systemd
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long("test-chaos")

#: Saves only on SIGTERM, and writes each event to the file in its argument.
PROGRAM = """
import os, pathlib, signal, sys
saved, trace = pathlib.Path("checkpoint/state"), open(sys.argv[1], "a", buffering=1)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print("resumed" if saved.exists() else "started", file=trace)
signal.sigwait([signal.SIGTERM])
saved.write_bytes(os.urandom(20 * 2**20))
print("saved", file=trace)
sys.exit(143)
"""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[TestCluster]:
    fakes = install_fake_systemd(tmp_path / "bin")
    cluster = TestCluster(tmp_path, voters=3, followers=2)
    cluster.configure_nodes()
    for node in cluster.nodes.values():
        node.cpu_slots = 1
        node.environment = {"PATH": f"{fakes}:{os.environ['PATH']}"}
    try:
        cluster.start_nodes()
        yield cluster
    finally:
        cluster.stop()


def wait_for_events(cluster: TestCluster, count: int) -> list[str]:
    trace = cluster.folder / "trace"
    wait_until(lambda: trace.exists() and len(trace.read_text().split()) >= count, f"{count} events", 30.0)
    return trace.read_text().split()


def start_job(cluster: TestCluster, node: NodeProcess) -> None:
    """Run the program on one node. The spare follower f2 stays drained, so that it cannot fetch the checkpoint."""
    template = Template(argv=("{python}", "-c", PROGRAM, str(cluster.folder / "trace")))
    item = AddWork("long", "report", template="test", needs=Needs(peers=(node.name, "f2")))
    cluster.leader().propose(DrainPeer("f2", True), change_setting("template/test", template), item)
    assert wait_for_events(cluster, 1) == ["started"]


@pytest.mark.parametrize("role", ["follower", "voter", "leader"])
def test_the_item_resumes_elsewhere_after_the_machine_is_gone(cluster: TestCluster, role: str) -> None:
    leader = cluster.leader()
    voter = cluster.nodes["v1" if leader.name != "v1" else "v2"]
    node = {"follower": cluster.nodes["f1"], "voter": voter, "leader": leader}[role]
    start_job(cluster, node)
    (cluster.folder / "bin" / "stopping").touch()
    assert node.terminate() == 0
    cluster.leader().propose(DrainPeer("f2", False))
    assert wait_for_events(cluster, 3) == ["started", "saved", "resumed"]
    assert not cluster.leader().get(f"/peers/{node.name}")["peer"].get("left")


def test_a_restart_of_the_service_keeps_the_job(cluster: TestCluster) -> None:
    node = cluster.nodes["f1"]
    start_job(cluster, node)
    assert node.terminate() == 0
    assert wait_for_events(cluster, 1) == ["started"]
    assert cluster.leader().get("/work/long")["job"]["peer"] == node.name

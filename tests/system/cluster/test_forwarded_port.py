"""Administrative commands work when the client can reach only one node, which is not the leader."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import SplitResult

import pytest

from ringrift_cluster.cli.app import app
from ringrift_cluster.client import Client, session
from ringrift_cluster.client.sockets import HttpConnectionPool, HttpTransportError
from tests.ringrift_cluster.cli.calls import runner
from tests.support.node_processes import NodeProcess, TestCluster, free_ports
from tests.support.waiting import wait_until
from tests.system.nemesis.credentials import Credentials

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-chaos")]


class Workstation:
    """Runs commands with a token of its own. Connections to any node but `node` are refused.

    A transient error names the leader, and the client then tries the leader once. Such errors occur in any election,
    and `fleet scaling` gets them until a new leader has made its first decision. All other attempts are recorded.
    """

    def __init__(self, cluster: TestCluster, token: str, monkeypatch: pytest.MonkeyPatch) -> None:
        self.cluster, self.token = cluster, token
        self.node = cluster.nodes["f2"]
        self.refused_ports: list[int | None] = []
        self._has_leader_hint = False
        connect, parse_error = HttpConnectionPool._connect, session.parse_error_response

        def record_leader_hint(status: int, body: bytes) -> Any:
            problem = parse_error(status, body)
            self._has_leader_hint |= bool(problem.leader and problem.leader.address)
            return problem

        def connect_or_refuse(pool: HttpConnectionPool, url: SplitResult, timeout_s: float) -> Any:
            if url.port != self.node.port:
                if not self._has_leader_hint:
                    self.refused_ports.append(url.port)
                self._has_leader_hint = False
                raise HttpTransportError("the name does not resolve", sent=False)
            return connect(pool, url, timeout_s)

        monkeypatch.setattr(HttpConnectionPool, "_connect", connect_or_refuse)
        monkeypatch.setattr(session, "parse_error_response", record_leader_hint)

    def run(self, *words: str, codes: tuple[int, ...] = (0,)) -> str:
        environment = {
            "RINGRIFT_API": f"localhost:{self.node.port}",
            "RINGRIFT_AUTH_TOKEN": self.token,
            "RINGRIFT_TLS_CA": str(self.cluster.folder / "ca.crt"),
        }
        self._has_leader_hint = False
        result = runner.invoke(app, list(words), env=environment)
        assert result.exit_code in codes, f"{words} through {self.node.name}: {result.output} {result.exception!r}"
        return result.stdout

    def change_voters(self, verb: str, name: str) -> list[str]:
        return list(json.loads(self.run("cluster", "voters", verb, name, "--json"))["voters"])


def wait_for_role(node: NodeProcess, *roles: str) -> None:
    def has_role() -> bool:
        status = node.get("/status")
        peers = {peer["peer"]: peer for peer in node.get("/peers")["peers"]}
        return bool(status["ready"] and status["role"] in roles and peers[node.name]["status"] == "alive")

    wait_until(has_role, f"{node.name} to be a {roles[0]}", 90.0)


@pytest.fixture
def workstation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Workstation]:
    """Start two voters, the follower f1 that may become a voter, and the follower f2 that has only a join token."""
    credentials = Credentials(tmp_path)
    cluster = TestCluster(tmp_path, voters=2, followers=2)
    cluster.configure_nodes()
    for name, node in cluster.nodes.items():
        flags = (*credentials.flags(name, node.host, votes=name != "f2"), "--disk-floor-percent", "0")
        flags += ("--network", "wide", "--labels", name)
        if name == "f1":
            flags += ("--raft-port", str(free_ports(1)[0]))
        cluster.nodes[name] = replace(node, flags=flags, token=credentials.token, trust=credentials.context)
    try:
        for name in ("v1", "v2", "f1"):
            cluster.nodes[name].start()
        credentials.let_in(cluster.leader(timeout_s=120.0))
        cluster.nodes["f2"].token = credentials.token
        cluster.nodes["f2"].start()
        for name in ("f1", "f2"):
            wait_for_role(cluster.nodes[name], "follower")
        yield Workstation(cluster, credentials.token, monkeypatch)
    finally:
        cluster.stop()


def administer_cluster(workstation: Workstation, worker: str) -> None:
    """Run the commands that involve the leader, or a node other than the one that is asked."""
    run, name = workstation.run, f"via-{workstation.node.name}"
    folder = workstation.cluster.folder / name
    folder.mkdir()
    for command in ("status", "nodes", "events", "cluster voters list", "cluster history", "cluster channels"):
        run(*command.split())
    for command in ("fleet scaling", "cluster cost", "artifacts status", "artifacts orphans", "state dump"):
        run(*command.split())
    run("settings", "change", "timing", "backoff_ms=200")
    run("cluster", "tokens", "add", name, "--scope", "read")
    run("cluster", "tokens", "revoke", name)
    assert "RINGRIFT_JOIN=" in run("nodes", "join-command", "--env")
    assert f"localhost:{workstation.node.port}" in run("dashboard", "--json")
    assert json.loads(run("doctor", worker, "--json", codes=(0, 1)))["node_id"] == worker
    run("nodes", "show", worker)
    run("nodes", "drain", worker)
    run("nodes", "undrain", worker)

    # The input is uploaded through the port. The log and the output exist only on the worker.
    (folder / "input").write_text(name)
    program = "import sys; text = open(sys.argv[1]).read(); print(text); open(sys.argv[2], 'w').write(text * 2)"
    argv = [sys.executable, "-c", program, "{data}", "{out}/copy"]
    run("settings", "set", "template/copy", json.dumps({"argv": argv, "outputs": [{"glob": "copy", "kind": "file"}]}))
    item = ("--id", name, "--template", "copy", "--input", f"data={folder / 'input'}", "--needs", f"labels={worker}")
    run("work", "add", "export", *item)
    with Client(workstation.node.url, token=workstation.token, ca=folder.parent / "ca.crt") as client:
        wait_until(lambda: client.work(name).work.status == "completed", "the job", 120.0)
    assert name in run("logs", name)
    run("work", "get", name, "--out", str(folder / "outputs"))
    assert (folder / "outputs" / "copy").read_text() == name * 2
    run("cluster", "backup", str(folder / "backup"))

    (successor,) = {"v1", "v2"} - {workstation.cluster.leader().name}
    run("cluster", "leader", "--to", successor)
    run("fleet", "scaling")  # The new leader has probably made no decision yet, so the command must retry.
    assert workstation.cluster.leader().name == successor


def test_every_administrative_command_works_through_a_follower_and_through_a_voter(workstation: Workstation) -> None:
    cluster = workstation.cluster
    administer_cluster(workstation, worker="f1")
    assert not workstation.refused_ports

    workstation.node = cluster.nodes["f1"]
    assert workstation.change_voters("add", "f1") == ["f1", "v1", "v2"]
    wait_for_role(workstation.node, "voter")
    administer_cluster(workstation, worker="f2")
    assert workstation.change_voters("remove", "f1") == ["v1", "v2"]
    wait_for_role(workstation.node, "follower")

    workstation.node = cluster.nodes["f2"]
    leader = cluster.leader()
    assert workstation.change_voters("remove", leader.name) == sorted({"v1", "v2"} - {leader.name})
    wait_for_role(leader, "follower")
    assert workstation.change_voters("add", leader.name) == ["v1", "v2"]
    wait_for_role(leader, "voter")
    workstation.run("nodes", "shutdown", "f1")
    wait_until(lambda: not cluster.nodes["f1"].alive, "f1 to stop", 60.0)

"""Followers behind NAT: all requests reach them through the reverse tunnels that they opened."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx
import pytest

from statemachine import settings as st
from statemachine.commands.cluster import ChangeSetting
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from tests.support.node_processes import NodeProcess, TestCluster, free_ports
from tests.support.preloaded import run_cli
from tests.support.waiting import TIMEOUT_SCALE, wait_until
from tests.system.nemesis.cluster import NemesisCluster
from tests.system.nemesis.credentials import Credentials
from tests.system.nemesis.links import SHUT, towards
from tests.system.nemesis.network import CLIENTS, Network, missing, sweep

#: Prints lines periodically, then writes a file.
TALKER = """
import json, os, pathlib, sys, time
folder = pathlib.Path(os.environ["RINGRIFT_JOB_DIR"])
n = 0
while n < 3 or not pathlib.Path(sys.argv[1]).exists():
    print(f"line {n}", flush=True)
    time.sleep(0.1)
    n += 1
(folder / "out").mkdir(exist_ok=True)
(folder / "out" / "games.txt").write_text("games")
counts = {"games": 1}
result = {"counts": counts, "outputs": [{"path": "games.txt", "kind": "games", "counts": counts}]}
(folder / "result.json").write_text(json.dumps(result))
"""


@dataclass
class HiddenCluster(NemesisCluster):
    """A cluster with reachable voters and followers that can only connect outward. All nodes use TLS and tokens."""

    __test__ = False

    followers: int = 2
    spares: tuple[str, ...] = ()

    def configure_nodes(self) -> None:
        if self.network is not None:
            super().configure_nodes()
            return
        # Without namespaces, the followers advertise a port on which nothing listens.
        assert self.credentials is not None
        TestCluster.configure_nodes(self)
        self.voting = self.names(self.voters, 0)
        for name, node in self.nodes.items():
            node.flags = self.credentials.flags(name, node.host, votes=name in self.voting)
            if name not in self.voting:
                node.flags += ("--advertise", f"{node.host}:{free_ports(1)[0]}")
            node.token, node.trust = self.credentials.token, self.credentials.context

    def start(self) -> None:
        self.configure_nodes()
        for node in self.voter_nodes:
            node.start()
        leader = self.leader()
        assert self.credentials is not None
        self.credentials.let_in(leader)
        self.nodes["f1"].cpu_slots = 1
        for node in self.nodes.values():
            node.token = self.credentials.token
            if not node.alive:
                node.start()

    def apply_test_settings(self) -> None:
        talker = self.folder / "talker.py"
        talker.write_text(TALKER)
        timing = st.Timing(
            heartbeat_ms=1_000,
            suspect_after_ms=6_000,
            dead_after_ms=20_000,
            lease_ms={"default": 300_000},  # The job must outlast the restart of its node on a busy machine.
            grace_ms=500,
        )
        template = Template(argv=("{python}", str(talker), "{until}"), require_outputs=("games",))
        files = st.Artifacts(collect_ms=200, manifest_age_ms=200, push_after_ms=400)
        self.leader().propose(
            ChangeSetting("timing", settings_codec.encode(timing)),
            ChangeSetting("artifacts", settings_codec.encode(files)),
            ChangeSetting("template/talker", settings_codec.encode(template)),
        )

    def environment(self) -> dict[str, str]:
        assert self.credentials is not None
        return {
            **os.environ,
            "RINGRIFT_TLS_CA": str(self.folder / "ca.crt"),
            "RINGRIFT_AUTH_TOKEN": self.credentials.token,
        }

    def command(self, place: str, *arguments: str) -> subprocess.Popen[str]:
        """Start `ringrift-node` at the given network location."""
        launcher = self.network.launcher(place) if self.network else ()
        return subprocess.Popen(
            [*launcher, sys.executable, "-m", "ringrift_cluster", *arguments],
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=self.environment(),
        )  # fmt: skip

    def run(self, place: str, *arguments: str) -> str:
        if self.network is None:
            result = run_cli(*arguments, environment=self.environment())
            assert result.returncode == 0, result.stdout + result.stderr
            return result.stdout
        with self.command(place, *arguments) as process:
            said, _ = process.communicate(timeout=60 * TIMEOUT_SCALE)
        assert process.returncode == 0, said
        return said

    @property
    def voters_api(self) -> str:
        return ",".join(node.url for node in self.voter_nodes if node.alive)

    def channels(self) -> dict[str, str]:
        """Return the voter that holds each follower's tunnel."""
        found = next(node for node in self.voter_nodes if node.alive).get("/relay/status")
        return {row["node_id"]: row["voter"] for row in found["channels"]}

    def add(self, work: str, until: Path) -> str:
        body = {"work_id": work, "work_type": "export", "template": "talker", "params": {"until": str(until)}}
        self.leader().post("/work/add", body).raise_for_status()
        return f"{work}.1"

    def job(self, job: str) -> Any:
        return next(node for node in self.voter_nodes if node.alive).get(f"/jobs/{job}")["job"]


def in_a_thread(work: Callable[[], None]) -> None:
    """Run `work` in a separate thread, because a thread that enters a network namespace cannot return from it."""
    failed: list[BaseException] = []

    def run() -> None:
        try:
            work()
        except BaseException as error:  # noqa: BLE001 - raised below, where somebody sees it
            failed.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    if failed:
        raise failed[0]


@contextlib.contextmanager
def hidden(folder: Path) -> Iterator[HiddenCluster]:
    """Yield the cluster, after moving the current thread into the clients' network namespace permanently."""
    names = HiddenCluster.names(3, 2)
    with Network(names, 1) as network, network.rules(towards([CLIENTS, *names], ["f1", "f2"], SHUT)):
        made = HiddenCluster(folder, network=network, credentials=Credentials(folder))
        try:
            made.start()
            made.apply_test_settings()
            yield made
        finally:
            made.stop()


@pytest.mark.smoke
def test_a_follower_with_an_unreachable_address_is_reached_through_its_channel(tmp_path: Path) -> None:
    cluster = HiddenCluster(tmp_path, credentials=Credentials(tmp_path))
    try:
        cluster.start()
        cluster.apply_test_settings()
        _use_the_channel(cluster)
    finally:
        cluster.stop()


@pytest.mark.long("test-chaos")
def test_follower_behind_nat_is_reached_through_its_tunnel(tmp_path: Path) -> None:
    if why := missing():
        pytest.skip(f"unsupported here: {why}")
    sweep()

    def scenario() -> None:
        with hidden(tmp_path) as cluster:
            f1 = cluster.nodes["f1"]
            with pytest.raises(httpx.ConnectTimeout):
                httpx.get(f"{f1.url}/health", verify=cluster.credentials.context, timeout=0.5)  # type: ignore[union-attr]
            _use_the_channel(cluster)

    in_a_thread(scenario)


def _use_the_channel(cluster: HiddenCluster) -> None:
    f1 = cluster.nodes["f1"]
    wait_until(lambda: {"f1", "f2"} <= cluster.channels().keys(), "the followers' channels", 60.0)
    _its_log_is_followed_while_its_voter_dies(cluster)
    _it_is_looked_at(cluster)
    _a_template_is_tried_on_it(cluster)
    _it_begins_anew_and_keeps_its_job(cluster, f1)
    cluster.run(CLIENTS, "nodes", "shutdown", "f1", "--api", cluster.voters_api)
    assert f1.process is not None
    assert f1.process.wait(20 * TIMEOUT_SCALE) == 0


def _its_log_is_followed_while_its_voter_dies(cluster: HiddenCluster) -> None:
    """Stream a job log through another follower behind NAT, then check that the job's artifact reaches a voter."""
    enough = cluster.folder / "enough-one"
    job = cluster.add("one", enough)
    wait_until(lambda: cluster.job(job)["actual"] == "running", "the job to run")
    assert cluster.job(job)["peer"] == "f1"
    with cluster.command("f2", "logs", job, "-f", "--api", cluster.nodes["f2"].url) as following:
        assert following.stdout is not None
        assert following.stdout.readline() == "line 0\n"
        before = wait_until(lambda: cluster.channels().get("f1", ""), "f1 to have its channel, which may just move")
        cluster.nodes[before].kill()
        wait_until(lambda: cluster.channels().get("f1", before) != before, "a new channel", 60.0)
        enough.touch()
        said = following.stdout.read()
    assert following.returncode == 0, said
    lines = said.splitlines()
    assert lines == [f"line {n}" for n in range(1, len(lines) + 1)], "lines were lost or shown twice"
    (whole,) = (cluster.folder / "f1" / "jobs").glob("one.1-*/stdout.log")
    assert lines[-1:] == whole.read_text().splitlines()[-1:], "the end was not shown"
    cluster.nodes[before].start()
    voters = set(cluster.voting)
    (file,) = wait_until(lambda: cluster.leader().get("/artifacts?kind=games")["artifacts"], "the file's row")
    digest = file["digest"]
    wait_until(
        lambda: voters & set(cluster.leader().get(f"/artifacts/{digest}/info")["artifact"]["holders"]),
        "the file to reach a voter",
    )


def _it_is_looked_at(cluster: HiddenCluster) -> None:
    node = cluster.leader()
    assert node.get("/relay/f1/health")["node_id"] == "f1"
    metrics = httpx.get(
        f"{node.url}/relay/f1/metrics",
        headers=node.headers,
        verify=cluster.credentials.context,
        timeout=10,  # type: ignore[union-attr]
    ).text
    assert "relay_channel_open 1.0" in metrics
    refused = node.post("/relay/forward", {"node_id": "f1", "path": "/settings"})
    assert (refused.status_code, refused.json()["code"]) == (403, "forbidden")


def _a_template_is_tried_on_it(cluster: HiddenCluster) -> None:
    said = cluster.run(
        "f2", "projects", "try", "talker", "-p", "until=/", "--node", "f1", "--json",
        "--api", cluster.nodes["f2"].url,
    )  # fmt: skip
    lines = [json.loads(line) for line in said.splitlines()]
    assert lines[0]["type"] == "started"
    assert lines[-1]["report"]["verdict"] == "completed", lines[-1]
    assert lines[-1]["stdout"] == "line 0\nline 1\nline 2\n"


def _it_begins_anew_and_keeps_its_job(cluster: HiddenCluster, f1: NodeProcess) -> None:
    enough = cluster.folder / "enough-two"
    job = cluster.add("two", enough)
    wait_until(lambda: cluster.job(job)["actual"] == "running", "the second job to run")
    assert f1.process is not None
    cluster.run(CLIENTS, "nodes", "restart", "f1", "--api", cluster.voters_api)
    wait_until(lambda: f1.log.count("event=node_started") == 2, "the node to begin anew", 60.0)
    assert f1.process.poll() is None, "it is another process"
    wait_until(lambda: "event=adopted jobs=1" in f1.log, "its job to be adopted")
    enough.touch()
    wait_until(lambda: cluster.job(job)["actual"] == "succeeded", "the job to end")

"""After a preemption notice, a job resumes on another machine from the checkpoint that was uploaded."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from statemachine.commands.cluster import ChangeSetting, PauseCluster
from statemachine.commands.work import AddWork
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster

#: Runs until stopped, and completes if it finds a checkpoint from an earlier attempt.
RESUMES = """
import json, os, signal, sys, time
if os.path.exists("checkpoint/at"):
    open("result.json", "w").write(json.dumps({"metrics": {"went on at": open("checkpoint/at").read()}}))
    sys.exit(0)
def end(*_):
    open("checkpoint/at", "w").write("a million")
    sys.exit(0)
signal.signal(15, end)
open("progress.jsonl", "w").write('{"counts": {"steps": 1}}\\n')
time.sleep(600)
"""


@pytest.fixture
def cluster(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[TestCluster]:
    """Yield one voter and two followers that poll for a preemption notice at the parametrized interval."""
    made = TestCluster(tmp_path, voters=1, followers=2)
    made.configure_nodes()
    for name in ("f1", "f2"):
        node = made.nodes[name]
        node.flags = (*node.flags, "--notice-file", str(tmp_path / f"{name}.notice"), "--notice-every-s", request.param)
    try:
        made.start_nodes()
        made.apply_test_settings()
        yield made
    finally:
        made.stop()


def running_on(cluster: TestCluster) -> NodeProcess:
    """Start the item, then pause the cluster so that no other node fetches its files before the preemption."""
    voter = cluster.nodes["v1"]
    argv = (sys.executable, "-c", RESUMES.replace("{", "{{").replace("}", "}}"))
    voter.propose(
        ChangeSetting("template/resumes", settings_codec.encode(Template(argv=argv))),
        AddWork("w", "task", template="resumes"),
    )

    def running() -> NodeProcess | None:
        (job,) = voter.get("/jobs?work_type=task")["active_jobs"] or (None,)
        return cluster.nodes[job["peer"]] if job and job["counts"] else None

    first = wait_until(running, "the program to have begun", 60.0)
    voter.propose(PauseCluster(True, "a test"))
    return first


def checkpoint_sent_away(cluster: TestCluster) -> dict[str, Any] | None:
    rows = cluster.nodes["v1"].get("/state/dump?table=artifacts")["tables"]["artifacts"].values()
    return next((row for row in rows if row["kind"] == "checkpoint" and "v1" in row["holders"]), None)


def goes_on_elsewhere(cluster: TestCluster, first: NodeProcess) -> None:
    voter = cluster.nodes["v1"]

    def completed() -> dict[str, Any] | None:
        row: dict[str, Any] = voter.get("/work/w")["work"]
        return row if row["status"] == "completed" else None

    voter.propose(PauseCluster(False))
    done = wait_until(completed, "the item to be completed elsewhere", 90.0)
    assert done["metrics"] == {"went on at": "a million"}
    assert voter.get(f"/jobs/{done['job']}")["job"]["peer"] != first.name


@pytest.mark.parametrize("cluster", ["0.5"], indirect=True)
def test_preempted_job_resumes_on_another_machine_from_its_checkpoint(cluster: TestCluster) -> None:
    first = running_on(cluster)
    (cluster.folder / f"{first.name}.notice").write_text("in two minutes")

    def told() -> bool:
        peers = {row["peer"]: row for row in cluster.nodes["v1"].get("/peers")["peers"]}
        return "in two minutes" in peers[first.name]["facts"].get("not_ready", "")

    wait_until(lambda: checkpoint_sent_away(cluster), "the checkpoint to be on the storage node", 60.0)
    wait_until(told, "the cluster to know of the notice", 60.0)
    first.kill()
    goes_on_elsewhere(cluster, first)


@pytest.mark.parametrize("cluster", ["3600"], indirect=True)
def test_node_stopped_with_a_preemption_notice_saves_its_jobs_first(cluster: TestCluster) -> None:
    """On Google Cloud, the preemption notice arrives together with the shutdown signal."""
    first = running_on(cluster)
    (cluster.folder / f"{first.name}.notice").write_text("now")
    assert first.terminate(60.0) == 0
    assert checkpoint_sent_away(cluster)
    goes_on_elsewhere(cluster, first)


@pytest.mark.parametrize("cluster", ["3600"], indirect=True)
def test_a_node_that_is_shut_down_with_its_jobs_uploads_their_checkpoints_first(cluster: TestCluster) -> None:
    first = running_on(cluster)
    first.post("/admin/shutdown", {"stop_jobs": True}).raise_for_status()
    wait_until(lambda: not first.alive, "the node to end", 60.0)
    assert checkpoint_sent_away(cluster)
    goes_on_elsewhere(cluster, first)

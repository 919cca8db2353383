"""A machine that vanishes without warning: its job resumes on another one from a replicated checkpoint."""

from __future__ import annotations

import contextlib
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.work import AddWork
from statemachine.settings import Artifacts, Timing
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster

#: Saves twice per second through a symbolic link, and completes if it finds a checkpoint from an earlier attempt.
COUNTS = """
import itertools, json, os, sys, time
if os.path.exists("checkpoint/latest"):
    open("result.json", "w").write(json.dumps(dict(metrics=dict(step=open("checkpoint/latest").read()))))
    sys.exit(0)
for step in itertools.count(1):
    with open("checkpoint/step%d" % step, "w") as file:
        file.write(str(step))
    os.symlink("step%d" % step, "checkpoint/next")
    os.replace("checkpoint/next", "checkpoint/latest")
    time.sleep(0.5)
"""
TIMING = Timing(
    heartbeat_ms=500,
    suspect_after_ms=3_000,
    dead_after_ms=12_000,
    lease_ms={"default": 15_000},
    grace_ms=2_000,
    checkpoint_ms=700,
)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[TestCluster]:
    nodes = TestCluster(tmp_path, voters=1, followers=2)
    try:
        nodes.start()
        yield nodes
    finally:
        nodes.stop()


def vanish(node: NodeProcess) -> None:
    """Kill a node and every process of its jobs at once."""
    assert node.process is not None
    descendants = psutil.Process(node.process.pid).children(recursive=True)
    node.kill()
    for process in descendants:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.kill()
    psutil.wait_procs(descendants, timeout=1)


def test_a_job_whose_machine_is_killed_resumes_elsewhere_from_its_last_uploaded_checkpoint(
    cluster: TestCluster,
) -> None:
    voter = cluster.nodes["v1"]
    voter.propose(
        ChangeSetting("timing", settings_codec.encode(TIMING)),
        # Ensure that periodic artifact replication is not what saves the checkpoint.
        ChangeSetting("artifacts", settings_codec.encode(Artifacts(collect_ms=3_600_000))),
        ChangeSetting("template/counts", settings_codec.encode(Template(argv=(sys.executable, "-c", COUNTS)))),
        AddWork("w", "task", template="counts"),
    )
    uploaded: set[str] = set()

    def three_uploads() -> bool:
        rows = voter.get("/state/dump?table=artifacts")["tables"]["artifacts"].values()
        uploaded.update(row["digest"] for row in rows if "v1" in row["holders"])
        return len(uploaded) >= 3

    wait_until(three_uploads, "three checkpoints to reach the voter", 60.0)
    (job,) = voter.get("/jobs?work_type=task")["active_jobs"]
    worker = cluster.nodes[job["peer"]]
    vanish(worker)
    last_step = int((worker.folder / "checkpoints/w/latest").read_text())
    shutil.rmtree(worker.folder / "checkpoints")

    def completed() -> dict[str, Any] | None:
        row: dict[str, Any] = voter.get("/work/w")["work"]
        return row if row["status"] == "completed" else None

    done = wait_until(completed, "the item to complete elsewhere", 90.0)
    assert 3 <= int(done["metrics"]["step"]) <= last_step
    assert voter.get(f"/jobs/{done['job']}")["job"]["peer"] != worker.name
    assert not voter.get("/state/dump?table=artifacts")["tables"]["artifacts"]

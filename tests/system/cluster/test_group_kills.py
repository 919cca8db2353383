"""A container that is killed as a whole and restarted, as Kubernetes does under cgroup v2 when memory runs out."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from executors.process import job_processes, memory_samples, oom_kills, shim_files
from ringrift_cluster.monitoring.alerts.failed_work import DEAD_LETTERS
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.work import AddWork
from statemachine.settings import Timing
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from tests.support.messages import mentions
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long("test-chaos"),
    pytest.mark.skipif(os.geteuid() != 0, reason="namespaces need root"),
]

MIB = 1 << 20
LIMIT_BYTES = 256 * MIB
HUNGRY = f"import time; data = b'x' * {200 * MIB}; time.sleep(600)"
#: Gives the container a cgroup v2 tree of ordinary files, so that the test works with any kernel.
ENTER_CONTAINER = f'mount --bind "$0" {oom_kills.CGROUP_MOUNT} && exec "$@"'


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[TestCluster]:
    cgroup = tmp_path / "cgroup"
    cgroup.mkdir()
    (cgroup / "memory").symlink_to(".")  # Where a machine with only cgroup v1 has the memory controller.
    (cgroup / "memory.max").write_text(str(LIMIT_BYTES))
    (cgroup / "memory.pressure").write_text("full avg10=0.00 avg60=0.00 avg300=0.00 total=0")
    nodes = TestCluster(tmp_path, voters=1)
    nodes.configure_nodes()
    namespaces = ("--pid", "--fork", "--mount-proc", "--cgroup", "--kill-child")
    nodes.nodes["f1"].launcher = ("unshare", *namespaces, "sh", "-c", ENTER_CONTAINER, str(cgroup))
    try:
        nodes.start_nodes()
        yield nodes
    finally:
        nodes.stop()


def add_items(voter: NodeProcess) -> None:
    templates = {"hungry": Template((sys.executable, "-c", HUNGRY)), "innocent": Template(("sleep", "600"))}
    voter.propose(ChangeSetting("timing", settings_codec.encode(Timing(backoff_ms=200, backoff_cap_ms=200))))
    for name, template in templates.items():
        voter.propose(ChangeSetting(f"template/{name}", settings_codec.encode(template)))
        voter.propose(AddWork(name, name, template=name, max_attempts=1))


def kill_and_restart_container(cluster: TestCluster, round_number: int, used_bytes: int) -> None:
    voter, container = cluster.nodes["v1"], cluster.nodes["f1"]
    (cluster.folder / "cgroup/memory.current").write_text(str(used_bytes))

    def is_measured(name: str, job_bytes: int) -> bool:
        paths = container.folder.glob(f"jobs/{name}.{round_number}-*/{memory_samples.SAMPLE_FILE}")
        samples = (shim_files.read_json_record(str(path)) or {} for path in paths)
        has_sample = any(sample["used_bytes"] == used_bytes and sample["job_bytes"] > job_bytes for sample in samples)
        return has_sample and read_item(voter, name)["status"] == "running"

    wait_until(lambda: is_measured("hungry", 200 * MIB) and is_measured("innocent", 0), "both jobs to run", 120.0)
    container.kill()
    wait_until(lambda: not any(map(has_processes, container.folder.glob("jobs/*"))), "the container to end")
    container.start()
    for name in ("hungry", "innocent"):
        wait_until(
            lambda job=f"{name}.{round_number}": voter.get(f"/jobs/{job}")["job"]["error_class"], "a report", 120.0
        )


def has_processes(job_dir: Path) -> bool:
    return bool(job_processes.find_job_pids(str(job_dir)))


def read_item(voter: NodeProcess, name: str) -> Any:
    return voter.get(f"/work/{name}")["work"]


def test_only_the_job_that_fills_the_container_uses_up_its_attempts(cluster: TestCluster) -> None:
    voter = cluster.nodes["v1"]
    add_items(voter)
    kill_and_restart_container(cluster, 1, used_bytes=LIMIT_BYTES // 4)
    for round_number in range(2, 6):
        kill_and_restart_container(cluster, round_number, used_bytes=LIMIT_BYTES)

    def list_error_classes(name: str) -> list[str]:
        return [voter.get(f"/jobs/{name}.{number}")["job"]["error_class"] for number in range(1, 6)]

    assert list_error_classes("hungry") == ["infrastructure", "oom", "oom", "oom", "oom"]
    assert list_error_classes("innocent") == ["infrastructure"] * 5
    assert read_item(voter, "hungry")["status"] == "failed"
    (alert,) = wait_until(
        lambda: [alert for alert in voter.get("/status")["alarms"] if alert["kind"] == DEAD_LETTERS.name]
    )
    assert alert["work"] == "hungry"
    assert mentions(alert["sentence"], LIMIT_BYTES // MIB)
    wait_until(lambda: read_item(voter, "innocent")["status"] == "running", "the other item to run again")
    assert read_item(voter, "innocent")["attempts"] == 1

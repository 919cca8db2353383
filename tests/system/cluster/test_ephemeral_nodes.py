"""Ephemeral nodes as real processes: the handover, an empty disk and the time limit."""

from __future__ import annotations

import contextlib
import io
import os
import shutil
import signal
import subprocess
import sys
import tarfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import psutil
import pytest
from msgspec.structs import replace

from executors.process.control import read_process_start_ticks
from executors.storage.store import BlobStore
from statemachine import settings as st
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.peers import DrainPeer
from statemachine.commands.work import AddWork
from statemachine.settings.templates import Template
from statemachine.types import Needs
from tests.support.node_processes import WORKLOAD, NodeProcess, TestCluster
from tests.support.state_machine import change_setting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long("test-chaos")

#: Counts steps in its checkpoint. It records the step at which it resumed, and the step that it saved on SIGTERM.
COUNTER = """
import os, pathlib, signal, sys, time
saved, trace = pathlib.Path("checkpoint/step"), open(sys.argv[1], "a", buffering=1)
step = int(saved.read_text()) if saved.exists() else 0
stopping = []
signal.signal(signal.SIGTERM, lambda *_: stopping.append(sys.argv[2] != "deaf"))
print("resumed", step, file=trace)
while not any(stopping):
    step += 1
    pathlib.Path("next").write_text(str(step))
    os.replace("next", saved)
    time.sleep(0.4)
print("saved", step, file=trace)
sys.exit(143)
"""
TIMING = st.Timing(heartbeat_ms=500, suspect_after_ms=3_000, dead_after_ms=4_000)


class Site:
    """One voter that requires tokens, and the ephemeral nodes that a test starts."""

    def __init__(self, voter: NodeProcess, folder: Path) -> None:
        self.voter, self.folder = voter, folder
        self.name, self.trace = folder.name[-20:].lstrip("_"), folder / "trace"
        self.processes: list[subprocess.Popen[bytes]] = []
        self.token = voter.post("/tokens", {"name": self.name, "scope": "join", "uses": 1}).json()["secret"]
        (folder / "tmp").mkdir()

    def start(self, *flags: str, ephemeral: bool = True) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "ringrift_cluster", "serve", "--node-id", self.name]
        command += ["--ephemeral"] if ephemeral else []
        command += ["--cluster", self.voter.cluster, "--disk-floor-percent", "0", *flags]
        variables = {"RINGRIFT_JOIN_TOKEN": self.token, "TMPDIR": str(self.folder / "tmp")}
        with (self.folder / "log").open("ab") as log:
            self.processes.append(subprocess.Popen(command, env=os.environ | variables, stdout=log, stderr=log))
        return self.processes[-1]

    def submit(self, habit: str = "plain") -> None:
        template = Template(argv=("{python}", "-c", COUNTER, str(self.trace), habit))
        self.submit_template(template)

    def submit_template(self, template: Template) -> None:
        """Add an item for this test's node only, because the killed node of an earlier test may still seem alive."""
        item = AddWork(self.name, "selfplay", template="test", needs=Needs(peers=(self.name,)))
        self.voter.propose(change_setting("template/test", template), item)

    def steps(self, word: str) -> list[int]:
        lines = self.trace.read_text().splitlines() if self.trace.exists() else []
        return [int(line.split()[1]) for line in lines if line.startswith(word)]

    def wait_for_start(self, count: int) -> None:
        wait_until(lambda: len(self.steps("resumed")) == count, f"start {count} of the job", 60.0)

    def table(self, name: str) -> dict[str, Any]:
        return dict(self.voter.get("/state/dump")["tables"][name])

    def read_last_uploaded_step(self) -> int:
        """Return the highest step in this test's checkpoints on the voter, or 0 if there is no checkpoint."""
        steps = [0]
        for digest, row in self.table("artifacts").items():
            if row["job"].startswith(self.name) and "v1" in row["holders"]:
                response = httpx.get(f"{self.voter.url}/artifacts/{digest}", headers=self.voter.headers)
                response.raise_for_status()
                with tarfile.open(fileobj=io.BytesIO(response.content)) as archive:
                    step_file = archive.extractfile("step")
                    assert step_file is not None
                    steps.append(int(step_file.read()))
        return max(steps)

    def kill_all(self) -> None:
        for process in self.processes:
            if process.poll() is None:
                for member in [psutil.Process(process.pid), *psutil.Process(process.pid).children(recursive=True)]:
                    with contextlib.suppress(psutil.NoSuchProcess):
                        member.kill()
                process.wait()


@pytest.fixture(scope="module")
def voter(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    cluster = TestCluster(tmp_path_factory.mktemp("voters"), voters=1, followers=0, token="root-token-of-this-test")
    try:
        cluster.start()
        yield cluster.leader()
    finally:
        cluster.stop()


@pytest.fixture
def site(voter: NodeProcess, tmp_path: Path) -> Iterator[Site]:
    voter.propose(change_setting("timing", TIMING))
    site = Site(voter, tmp_path)
    yield site
    site.kill_all()


def test_a_job_resumes_on_an_empty_disk_after_each_kind_of_signal(site: Site):
    site.submit()
    for count, numbers in enumerate([(signal.SIGTERM,), (signal.SIGUSR1, signal.SIGTERM)], 1):
        node = site.start()
        site.wait_for_start(count)
        for number in numbers:
            node.send_signal(number)
        assert node.wait(25) == 0
        assert site.table("peers")[site.name]["left"]
        assert site.table("tokens")[f"node:{site.name}"]["ended"]
        assert not list((site.folder / "tmp").iterdir())
        assert site.voter.get("/status")["alarms"] == []
    site.start()
    site.wait_for_start(3)
    assert site.steps("resumed") == [0, *site.steps("saved")]


def test_a_node_hands_its_checkpoint_over_to_a_drained_voter(site: Site):
    site.submit()
    node = site.start()
    site.wait_for_start(1)
    site.voter.propose(DrainPeer("v1", True))
    try:
        node.terminate()
        assert node.wait(25) == 0
        site.start()
        site.wait_for_start(2)
        assert site.steps("resumed") == [0, *site.steps("saved")]
    finally:
        site.voter.propose(DrainPeer("v1", False))


def test_a_killed_node_returns_with_an_empty_disk_and_resumes_from_a_periodic_checkpoint(site: Site):
    site.voter.propose(change_setting("timing", replace(TIMING, checkpoint_ms=500)))
    site.submit()
    site.start()
    first_step = wait_until(site.read_last_uploaded_step, "a checkpoint on the voter", 60.0)
    wait_until(lambda: site.read_last_uploaded_step() > first_step, "a later checkpoint on the voter", 60.0)
    site.kill_all()
    shutil.rmtree(next((site.folder / "tmp").iterdir()))
    last_step = wait_until(site.read_last_uploaded_step, "the last checkpoint on the voter")
    site.start()
    site.wait_for_start(2)
    # The voter may register one more checkpoint that arrived just before the kill.
    assert site.steps("resumed")[1] >= last_step > first_step


def test_a_counted_result_survives_a_kill_without_notice(site: Site):
    argv = ("{python}", str(WORKLOAD), "--name", "{work}", "--seconds", "0")
    site.submit_template(Template(argv=argv))
    site.start()
    wait_until(lambda: site.table("work")[site.name]["status"] == "completed", "the result", 60.0)
    site.kill_all()
    ((digest, _),) = (item for item in site.table("artifacts").items() if item[1]["job"].startswith(site.name))
    wait_until(lambda: "v1" in site.table("artifacts")[digest]["holders"], "the voter to register its copy")
    assert httpx.get(f"{site.voter.url}/artifacts/{digest}", headers=site.voter.headers).text == f"{site.name} 10\n"


def rename_node(site: Site) -> None:
    site.name += "-next"
    site.token = site.voter.post("/tokens", {"name": site.name, "scope": "join", "uses": 1}).json()["secret"]


@pytest.mark.parametrize("stop_at", ["", "node_started", "joined"])
def test_the_successor_of_a_killed_node_reuses_its_directory_and_saves_its_last_copies(site: Site, stop_at: str):
    site.start()
    wait_until(lambda: site.name in site.table("peers"), "the node to join", 60.0)
    site.kill_all()
    (directory,) = (site.folder / "tmp").iterdir()
    content, log = f"last copy {stop_at}".encode(), site.folder / "log"
    digest = BlobStore(directory / "artifacts").add(content)
    site.voter.propose(RegisterArtifact(digest, len(content), "model", "game", site.name))
    if stop_at:
        rename_node(site)
        log.unlink()
        node = site.start()
        wait_until(lambda: f"event={stop_at} " in log.read_text(), stop_at, 60.0, interval_s=0.005)
        node.terminate()
        assert node.wait(60) == 0
        assert directory.exists() or "v1" in site.table("artifacts")[digest]["holders"]
    if directory.exists():
        rename_node(site)
        node = site.start()
        wait_until(lambda: "v1" in site.table("artifacts")[digest]["holders"], "a copy on the voter", 90.0)
        assert list((site.folder / "tmp").iterdir()) == [directory]
        node.terminate()
        assert node.wait(60) == 0
        assert not directory.exists()


def test_the_successor_of_a_killed_node_ends_the_jobs_that_have_survived(site: Site):
    site.submit("deaf")
    node = site.start()
    site.wait_for_start(1)
    survivors = psutil.Process(node.pid).children(recursive=True)
    node.kill()
    node.wait()
    rename_node(site)
    site.start()
    wait_until(lambda: site.name in site.table("peers"), "the node to join", 60.0)
    assert not [process for process in survivors if read_process_start_ticks(process.pid)]


def test_a_node_with_its_old_disk_keeps_a_valid_token_and_replaces_an_ended_one(site: Site):
    disk = ("--data-dir", str(site.folder / "data"))
    assert site.start(*disk, "--exit-when-idle", "4s").wait(60) == 0
    first = site.table("tokens")[f"node:{site.name}"]["created_at_ms"]
    node = site.start(*disk)
    wait_until(lambda: site.table("peers")[site.name]["status"] == "alive", "the node to return", 60.0)
    second = site.table("tokens")[f"node:{site.name}"]["created_at_ms"]
    node.kill()
    assert site.start(*disk, "--exit-when-idle", "4s").wait(60) == 0
    assert first != second == site.table("tokens")[f"node:{site.name}"]["created_at_ms"]


def test_the_time_limit_holds_even_if_the_job_ignores_sigterm(site: Site):
    site.submit("deaf")
    ends_at = time.time() + 20
    assert site.start("--ends-at", str(ends_at), "--handover-s", "6").wait(60) == 0
    assert time.time() < ends_at
    assert len(site.steps("resumed")) == 1
    assert site.table("work")[site.name]["status"] == "pending"


def test_without_a_cluster_the_node_exits_by_the_deadline_and_keeps_its_files(site: Site):
    site.submit()
    node = site.start("--handover-s", "3")
    site.wait_for_start(1)
    assert site.voter.process is not None
    site.voter.process.send_signal(signal.SIGSTOP)
    try:
        node.terminate()
        assert node.wait(5) == 75
    finally:
        site.voter.process.send_signal(signal.SIGCONT)
    assert len(site.steps("saved")) == 1
    assert list((site.folder / "tmp").iterdir())


def test_a_duplicate_waits_for_the_id_and_stops_promptly(site: Site):
    site.start()
    wait_until(lambda: site.name in site.table("peers"), "the node to join", 60.0)
    duplicate = site.start()
    wait_until(lambda: "event=join_waits" in (site.folder / "log").read_text(), "the duplicate to wait", 60.0)
    duplicate.terminate()
    assert duplicate.wait(10) == 0
    assert not site.table("tokens")[f"node:{site.name}"]["ended"]


@pytest.mark.parametrize(("flags", "number"), [(("--stop-jobs",), signal.SIGTERM), ((), signal.SIGUSR1)])
def test_a_permanent_follower_that_stops_its_jobs_saves_them_and_leaves(
    site: Site, flags: tuple[str, ...], number: int
):
    site.submit()
    node = site.start("--port", "0", "--data-dir", str(site.folder / "data"), *flags, ephemeral=False)
    site.wait_for_start(1)
    node.send_signal(number)
    assert node.wait(60) == 0
    assert site.table("peers")[site.name]["left"]
    assert not site.table("tokens")[f"node:{site.name}"]["ended"]
    (checkpoint,) = (row for row in site.table("artifacts").values() if row["job"].startswith(site.name))
    assert "v1" in checkpoint["holders"]

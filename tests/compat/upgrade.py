"""Test a rolling upgrade under load: upgrade each node, roll back, upgrade again, then raise the feature level.

    python -m tests.compat.upgrade COMMIT

A leader is killed during the rollback and during the second upgrade. Each item must run once and be counted once, and
all nodes must agree after each step, regardless of their release.
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ringrift_cluster.client import Client, NewWork
from statemachine import settings as st
from statemachine.commands.cluster import ChangeSetting
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.work import OPEN_WORK
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until
from tests.system.chaos.checks import lives, miscounted, overlaps
from tests.system.chaos.run import PROGRAM

ROOT = Path(__file__).parents[2]
#: The number of items that are queued or running at any time.
IN_FLIGHT = 12
#: Leases are long enough to survive a node restart on a busy machine.
TIMING = st.Timing(
    heartbeat_ms=1_000, suspect_after_ms=5_000, dead_after_ms=60_000, lease_ms={"default": 60_000}, grace_ms=5_000
)
SECONDS = ("0.3", "1", "2.5", "6")


def unpack(commit: str, into: Path) -> Path:
    """Extract the source tree of a commit. Raise SystemExit if the installed packages are incompatible with it."""
    into.mkdir()
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, check=True, capture_output=True).stdout
    subprocess.run(["tar", "x", "-C", into], input=archive, check=True)
    tried = subprocess.run(
        [sys.executable, "-m", "ringrift_cluster", "--version"], cwd=into, capture_output=True, text=True
    )
    if tried.returncode:
        sys.exit(f"{commit} does not run with the packages that are installed here:\n{tried.stderr}")
    return into


class Upgrade:
    def __init__(self, folder: Path, tree: Path) -> None:
        self.cluster = TestCluster(folder, voters=3, followers=2, cpu_slots=3)
        self.marks = folder / "marks"
        self.tree = tree
        self.works: list[str] = []
        self._began_s = time.monotonic()

    def tell(self, text: str) -> None:
        print(f"{time.monotonic() - self._began_s:6.1f} s  {text}", flush=True)

    def install(self, node: NodeProcess, *, old: bool) -> None:
        """Select a node's release through its working directory, where Python looks for modules first."""
        node.launcher = ("env", f"--chdir={self.tree}") if old else ()
        node.environment = {"PYTHONPATH": str(self.tree)} if old else {}

    def change(self, node: NodeProcess, *, old: bool, kill: bool = False) -> None:
        """Restart a node with the other release, and check that all nodes agree and work continues."""
        leads = node.name == self.cluster.leader().name
        if kill:
            node.kill()
        else:
            node.terminate(60.0)
        self.install(node, old=old)
        node.start()
        wait_until(lambda: node.get("/status")["ready"], f"{node.name} to be ready", 90.0)
        self.cluster.wait_for_same_digest()
        done = self.completed()
        wait_until(lambda: self.completed() > done, "items to be completed", 60.0)
        name, end = f"{node.name}, the leader," if leads else node.name, "killed" if kill else "stopped"
        release = "earlier" if old else "present"
        self.tell(f"{name} {end}, started as the {release} release; {self.completed()} items completed")

    def completed(self) -> int:
        return int(self.cluster.leader().get("/status")["work_queue"]["by_status"].get("completed", 0))

    @contextmanager
    def load(self) -> Iterator[None]:
        """Add items in the background whenever few remain."""
        enough = threading.Event()
        failures: list[BaseException] = []

        def add() -> None:
            addresses = [node.url for node in self.cluster.nodes.values()]
            try:
                with Client(addresses, retry_s=120.0) as client:
                    while not enough.wait(0.2):
                        for _ in range(IN_FLIGHT - unfinished(client.status().work_queue.by_status)):
                            number = len(self.works)
                            item = NewWork(
                                work_id=f"w{number}",
                                work_type="selfplay",
                                config="hex8_2p",
                                template="marked",
                                params={"seconds": SECONDS[number % len(SECONDS)]},
                            )
                            self.works.append(f"w{number}")
                            client.work_add(item)
            except BaseException as error:  # noqa: BLE001 - told by the thread that waits
                failures.append(error)
                self.tell(f"nothing is added any more: {error!r}")

        adding = threading.Thread(target=add)
        adding.start()
        try:
            yield
        finally:
            enough.set()
            adding.join()
        assert not failures, failures

    def run(self) -> list[str]:
        cluster = self.cluster
        cluster.configure_nodes()
        for node in cluster.nodes.values():
            self.install(node, old=True)
            node.start()
        argv = ("{python}", "-I", "-S", str(PROGRAM), str(self.marks), "{work}", "{seconds}", "plain")
        template = Template(argv=argv, require_outputs=("games",), require_counts=("games",))
        leader = cluster.leader()
        leader.propose(
            ChangeSetting("timing", settings_codec.encode(TIMING)),
            ChangeSetting("template/marked", settings_codec.encode(template)),
        )
        self.tell(f"a cluster of the earlier release works, at feature level {self.level()}")
        with self.load():
            self.everywhere(old=False)
            self.everywhere(old=True)
            self.everywhere(old=False)
            while self.level() < SUPPORTED_FEATURE_LEVEL:
                body = {"level": self.level() + 1}
                # A node reports its supported feature level in its next heartbeat.
                wait_until(lambda body=body: cluster.leader().post("/admin/feature-level", body).is_success, str(body))
                cluster.wait_for_same_digest()
                self.tell(f"feature level {self.level()}")
            done = self.completed()
            wait_until(lambda: self.completed() > done + IN_FLIGHT, "items to be completed", 60.0)
        return self.verdict()

    def everywhere(self, *, old: bool) -> None:
        """Switch all nodes to a release, followers first. The second voter to switch is the current leader and is
        killed.
        """
        voters = [node for node in self.cluster.nodes.values() if node.role == "voter"]
        for node in self.cluster.nodes.values():
            if node.role == "follower":
                self.change(node, old=old)
        first = next(node for node in voters if node.name != self.cluster.leader().name)
        self.change(first, old=old)
        second = self.cluster.leader()
        if second is first:
            second = next(node for node in voters if node is not first)
        self.change(second, old=old, kill=True)
        self.change(next(node for node in voters if node not in (first, second)), old=old)

    def level(self) -> int:
        return int(self.cluster.leader().get("/status")["feature_level"])

    def verdict(self) -> list[str]:
        leader = self.cluster.leader()
        wait_until(lambda: not unfinished(leader.get("/status")["work_queue"]["by_status"]), "all items to end", 120.0)
        self.cluster.wait_for_same_digest()
        found = lives(self.marks.read_text().splitlines())
        started = [life.work for life in found]
        twice = sorted({work for work in started if started.count(work) > 1})
        tables = leader.get("/state/dump")["tables"]
        self.tell(f"{len(self.works)} items, {len(found)} starts of their program")
        again = [f"{work} ran {started.count(work)} times: {reasons(tables['jobs'], work)}" for work in twice]
        return [*again, *overlaps(found), *miscounted(self.works, tables, found)]


def unfinished(by_status: Mapping[str, int]) -> int:
    return sum(by_status.get(status, 0) for status in OPEN_WORK)


def reasons(jobs: Mapping[str, Any], work: str) -> str:
    """Describe how each attempt of an item ended."""
    attempts = [job for job in jobs.values() if job["work"] == work]
    return "; ".join(f"{job['job']} on {job['peer']}: {job['error'] or job['actual']}" for job in attempts)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.compat.upgrade", description=__doc__)
    parser.add_argument("commit", help="of the earlier release")
    commit = parser.parse_args().commit
    folder = Path(tempfile.mkdtemp(prefix="upgrade-"))
    upgrade = Upgrade(folder, unpack(commit, folder / "release"))
    try:
        problems = upgrade.run()
    except AssertionError as error:
        problems = [str(error)]
    finally:
        upgrade.cluster.stop()
    if problems:
        print(*problems, f"the nodes' logs and data are in {folder}", sep="\n")
        return 1
    shutil.rmtree(folder)
    print("every item ran once and counts once")
    return 0


if __name__ == "__main__":
    sys.exit(main())

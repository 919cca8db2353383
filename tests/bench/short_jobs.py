"""Compares short jobs on release 0.8.0 and on this checkout: python -m tests.bench.short_jobs [--rounds 2]

One node runs separate jobs of `true` on 2 and on 8 slots, and the command `run -- true`, and then stands idle. Last, a
leader without slots serves 50 simulated workers, which send heartbeats and complete each job after 2 seconds.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import httpx
import psutil

from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.jobs import CompleteJob, ReportJob
from statemachine.commands.peers import JoinPeer, RecordHeartbeats
from statemachine.commands.work import AddWork
from statemachine.schema.jobs import Actual
from statemachine.settings import codec
from statemachine.settings.templates import Template
from statemachine.types import Beat, PeerFacts
from tests.bench.releases import CURRENT, Release, alternate, run_cluster, unpack_baseline
from tests.bench.results import machine
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

SLOT_COUNTS = (2, 8)
WORKER_COUNT = 50
WORKER_JOB_S, WORKER_HEARTBEAT_S = 2.0, 1.0
#: The simulated workers learn of their jobs from one request per interval.
WORKER_POLL_S = 0.2
#: The default limit of a queue. These items last for 40 seconds.
LEADER_ITEM_COUNT = 1_000
BATCH_SIZE = 200

Figures = dict[str, float]


@contextmanager
def run_single_node(release: Release, slots: int) -> Iterator[NodeProcess]:
    """Run one node with the template `true` and the product's default settings."""

    def configure_node(cluster: TestCluster) -> None:
        cluster.nodes["v1"].cpu_slots, cluster.nodes["v1"].progress_every_s = slots, None

    with run_cluster(release, followers=0, configure=configure_node) as cluster:
        node = cluster.nodes["v1"]
        node.propose(ChangeSetting("template/true", codec.encode(Template(argv=("true",)))))
        yield node


def read_node_cpu_s(node: NodeProcess) -> float:
    """Return the CPU time of the node's threads. The clock ticks of /proc/PID/stat are too coarse for an idle node."""
    assert node.process is not None
    files = Path(f"/proc/{node.process.pid}/task").glob("*/schedstat")
    return sum(int(file.read_text().split()[0]) for file in files) / 1e9


def read_job_cpu_s(node: NodeProcess) -> float:
    assert node.process is not None
    times = psutil.Process(node.process.pid).cpu_times()
    return float(times.children_user + times.children_system)


def queue_items(node: NodeProcess, prefix: str, count: int) -> None:
    for first in range(0, count, BATCH_SIZE):
        numbers = range(first, min(first + BATCH_SIZE, count))
        node.propose(*(AddWork(f"{prefix}-{number}", "sweep", template="true") for number in numbers))


def run_items(node: NodeProcess, prefix: str, count: int) -> None:
    queue_items(node, prefix, count)
    with httpx.Client(base_url=node.url) as http:

        def has_items(status: str) -> bool:
            return bool(http.get("/work", params={"status": status, "limit": 1}).json()["items"])

        wait_until(lambda: not any(map(has_items, ("pending", "claimed", "running"))), "the queue to empty", 120.0)
        assert not has_items("failed"), "a job has failed"


def measure_jobs(node: NodeProcess, count: int) -> Figures:
    run_items(node, "warm", node.cpu_slots)
    node_cpu_s, job_cpu_s, started_s = read_node_cpu_s(node), read_job_cpu_s(node), time.monotonic()
    run_items(node, "item", count)
    case = f"{node.cpu_slots} slots"
    return {
        f"{case}: jobs per second": count / (time.monotonic() - started_s),
        f"{case}: CPU per job in the node, ms": 1000 * (read_node_cpu_s(node) - node_cpu_s) / count,
        f"{case}: CPU per job in the shim and the program, ms": 1000 * (read_job_cpu_s(node) - job_cpu_s) / count,
    }


def measure_run_command(release: Release, node: NodeProcess, count: int) -> Figures:
    command = release.build_command("run", "--api", node.url, "--", "true")
    durations_s = []
    for _ in range(count):
        started_s = time.monotonic()
        subprocess.run(command, check=True, stdin=subprocess.DEVNULL)
        durations_s.append(time.monotonic() - started_s)
    return {"`run -- true`, median ms": 1000 * statistics.median(durations_s)}


def measure_cpu_percent(node: NodeProcess, duration_s: float) -> float:
    cpu_s = read_node_cpu_s(node)
    time.sleep(duration_s)  # This is the period of the measurement.
    return 100 * (read_node_cpu_s(node) - cpu_s) / duration_s


class SimulatedWorkers:
    """Workers with one slot each, whose reports arrive as separate proposals."""

    def __init__(self, leader: NodeProcess) -> None:
        self._leader = leader
        self._names = [f"worker-{number}" for number in range(WORKER_COUNT)]
        self._due_at_s: dict[tuple[str, int], float] = {}
        self.completed_count = 0
        self.stopped = threading.Event()

    def run(self) -> None:
        facts = PeerFacts(cpu_slots=1, ram_bytes=1 << 34, disk_free_bytes=1 << 40)
        self._leader.propose(*(JoinPeer(name, 1, "boot", "follower", "", facts) for name in self._names))
        heartbeats = RecordHeartbeats(tuple(Beat(name, 1) for name in self._names))
        periodic_steps = {
            WORKER_HEARTBEAT_S: partial(self._leader.propose, heartbeats),
            WORKER_POLL_S: self._start_assigned_jobs,
        }
        ran_at_s = dict.fromkeys(periodic_steps, 0.0)
        while not self.stopped.wait(0.005):
            for interval_s, step in periodic_steps.items():
                if time.monotonic() >= ran_at_s[interval_s] + interval_s:
                    ran_at_s[interval_s] = time.monotonic()
                    step()
            self._complete_oldest_job_if_due()

    def _start_assigned_jobs(self) -> None:
        for job in self._leader.get("/jobs?status=pending")["active_jobs"]:
            self._leader.propose(ReportJob(job["job"], job["fence"], Actual.RUNNING, 0))
            # Spread the completions evenly, because simultaneous completions would share a pass of the scheduler.
            latest_due_s = max(self._due_at_s.values(), default=0.0)
            due_s = max(time.monotonic() + WORKER_JOB_S / 2, latest_due_s + WORKER_JOB_S / WORKER_COUNT)
            self._due_at_s[job["job"], job["fence"]] = due_s

    def _complete_oldest_job_if_due(self) -> None:
        key = next(iter(self._due_at_s), None)
        if key is not None and self._due_at_s[key] <= time.monotonic():
            del self._due_at_s[key]
            self._leader.propose(CompleteJob(*key))
            self.completed_count += 1


def measure_leader(release: Release, duration_s: float) -> Figures:
    with run_single_node(release, 0) as leader:
        queue_items(leader, "item", LEADER_ITEM_COUNT)
        workers = SimulatedWorkers(leader)
        thread = threading.Thread(target=workers.run)
        thread.start()
        try:
            wait_until(lambda: workers.completed_count, "a worker to complete a job")
            earlier_count = workers.completed_count
            cpu_percent = measure_cpu_percent(leader, duration_s)
            rate = (workers.completed_count - earlier_count) / duration_s
        finally:
            workers.stopped.set()
            thread.join()
    case = f"leader of {WORKER_COUNT} workers"
    return {f"{case}: jobs per second": rate, f"{case}: CPU, % of a core": cpu_percent}


def measure_release(release: Release, options: argparse.Namespace) -> Figures:
    figures: Figures = {}
    for slots in SLOT_COUNTS:
        with run_single_node(release, slots) as node:
            figures |= measure_jobs(node, options.jobs)
            if slots == SLOT_COUNTS[-1]:
                figures |= measure_run_command(release, node, options.runs)
                figures["idle node: CPU, % of a core"] = measure_cpu_percent(node, options.seconds)
    return figures | measure_leader(release, options.seconds)


def main(arguments: Sequence[str] | None = None) -> dict[str, list[float]]:
    """Print the medians of the rounds, and return them by case: first that of 0.8.0, then that of this checkout."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--jobs", type=int, default=200, help="jobs per round and number of slots")
    parser.add_argument("--runs", type=int, default=9, help="commands per round")
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of each measurement of CPU use")
    options = parser.parse_args(arguments)
    print(machine(), flush=True)
    samples: defaultdict[str, defaultdict[Release, list[float]]] = defaultdict(lambda: defaultdict(list))
    with unpack_baseline("0.8.0") as baseline:
        releases = (baseline, CURRENT)
        for release in releases:
            release.compile_modules()
        for release in alternate(releases, options.rounds):
            for case, value in measure_release(release, options).items():
                samples[case][release].append(value)
    table = {case: [statistics.median(values[release]) for release in releases] for case, values in samples.items()}
    print(f"| Case | {baseline.name} | {CURRENT.name} | Ratio |\n|---|--:|--:|--:|")
    for case, (before, after) in table.items():
        print(f"| {case} | {before:.2f} | {after:.2f} | {after / before:.2f} |")
    return table


if __name__ == "__main__":
    main()

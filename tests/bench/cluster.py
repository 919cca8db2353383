"""Benchmarks a real cluster over HTTP: single adds at several concurrency levels, and batched add-claim-complete
cycles.

    python -m tests.bench cluster

Three voter processes run as under `ringrift-node serve`. This process generates the load on the same cores. Every
acknowledged command is on disk on a majority of the voters.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import httpx
import msgspec
import psutil

from statemachine import settings as st
from statemachine.commands.cluster import ChangeSetting
from statemachine.settings import codec as settings_codec
from tests.bench.results import Results
from tests.bench.wire import Step, closed_loop, post
from tests.support.node_processes import TestCluster

DEPTHS = (1, 64)
BATCH = 100
#: Number of connections that run cycles concurrently.
CYCLERS = 8
_numbers = itertools.count()
_json = msgspec.json.encode


def item(work_type: str = "") -> dict[str, object]:
    """Return a work item of about 200 bytes. Work types vary so that no single queue fills up."""
    number = next(_numbers)
    params = {"model": "x" * 100, "seed": str(number)}
    return {"work_id": f"b{number}", "work_type": work_type or f"kind{number % 500}", "params": params}


def single_adds(_: int) -> Step:
    return lambda answer: post("/work/add", _json(item()))


def cycles(number: int) -> Step:
    """Return a client that repeatedly adds, claims and completes 100 items."""
    steps = itertools.cycle(("add", "claim", "complete"))

    def step(answer: bytes | None) -> bytes:
        match next(steps):
            case "add":
                return post("/work/add", _json([item(f"cycle{number}") for _ in range(BATCH)]))
            case "claim":
                claim = {"node_id": f"worker{number}", "work_types": [f"cycle{number}"], "max_items": BATCH}
                return post("/work/claim", _json(claim))
        granted = msgspec.json.decode(answer or b"")["items"]
        assert len(granted) == BATCH, f"{len(granted)} items were claimed"
        done = [{"job": g["job"], "fence": g["fence"], "counts": {"games": 1}} for g in granted]
        return post("/work/complete", _json(done))

    return step


@contextlib.contextmanager
def voters() -> Iterator[TestCluster]:
    """Start three voters with no limit on pending work or on the number of nodes."""
    with tempfile.TemporaryDirectory() as folder:
        cluster = TestCluster(Path(folder), voters=3, followers=0)
        try:
            cluster.start()
            cluster.leader().propose(
                ChangeSetting("limits", settings_codec.encode(st.Limits(pending_per_class=10**9, peers=10**6)))
            )
            yield cluster
        finally:
            cluster.stop()


def take_stalls(results: Results, cluster: TestCluster) -> None:
    """Record each voter's longest stalls since startup, as reported by its metrics."""
    names = {
        "ringrift_raft_stall_max_seconds": "stall.consensus_ms",
        "ringrift_http_loop_stall_max_seconds": "stall.http_ms",
    }
    for node in cluster.list_running_nodes():
        for line in httpx.get(f"{node.url}/metrics", timeout=30.0).text.splitlines():
            name, _, value = line.partition(" ")
            if name in names:
                results.record_worst(names[name], float(value) * 1000)


def cpu_s(cluster: TestCluster) -> dict[str, float]:
    """Return the CPU seconds used by each voter process."""
    return {
        node.name: sum(psutil.Process(node.process.pid).cpu_times()[:2])
        for node in cluster.list_running_nodes()
        if node.process
    }


def measured(cluster: TestCluster, depth: int, seconds: float, steps: Callable[[int], Step], each: int) -> list[float]:
    """Run a closed loop and return its latencies. Print the CPU time per operation on the leader and on another voter.

    On a busy machine, CPU time is more informative than throughput. `each` is the number of operations per request.
    """
    leader = cluster.leader()
    asyncio.run(closed_loop([leader.port], min(depth, 16), 0.5, steps))
    before = cpu_s(cluster)
    times = asyncio.run(closed_loop([leader.port], depth, seconds, steps))
    took = {name: (after - before[name]) / max(len(times) * each, 1) * 1e6 for name, after in cpu_s(cluster).items()}
    print(
        f"  CPU for one operation: {took.pop(leader.name):.0f} us at the leader, {max(took.values()):.0f} us elsewhere"
    )
    return times


def run(results: Results, seconds: float = 4.0) -> None:
    with voters() as cluster:
        for depth in DEPTHS:
            results.record_load("http", depth, seconds, measured(cluster, depth, seconds, single_adds, 1))
        times = measured(cluster, CYCLERS, seconds, cycles, BATCH)
        rate = len(times) * BATCH / seconds
        results.record("http.batch.ops_per_s", rate)
        results.record("http.batch.cycles_per_s", rate / 3)
        print(f"http: batches of {BATCH} from {CYCLERS} workers: {rate:,.0f} operations/s, {rate / 3:,.0f} cycles/s")
        take_stalls(results, cluster)

"""Measures a node's cost for routes, controllers, alerts and metrics at two cluster sizes.

    python -m tests.bench.growth [--factor 10] [--only status]

Each figure is the median CPU time of several samples, including work on other threads. A new match is recorded between
samples. `held` is the longest uninterrupted use of the thread that applies entries. The first request after node
startup is measured separately.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import statistics
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import httpx

from executors.jobs.logs import JobLogReader
from executors.storage.store import BlobStore
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import NodeFileServices, NodeProcessControl, Services
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from ringrift_cluster.monitoring.history_metrics import collect_state_metrics
from ringrift_cluster.protocol.status import AgentStatus
from statemachine.commands.matches import RecordMatch
from statemachine.replica import ReadResult
from statemachine.state import State
from statemachine.types import MatchResult, Tally
from tests.bench.api_requests import NoHeartbeats
from tests.bench.results import machine
from tests.support.extensions import ALL_POLICIES, EXTENSION_PARTS
from tests.support.large_states import ClusterSize, build_large_state, list_config_keys
from tests.support.memory_replica import MemoryReplica

TIMES = 5

#: The routes that an open dashboard and Prometheus request.
ROUTES = (
    "/status",
    "/elo/history",
    "/elo/rankings",
    "/peers?limit=1000",
    "/jobs?limit=1000",
    "/work/pending?limit=40",
    "/gauntlet/results?limit=30",
    "/tournament/list?limit=6",
    "/abtest/list?limit=6",
    "/cmaes/status?limit=6",
    "/fleet",
    "/tokens/own",
    "/work//{item}",
    "/schedule",
    "/pipeline/status",
    "/metrics",
    "/work/status",
    "/gpus",
    "/progress",
)


@dataclass
class Cost:
    """A cost in milliseconds of CPU time."""

    first: float
    usual: float
    held: float


class Measured(MemoryReplica):
    """A replica that records the duration of its longest read."""

    held_s = 0.0

    async def read[T](self, query: Callable[[State], T], **options: Any) -> ReadResult[T]:
        def timed(state: State) -> T:
            began = time.thread_time()
            try:
                return query(state)
            finally:
                self.held_s = max(self.held_s, time.thread_time() - began)

        return await super().read(timed, **options)


class Bench:
    """A cluster state on which costs are measured."""

    def __init__(self, size: ClusterSize, folder: Path) -> None:
        self.replica = Measured()
        self.replica.machine = build_large_state(size)
        self.key = list_config_keys(size)[0]
        self.number = 0
        self.services = Services(
            replica=self.replica,
            extensions=EXTENSION_PARTS,
            heartbeats=NoHeartbeats(),
            agent=lambda: AgentStatus(True),
            files=NodeFileServices(BlobStore(folder), JobLogReader(folder)),
            process=NodeProcessControl(lambda order: None),
        )
        transport = httpx.ASGITransport(create_app(self.services))
        self.http = httpx.AsyncClient(transport=transport, base_url="http://a", timeout=600)
        gc.collect()
        gc.freeze()

    @property
    def state(self) -> State:
        return self.replica.machine.state

    def change(self) -> None:
        """Record another match."""
        self.number += 1
        result = MatchResult("heuristic", "random", (Tally(seats_a=1, seats_b=1, wins_a=1, wins_b=1, draws=0),))
        self.replica.commit_commands(
            RecordMatch(match=f"m-{self.number}", config=self.key, result=result, peer="node-1")
        )

    def policy(self, run: Callable[[State], object]) -> Cost:
        times = []
        for _ in range(TIMES):
            self.change()
            began = time.thread_time()
            run(self.state)
            times.append(1_000 * (time.thread_time() - began))
        return Cost(times[0], statistics.median(times[1:]), max(times[1:]))

    async def route(self, path: str) -> Cost:
        item = next(name for _, _, group in self.state.index.groups() for _, _, name in group.queue)
        times, held = [], []
        for _ in range(TIMES):
            self.change()
            self.replica.held_s = 0.0
            began = time.process_time()
            answer = await self.http.get(path.format(item=item))
            times.append(1_000 * (time.process_time() - began))
            held.append(1_000 * self.replica.held_s)
            assert answer.status_code == 200, answer.text
        return Cost(times[0], statistics.median(times[1:]), max(held))


async def costs(size: ClusterSize, only: str) -> dict[str, Cost]:
    """Measure all costs at one cluster size."""
    with TemporaryDirectory() as folder:
        bench = Bench(size, Path(folder))
        found = {path: await bench.route(path) for path in ROUTES if only in path}
        found |= {name: bench.policy(run) for name, run in _policies() if only in name}
        await bench.http.aclose()
    return found


def _policies() -> Iterator[tuple[str, Callable[[State], object]]]:
    yield from ((f"policy {name}", policy) for name, (policy, _) in ALL_POLICIES.items())
    yield "alarms", find_state_alerts
    yield "figures of a minute", collect_state_metrics


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--factor", type=int, default=10)
    parser.add_argument("--only", default="", help="measure what has this in its name")
    options = parser.parse_args()
    print(machine())
    small = asyncio.run(costs(ClusterSize(), options.only))
    large = asyncio.run(costs(ClusterSize().times(options.factor), options.only))
    print(f"| ms of CPU time | N | {options.factor} N | factor | first at {options.factor} N | held |")
    print("|---|---|---|---|---|---|")
    for name, one in small.items():
        many = large[name]
        ratio = many.usual / max(one.usual, 0.01)
        print(f"| {name} | {one.usual:.1f} | {many.usual:.1f} | {ratio:.1f} | {many.first:.1f} | {many.held:.1f} |")


if __name__ == "__main__":
    main()

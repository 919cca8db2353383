"""Measures three real voters and their followers on an aged state, with default settings."""

from __future__ import annotations

import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import httpx
import msgspec
import psutil

from ringrift_cluster.replication.compressed_snapshots import MEDIA_TYPE
from statemachine.commands import encode_command
from tests.bench.aged_nodes import RATINGS, TIMEOUT_S, build_heartbeats, create_cluster, report_results, start_nodes
from tests.bench.aged_sample import Tables
from tests.support.node_processes import NodeProcess
from tests.support.waiting import wait_until

DASHBOARD = (
    "/status?loops=false",
    "/overview?stages=true",
    "/elo/champions?limit=200",
    "/costs?rows=false&nodes=false",
)
#: More entries than a voter retains before a snapshot.
MISSED_ENTRIES = 5_200
#: The pause lets new results arrive and the short-lived caches expire.
REQUEST_ROUNDS, REQUEST_PAUSE_S = 9, 3

Figure = tuple[str, float]


class AgedCluster:
    def __init__(self, tables: Tables, folder: Path, followers: int) -> None:
        self._cluster = create_cluster(tables, folder, voters=3, followers=followers + 1)
        nodes = list(self._cluster.nodes.values())
        self._voters, self._followers = nodes[:3], nodes[3:]
        self._tables = tables
        self._http = httpx.Client(timeout=TIMEOUT_S, trust_env=False)
        self._has_ended = threading.Event()

    def measure(self) -> Iterator[Figure]:
        try:
            start_nodes(self._voters)
            leader = self._cluster.leader()
            first_term = leader.get("/raft/state")["term"]
            threading.Thread(target=report_results, args=(leader, self._tables, self._has_ended), daemon=True).start()
            yield from self._measure_requests(leader)
            yield from self._measure_returning_voter(leader)
            yield from self._measure_followers(leader)
            yield "Largest voter at the end, MB", max(map(_read_memory_mb, self._voters))
            yield "Highest peak of a voter, MB", max(_read_memory_mb(voter, "VmHWM") for voter in self._voters)
            yield "Elections", leader.get("/raft/state", TIMEOUT_S)["term"] - first_term
        finally:
            self._has_ended.set()
            self._cluster.stop()

    def _get(self, node: NodeProcess, *paths: str) -> None:
        for path in paths:
            self._http.get(node.url + path).raise_for_status()

    def _measure_requests(self, leader: NodeProcess) -> Iterator[Figure]:
        status_command = [sys.executable, "-m", "ringrift_cluster", "status", "--api", leader.url]
        requests: dict[str, Callable[[], object]] = {
            "`status`": lambda: subprocess.run(status_command, check=True, capture_output=True),
            "`/metrics`": lambda: self._get(leader, "/metrics"),
            "Dashboard's first page": lambda: self._get(leader, *DASHBOARD),
        }
        start_s = time.monotonic()
        for voter in self._voters:
            self._get(voter, RATINGS)
        yield "First ratings of three voters after a restart, s", time.monotonic() - start_s
        assert leader.get("/overview", TIMEOUT_S)["configs"][0]["elo"] is not None
        times_ms: dict[str, list[float]] = {name: [] for name in requests}
        for _ in range(REQUEST_ROUNDS):
            time.sleep(REQUEST_PAUSE_S)
            for name, send_request in requests.items():
                start_s = time.monotonic()
                send_request()
                times_ms[name].append(1_000 * (time.monotonic() - start_s))
        for name, times in times_ms.items():
            yield f"{name}, median ms", statistics.median(times)
            yield f"{name}, maximum ms", max(times)
        yield "Leader in use, MB", _read_memory_mb(leader)

    def _measure_returning_voter(self, leader: NodeProcess) -> Iterator[Figure]:
        voter = next(voter for voter in self._voters if voter is not leader)
        voter.kill()
        body, headers = (
            msgspec.msgpack.encode([encode_command(build_heartbeats(self._tables))]),
            {"content-type": "application/msgpack"},
        )
        for _ in range(MISSED_ENTRIES):
            self._http.post(f"{leader.url}/propose", content=body, headers=headers).raise_for_status()
        yield "Snapshot, MB", self._download_mb(leader, "/feed/backup", "*/*")
        start_nodes([voter])
        metrics_url = f"{voter.url}/metrics"
        wait_until(lambda: "snapshots_installed_total 1" in self._http.get(metrics_url).text, "a snapshot", TIMEOUT_S)
        self._get(voter, RATINGS, *DASHBOARD)
        yield "Voter that has installed a snapshot, MB", _read_memory_mb(voter)

    def _download_mb(self, node: NodeProcess, path: str, media_type: str) -> float:
        with self._http.stream("GET", node.url + path, headers={"accept": media_type}) as response:
            return sum(map(len, response.raise_for_status().iter_raw())) / 1e6

    def _measure_followers(self, leader: NodeProcess) -> Iterator[Figure]:
        first, *others = self._followers
        start_nodes([first])
        yield "New follower until it is ready, CPU s", sum(psutil.Process(first.process.pid).cpu_times()[:2])
        yield "Follower, MB", _read_memory_mb(first)
        first.kill()
        start_s = time.monotonic()
        start_nodes(others)
        yield f"{len(others)} followers at once until they are ready, s", time.monotonic() - start_s
        yield "Download of a follower, MB", self._download_mb(leader, "/feed/snapshot", MEDIA_TYPE)


def _read_memory_mb(node: NodeProcess, field: str = "VmRSS") -> float:
    _, _, rest = Path(f"/proc/{node.process.pid}/status").read_text().partition(f"{field}:")
    return int(rest.split()[0]) * 1_024 / 1e6

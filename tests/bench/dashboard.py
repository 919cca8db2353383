"""Measures the load that open dashboards put on an idle voter.

    python -m tests.bench.dashboard [--machines 500] [--pages 50] [--seconds 120] [--view strength]

The cluster has simulated machines that are assigned jobs but never start them, and it is paused before the measurement.
A real browser keeps the dashboard open. Many concurrent clients then replay its API requests, each from a different
offset. The replay includes the requests of the first load, as if every user reloaded the dashboard once per period.
"""

from __future__ import annotations

import argparse
import asyncio
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple
from urllib.parse import urlsplit

import httpx
from selenium import webdriver

from ringrift_cluster.config import settings_profiles
from statemachine.commands import decode_command
from statemachine.commands.peers import JoinPeer, RecordHeartbeats
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import Beat, Gpu, PeerFacts
from tests.bench.feed import cpu_percent
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until
from tests.system.dashboard.conftest import new_browser

GIB = 2**30
BATCH_SIZE = 100
HEARTBEAT_INTERVAL_S = 10


class Request(NamedTuple):
    at_s: float
    path: str

    @property
    def is_static(self) -> bool:
        return self.path == "/" or self.path.startswith("/dashboard/")


def add_machines(voter: NodeProcess, names: list[str]) -> None:
    wait_until(
        lambda: voter.get("/status")["feature_level"] == SUPPORTED_FEATURE_LEVEL, "the feature level of the settings"
    )
    voter.propose(*map(decode_command, settings_profiles.encode_profile_commands(settings_profiles.Profile.FLEET)))
    joins = []
    for name in names:
        gpus = tuple(Gpu(f"GPU-{name}-{index}", "NVIDIA H100 80GB HBM3", 80 * GIB) for index in range(4))
        joins.append(JoinPeer(name, 1, "b", "follower", "", PeerFacts(cpu_slots=32, ram_bytes=256 * GIB, gpus=gpus)))
    for first in range(0, len(joins), BATCH_SIZE):
        voter.propose(*joins[first : first + BATCH_SIZE])


def send_heartbeats(voter: NodeProcess, names: list[str], finished: threading.Event) -> None:
    while not finished.wait(HEARTBEAT_INTERVAL_S):
        voter.propose(RecordHeartbeats(tuple(Beat(name, 1) for name in names)))


def recorded_requests(browser: webdriver.Chrome) -> list[Request]:
    entries = browser.execute_script(
        "return [...performance.getEntriesByType('navigation'), ...performance.getEntriesByType('resource')]"
        ".map((entry) => [entry.startTime / 1000, entry.name])"
    )
    return [Request(at_s, urlsplit(url)._replace(scheme="", netloc="", fragment="").geturl()) for at_s, url in entries]


async def replay(url: str, requests: list[Request], pages: int, seconds: float) -> Counter[int]:
    """Send the requests from many clients, and return the number of responses with each status."""
    statuses: Counter[int] = Counter()

    async def run_page(number: int) -> None:
        loop = asyncio.get_running_loop()
        started_s, offset_s = loop.time(), seconds * number / pages
        schedule = sorted(((request.at_s - offset_s) % seconds, request.path) for request in requests)
        async with httpx.AsyncClient(base_url=url, trust_env=False, timeout=30) as http:
            for at_s, path in schedule:
                await asyncio.sleep(max(started_s + at_s - loop.time(), 0))
                statuses[(await http.get(path)).status_code] += 1

    await asyncio.gather(*map(run_page, range(pages)))
    return statuses


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.dashboard", description=__doc__)
    parser.add_argument("--machines", type=int, default=500)
    parser.add_argument("--pages", type=int, default=50)
    parser.add_argument("--seconds", type=float, default=120)
    parser.add_argument("--view", default="strength")
    options = parser.parse_args()
    names = [f"gpu-{number}" for number in range(options.machines)]
    finished = threading.Event()
    with TemporaryDirectory() as folder, ThreadPoolExecutor() as threads, new_browser() as browser:
        cluster = TestCluster(Path(folder), voters=1, followers=0)
        try:
            cluster.start()
            voter = cluster.leader()
            add_machines(voter, names)
            threads.submit(send_heartbeats, voter, names, finished)
            wait_until(lambda: voter.get("/status")["jobs"], "jobs to be assigned", 120)
            httpx.post(f"{voter.url}/admin/pause", json={"paused": True}, trust_env=False).raise_for_status()
            browser.get(f"{voter.url}/#{options.view}")
            wait_until(lambda: browser.find_elements("css selector", "#foot a"), "the first load", 120)
            # The browser stays open in both periods, so its own requests do not affect the difference.
            idle = cpu_percent(cluster, options.seconds)[voter.name]
            requests = [request for request in recorded_requests(browser) if not request.is_static]
            replaying = threads.submit(asyncio.run, replay(voter.url, requests, options.pages, options.seconds))
            loaded = cpu_percent(cluster, options.seconds)[voter.name]
            statuses, status = replaying.result(), voter.get("/status")
        finally:
            finished.set()
            cluster.stop()
    print(f"{status['alive_peers']} live nodes, jobs: {status['jobs']}")
    print(f"one dashboard: {len(requests) / options.seconds:.2f} requests per second,", end=" ")
    print(dict(Counter(request.path.partition("?")[0] for request in requests)))
    print(f"{options.pages} dashboards: responses by status {dict(statuses)}")
    print(f"percent of a core: {idle:.1f} without them, {loaded:.1f} with them")


if __name__ == "__main__":
    main()

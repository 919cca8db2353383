"""Measures the load that open dashboards put on a voter.

    python -m tests.bench dashboard

A real browser keeps the dashboard open for one minute. Many concurrent clients then replay its requests, each from a
different offset. The cluster has 40 machines that accept work but never start it, which produces a steady stream of
events.
"""

from __future__ import annotations

import argparse
import asyncio
import threading
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.parse import urlsplit

import httpx

from ringrift_cluster.config import settings_profiles
from statemachine.commands import decode_command
from statemachine.commands.peers import JoinPeer, RecordHeartbeats
from statemachine.types import Beat, Gpu, PeerFacts
from tests.bench.feed import cpu_percent
from tests.dashboard.conftest import new_browser
from tests.support.cluster import NodeProcess, TestCluster, eventually

MACHINES = 40
GIB = 2**30

#: (seconds from the start, path, bytes received)
Requests = list[tuple[float, str, int]]


def populate(voter: NodeProcess) -> None:
    eventually(lambda: voter.get("/status")["feature_level"] > 1, "the feature level of the settings")
    voter.propose(*(decode_command(one) for one in settings_profiles.commands(settings_profiles.Profile.FLEET)))
    gpus = [tuple(Gpu(f"GPU-{n}-{k}", "NVIDIA H100 80GB HBM3", 80 * GIB) for k in range(4)) for n in range(MACHINES)]
    voter.propose(
        *(
            JoinPeer(f"gpu-{n}", 1, "b", "follower", "", PeerFacts(cpu_slots=32, ram_bytes=256 * GIB, gpus=gpus[n]))
            for n in range(MACHINES)
        )
    )


def watch(url: str, seconds: float) -> tuple[Requests, int]:
    """Return the requests that an open dashboard makes and the size of its static files."""
    with new_browser() as browser:
        browser.get(url)
        threading.Event().wait(seconds)
        entries = browser.execute_script(
            "return [...performance.getEntriesByType('navigation'), ...performance.getEntriesByType('resource')]"
            ".map((one) => [one.startTime / 1000, one.name, one.transferSize])"
        )
    asked = [(at, urlsplit(name)._replace(scheme="", netloc="").geturl(), size) for at, name, size in entries]
    files = [size for _, path, size in asked if path == "/" or path.startswith("/dashboard/")]
    return [one for one in asked if one[1] != "/" and not one[1].startswith("/dashboard/")], sum(files)


async def replay(url: str, asked: Requests, pages: int, seconds: float) -> Counter[int]:
    """Ask the same from many pages; returns how many answers had which status."""
    found: Counter[int] = Counter()

    async def page(number: int) -> None:
        loop = asyncio.get_running_loop()
        began, skipped = loop.time(), seconds * number / pages
        turned = [((at - skipped) % seconds, path) for at, path, _ in asked]
        async with httpx.AsyncClient(base_url=url, trust_env=False, timeout=30) as http:
            for at, path in sorted(turned):
                await asyncio.sleep(max(began + at - loop.time(), 0))
                found[(await http.get(path)).status_code] += 1

    await asyncio.gather(*(page(number) for number in range(pages)))
    return found


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench dashboard", description=__doc__)
    parser.add_argument("--pages", type=int, default=50)
    parser.add_argument("--seconds", type=float, default=60)
    options = parser.parse_args()
    with TemporaryDirectory() as folder:
        cluster = TestCluster(Path(folder), voters=1, followers=0)
        over = threading.Event()
        try:
            cluster.start()
            voter = cluster.leader()
            populate(voter)

            def beat() -> None:
                while not over.wait(10):
                    voter.propose(RecordHeartbeats(tuple(Beat(f"gpu-{n}", 1) for n in range(MACHINES))))

            beating = threading.Thread(target=beat)
            beating.start()
            asked, size = watch(voter.url, options.seconds)
            idle = cpu_percent(cluster, options.seconds)[voter.name]
            found: list[Counter[int]] = []
            load = threading.Thread(
                target=lambda: found.append(asyncio.run(replay(voter.url, asked, options.pages, options.seconds)))
            )
            load.start()
            used = cpu_percent(cluster, options.seconds)[voter.name]
            load.join()
        finally:
            over.set()
            cluster.stop()
        beating.join()
    received = sum(size for _, _, size in asked)
    print(f"the page: {size / 1024:.0f} KiB; it then asks {len(asked) / options.seconds:.1f} times a second")
    print(f"and receives {received / options.seconds / 1024:.1f} KiB a second")
    print(f"{options.pages} pages: {len(asked) * options.pages} requests, answered with {dict(found[0])}")
    print(f"per cent of a core: {idle:.1f} without them, {used:.1f} with them")


if __name__ == "__main__":
    main()

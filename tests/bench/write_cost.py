"""Compares the leader's CPU time per write with that of release 0.4.0: python -m tests.bench write_cost

Each release runs three voters. Both clusters run throughout, and one client adds work items to them in turn. The
benchmark also measures how long the scheduler takes to assign a runnable item while that client writes.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
from contextlib import ExitStack

import httpx

from statemachine.commands.cluster import ChangeSetting
from tests.bench.cluster import single_adds
from tests.bench.releases import CURRENT, alternate, measure_cpu_s, run_cluster, unpack_baseline
from tests.bench.wire import closed_loop
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

#: Number of runnable items whose assignment is timed, and the time between them.
PROBE_COUNT, PROBE_INTERVAL_S = 30, 0.23


def measure_cpu_us_per_write(leader: NodeProcess, clients: int, seconds: float) -> float:
    before_s = measure_cpu_s(leader)
    latencies = asyncio.run(closed_loop([leader.port], clients, seconds, single_adds))
    return (measure_cpu_s(leader) - before_s) / len(latencies) * 1e6


async def measure_assignment_delays_ms(leader: NodeProcess, count: int) -> list[int]:
    """Return the times from the addition of an item to the creation of its job, on the cluster clock."""
    leader.propose(ChangeSetting("template/probe", '{"argv": ["sleep", "600"]}'))
    duration_s = count * PROBE_INTERVAL_S + 1
    writer = asyncio.create_task(closed_loop([leader.port], 1, duration_s, single_adds))
    async with httpx.AsyncClient(base_url=leader.url, timeout=30.0) as http:
        for number in range(count):
            item = {"work_id": f"probe-{number}", "work_type": "probe", "template": "probe"}
            (await http.post("/work/add", json=item)).raise_for_status()
            await asyncio.sleep(PROBE_INTERVAL_S)
        await writer
        wait_until(lambda: all(leader.get(f"/work/probe-{number}")["job"] for number in range(count)), "the jobs")
        views = [(await http.get(f"/work/probe-{number}")).raise_for_status().json() for number in range(count)]
    return [view["job"]["granted_at_ms"] - view["work"]["created_at_ms"] for view in views]


def _add_cpu_slots(cluster: TestCluster) -> None:
    for node in cluster.nodes.values():
        node.cpu_slots = PROBE_COUNT


def compare_releases(clients: int, rounds: int, seconds: float, probe_count: int) -> None:
    with ExitStack() as stack:
        releases = stack.enter_context(unpack_baseline()), CURRENT
        leaders = {}
        for release in releases:
            cluster = stack.enter_context(run_cluster(release, voters=3, followers=0, configure=_add_cpu_slots))
            leaders[release] = cluster.leader()
            measure_cpu_us_per_write(leaders[release], clients, seconds)  # Fills the queues of all work types.
        costs: dict[str, list[float]] = {release.name: [] for release in releases}
        for release in alternate(releases, rounds):
            costs[release.name].append(measure_cpu_us_per_write(leaders[release], clients, seconds))
        for release in releases:
            print(f"{release.name}: {statistics.median(costs[release.name]):,.0f} us of the leader's CPU per write")
        ratios = [current / baseline for baseline, current in zip(*costs.values(), strict=True)]
        print(f"ratio: median {statistics.median(ratios):.2f}, from {min(ratios):.2f} to {max(ratios):.2f}")
        for release in releases if probe_count else ():
            delays = asyncio.run(measure_assignment_delays_ms(leaders[release], probe_count))
            print(f"{release.name}: assigned after {statistics.median(delays):.0f} ms, at most {max(delays)} ms")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of one round")
    options = parser.parse_args()
    compare_releases(options.clients, options.rounds, options.seconds, PROBE_COUNT)


if __name__ == "__main__":
    main()

"""Measures the CPU time of a scheduling pass with and without the caches of nodes and offers.

    python -m tests.bench.scheduling_caches [--nodes 50 500] [--waiting 200 20000]

Each node has four GPUs, and 12 configs have pending self-play and matches. The times exclude applying the placements.
"""

from __future__ import annotations

import argparse
import gc
import time
from collections.abc import Callable
from statistics import median

from msgspec.structs import replace

from ringrift_cluster.scheduler.node_cache import NodeCache, get_node_cache
from ringrift_cluster.scheduler.placement import place_work
from statemachine.commands import Command, encode_command
from statemachine.commands.jobs import FailJob
from statemachine.entries import encode_entry
from statemachine.errors import Done
from tests.bench.results import machine
from tests.support.large_states import ClusterSize, build_large_state
from tests.support.state_machine import change_setting

ROUNDS = 30


def forget_offers(nodes: NodeCache) -> None:
    nodes.for_work.clear_rankings()


def forget_nodes(nodes: NodeCache) -> None:
    for name in list(nodes.for_work.peers):
        nodes._remove_node(name)


#: The function that empties the absent caches before each pass.
VARIANTS: dict[str, Callable[[NodeCache], None]] = {
    "both caches": lambda nodes: None,
    "no offer cache": forget_offers,
    "no cache": forget_nodes,
}


class Leader:
    """A cluster whose GPUs are idle at first, and that still has `waiting` pending items once they are busy."""

    def __init__(self, nodes: int, waiting: int) -> None:
        items = 4 * nodes + waiting
        size = ClusterSize(nodes=nodes, configs=12, models=120, matches=500, waiting=items, busy=0, files=10)
        self._machine = build_large_state(size)
        self.state = self._machine.state
        self.apply(change_setting("limits", replace(self.state.limits, jobs_per_gpu=1)))

    def apply(self, *commands: Command) -> None:
        entry = encode_entry(1, 0, [encode_command(command) for command in commands])
        results = self._machine.apply(self._machine.index + 1, 1, entry)
        assert all(isinstance(result, Done) for result in results), results

    def run_pass(self) -> tuple[float, int]:
        """Return the milliseconds of CPU time of one pass, and the number of jobs that it placed."""
        start_s = time.process_time()
        commands = place_work(self.state)
        elapsed_ms = 1_000 * (time.process_time() - start_s)
        self.apply(*commands)
        return elapsed_ms, len(commands)

    def stop_oldest_job(self) -> None:
        jobs = (self.state.jobs[name] for names in self.state.index.live_jobs.values() for name in names)
        job = min(jobs, key=lambda job: job.fence)
        self.apply(FailJob(job.job, job.fence, "stopped", "the benchmark frees its GPU"))


def measure_cluster(nodes: int, waiting: int) -> None:
    leader = Leader(nodes, waiting)
    gc.collect()
    gc.freeze()
    passes = [leader.run_pass()]
    while any(count for _, count in passes[-3:]):
        passes.append(leader.run_pass())
    times_ms, counts = zip(*passes, strict=True)
    print(f"{nodes:,} nodes, {waiting:,} pending items")
    job_ms, longest_ms = sum(times_ms) / sum(counts), max(times_ms)
    print(f"  a new leader places {sum(counts):,} jobs: {job_ms:.2f} ms per job, longest pass {longest_ms:.0f} ms")

    # The variants take turns, so that a change in the machine's load affects all of them.
    cache = get_node_cache(leader.state)
    rounds: dict[str, list[tuple[float, float]]] = {name: [] for name in VARIANTS}
    for _ in range(ROUNDS):
        for name, forget in VARIANTS.items():
            forget(cache)
            idle_ms, _ = leader.run_pass()
            leader.stop_oldest_job()
            forget(cache)
            placing_ms, count = leader.run_pass()
            assert count == 1
            leader.run_pass()
            rounds[name].append((idle_ms, placing_ms))
    for name, samples in rounds.items():
        idle_ms, placing_ms = map(median, zip(*samples, strict=True))
        print(f"  {name:<15} {idle_ms:6.2f} ms for a pass that places nothing, {placing_ms:6.2f} ms for one job")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", default=[50, 500])
    parser.add_argument("--waiting", type=int, nargs="+", default=[200, 20_000])
    options = parser.parse_args()
    print(machine())
    for nodes in options.nodes:
        for waiting in options.waiting:
            measure_cluster(nodes, waiting)


if __name__ == "__main__":
    main()

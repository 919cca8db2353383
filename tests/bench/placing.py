"""Measures the time until all GPUs are busy when many machines join simultaneously and the queue is long.

    python -m tests.bench.placing [--nodes 500] [--waiting 200000] [--crowd 10000]

The first part uses three `ringrift-node serve` voters that share this machine's cores. The second simulates many more
nodes without sockets, using the real controllers and state machine. Its virtual time is the CPU time of their thread,
plus 5 ms per Raft log write, plus the pauses in between.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, cast

import httpx
from msgspec.structs import replace

from ringrift_cluster.config import settings_profiles
from ringrift_cluster.controllers.manager import ControllerManager
from statemachine.commands import decode_command, encode_command
from statemachine.commands.peers import JoinPeer, RecordHeartbeats
from statemachine.commands.work import AddWork
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.replica import CommittedProposal, ReadResult
from statemachine.state import State
from statemachine.types import Beat, Gpu, Needs, PeerFacts
from tests.bench.cluster import voters
from tests.bench.million import metrics
from tests.bench.results import machine
from tests.simulation.raft.loop import Clock, VirtualLoop
from tests.simulation.raft.world import World
from tests.support.large_states import CARDS, GIB, ClusterSize, build_large_state
from tests.support.memory_replica import MemoryReplica
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

GPUS = 4
NEEDS = Needs(gpus=1, vram_bytes=8 * GIB, ram_bytes=4 * GIB)
BATCH = 250
#: Simulated duration of one Raft log write.
WRITE_S = 0.005
#: Heartbeat interval of each node.
BEAT_S = 15
#: Maximum time to wait.
PATIENCE_S = 240


def joining(number: int) -> JoinPeer:
    """Return the join command of a machine with four GPUs."""
    gpus = tuple(Gpu(f"NEW-{number}-{k}", CARDS[number % len(CARDS)], 80 * GIB) for k in range(GPUS))
    facts = PeerFacts(cpu_slots=32, ram_bytes=256 * GIB, disk_free_bytes=1_000 * GIB, gpus=gpus)
    return JoinPeer(f"gpu-{number}", 1, "b", "follower", "", facts)


def batches(count: int) -> Iterator[range]:
    return (range(first, min(first + BATCH, count)) for first in range(0, count, BATCH))


@contextmanager
def beating(leader: NodeProcess, nodes: int) -> Iterator[None]:
    """Send heartbeats for every node."""
    over = threading.Event()

    def beat() -> None:
        while not over.wait(BEAT_S / 2):
            for part in batches(nodes):
                leader.propose(RecordHeartbeats(tuple(Beat(f"gpu-{n}", 1) for n in part)))

    thread = threading.Thread(target=beat)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def queue(leader: NodeProcess, waiting: int) -> None:
    """Queue self-play items for 12 game configs, as a user would."""
    wait_until(
        lambda: leader.get("/status")["feature_level"] == SUPPORTED_FEATURE_LEVEL, "the feature level of the settings"
    )
    leader.propose(*map(decode_command, settings_profiles.encode_profile_commands(settings_profiles.Profile.FLEET)))
    configs = [f"{board}_{players}p" for board in settings_profiles.BOARDS for players in settings_profiles.PLAYERS]
    for part in batches(waiting):
        leader.propose(
            *(
                AddWork(f"mine-{n}", "selfplay", configs[n % 12], 60, "selfplay", {"games": "50"}, needs=NEEDS)
                for n in part
            )
        )


def by_processes(cluster: TestCluster, nodes: int, waiting: int) -> None:
    """Print the number of busy GPUs until all are busy."""
    leader = cluster.leader()
    queue(leader, waiting)
    began = time.monotonic()
    for part in batches(nodes):
        leader.propose(*map(joining, part))
    with beating(leader, nodes):
        busy = 0
        while busy < nodes * GPUS and time.monotonic() < began + PATIENCE_S:
            time.sleep(0.5)  # Sampling interval; each query costs the leader time.
            rows = leader.get("/gpus")["gpus"]
            busy = sum(bool(row["jobs"]) for row in rows)
            print(f"  after {time.monotonic() - began:5.1f} s: {busy} of {len(rows)} GPUs have work", flush=True)
    stall_s, turn_s = (metrics(leader)[f"ringrift_raft_{name}_max_seconds"] for name in ("stall", "turn"))
    print(f"  of the leader's consensus thread: longest stall {1e3 * stall_s:.0f} ms, turn {1e3 * turn_s:.0f} ms")


class Timed(MemoryReplica):
    """A replica that performs operations sequentially and charges them to virtual time."""

    def __init__(self, world: World) -> None:
        super().__init__()
        self._world = world
        self._free_at = 0.0
        self.longest_s = 0.0

    async def _take[T](self, work: Callable[[], T], wait_s: float = 0.0) -> T:
        began = time.thread_time()
        found = work()
        took = time.thread_time() - began
        self.longest_s = max(self.longest_s, took)
        self._free_at = max(self._free_at, self._world.now) + took
        await asyncio.sleep(self._free_at - self._world.now + wait_s)
        return found

    async def read[T](self, query: Callable[[State], T], **options: Any) -> ReadResult[T]:
        return await self._take(lambda: ReadResult(query(self.machine.state), self.machine.index))

    async def propose(self, commands: Sequence[bytes], *, timeout_s: float = 10.0) -> CommittedProposal:
        self._elapsed_ms = round(1_000 * self._world.now)
        return await self._take(lambda: self.commit(commands), WRITE_S)


def by_virtual_time(nodes: int, waiting: int) -> None:
    """Run the measurement without sockets. Initially, 50 nodes have the models and all their GPUs are busy."""
    world = World(1)
    loop = VirtualLoop(world, Clock(world, 1.0, 0.0))
    replica = Timed(world)
    size = replace(ClusterSize(waiting=waiting), busy=1.0)
    replica.machine = build_large_state(size)
    gc.collect()
    gc.freeze()
    state = replica.machine.state
    http = httpx.AsyncClient()
    controllers = ControllerManager(cast(Any, replica), http=http, monotonic_s=loop.time)

    async def live() -> None:
        for part in batches(nodes):
            await replica.propose([encode_command(joining(n)) for n in part])
        while True:
            for part in batches(nodes):
                beats = [Beat(f"gpu-{n}", 1) for n in part] + [Beat(f"node-{n}", 1) for n in range(size.nodes)]
                await replica.propose([encode_command(RecordHeartbeats(tuple(beats)))])
                await asyncio.sleep(BEAT_S * BATCH / nodes)

    loop.enter()
    began = world.now
    tasks = [loop.create_task(live()), loop.create_task(controllers.run())]
    busy = 0
    while busy < nodes * GPUS and world.now < began + PATIENCE_S:
        world.run_until(world.now + 5)
        used = {gpu for held in state.index.live_jobs.values() for job in held for gpu in state.jobs[job].gpus}
        busy = sum(gpu.startswith("NEW") for gpu in used)
        print(f"  after {world.now - began:5.1f} s: {busy} of {nodes * GPUS} GPUs have work", flush=True)
    print(f"  the longest time in one piece: {1_000 * replica.longest_s:.0f} ms")
    del tasks
    loop.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=500)
    parser.add_argument("--crowd", type=int, default=10_000)
    parser.add_argument("--waiting", type=int, default=200_000)
    options = parser.parse_args()
    print(machine())
    if options.nodes:
        print(f"{options.nodes:,} nodes at three voters, {options.waiting:,} items wait")
        with voters() as cluster:
            by_processes(cluster, options.nodes, options.waiting)
    if options.crowd:
        print(f"{options.crowd:,} nodes in virtual time, {options.waiting:,} items wait")
        by_virtual_time(options.crowd, options.waiting)


if __name__ == "__main__":
    main()

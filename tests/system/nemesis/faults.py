"""Fault injectors. Each function injects one fault, waits, and then repairs the fault.

A fault reserves the nodes that it affects, so that several faults can run concurrently.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import shutil
import signal
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import httpx

from tests.support.disks import fill
from tests.support.node_processes import NodeProcess
from tests.system.nemesis.cluster import NemesisCluster
from tests.system.nemesis.links import CUT, Rule, between, towards
from tests.system.nemesis.network import CLIENTS, Network

BACK_S = 20.0


@dataclass(slots=True)
class FaultRecord:
    """The name, details and duration of an injected fault."""

    fault: str
    detail: str
    began_at: float
    ended_at: float = 0.0


@dataclass
class FaultContext:
    """The cluster, network and shared state available to fault injectors."""

    cluster: NemesisCluster
    network: Network
    rng: random.Random
    http: httpx.AsyncClient
    #: Invariant violations that the fault injectors detected.
    broken: list[str] = field(default_factory=list)
    marks: list[FaultRecord] = field(default_factory=list)
    _taken: set[str] = field(default_factory=set)

    @contextlib.contextmanager
    def mark(self, fault: str, detail: str) -> Iterator[FaultRecord]:
        made = FaultRecord(fault, detail, time.monotonic())
        self.marks.append(made)
        try:
            yield made
        finally:
            made.ended_at = time.monotonic()

    @contextlib.contextmanager
    def take(self, *nodes: NodeProcess) -> Iterator[None]:
        names = {n.name for n in nodes}
        self._taken |= names
        try:
            yield
        finally:
            self._taken -= names

    def free(self, nodes: Sequence[NodeProcess]) -> list[NodeProcess]:
        return [n for n in nodes if n.name not in self._taken and n.alive]

    @property
    def voters(self) -> list[NodeProcess]:
        return self.cluster.voter_nodes

    @property
    def everybody(self) -> set[str]:
        return {*self.cluster.nodes, CLIENTS}

    async def leader(self, *, free_only: bool = True) -> NodeProcess | None:
        """Return the leader with the highest term, or None if there is none or another fault has reserved it."""

        async def term(node: NodeProcess) -> int:
            try:
                answer = await self.http.get(f"{node.url}/raft/state", timeout=0.5)
            except httpx.HTTPError:
                return -1
            if not answer.is_success:
                return -1
            seen = answer.json()
            return int(seen["term"]) if seen["role"] == "leader" else -1

        asked = self.free(self.voters) if free_only else [n for n in self.voters if n.alive]
        terms = await asyncio.gather(*map(term, asked))
        best = max(terms, default=-1)
        return asked[terms.index(best)] if best >= 0 else None

    async def victim(self, *, leader: bool) -> NodeProcess | None:
        """Choose an unreserved voter, or the leader if it is unreserved."""
        if leader:
            return await self.leader()
        free = self.free(self.voters)
        return self.rng.choice(free) if free else None

    async def back(self, *nodes: NodeProcess) -> None:
        """Wait until restarted nodes are ready, so that the next fault does not start on a degraded cluster.

        The wait has a timeout, because no node becomes ready while another fault prevents a quorum.
        """
        deadline = time.monotonic() + BACK_S
        for node in nodes:
            while not await self.takes_part(node) and time.monotonic() < deadline:
                await asyncio.sleep(0.1)

    async def takes_part(self, node: NodeProcess) -> bool:
        try:
            answer = await self.http.get(f"{node.url}/raft/state", timeout=1.0)
        except httpx.HTTPError:
            return False
        return answer.is_success and bool(answer.json()["ready"])

    async def pause(self, low_s: float, high_s: float) -> None:
        await asyncio.sleep(self.rng.uniform(low_s, high_s))


Fault = Callable[[FaultContext], Awaitable[None]]


# --- processes -----------------------------------------------------------------------------------


async def kill_one(context: FaultContext) -> None:
    """Send SIGKILL to a random voter or follower."""
    free = context.free(list(context.cluster.nodes.values()))
    if free:
        await _kill(context, "kill-one", context.rng.choice(free))


async def kill_leader(context: FaultContext) -> None:
    leader = await context.leader()
    if leader is not None:
        await _kill(context, "kill-leader", leader)


async def _kill(context: FaultContext, fault: str, node: NodeProcess) -> None:
    with context.take(node):
        with context.mark(fault, node.name):
            node.kill()
            await context.pause(0.5, 4.0)
            node.start()
        await context.back(node)


async def kill_all(context: FaultContext) -> None:
    """Send SIGKILL to all voters simultaneously, and restart them in random order."""
    voters = context.free(context.voters)
    with context.take(*voters):
        with context.mark("kill-all", f"{len(voters)} voters"):
            for voter in voters:
                context.cluster.signal(voter, signal.SIGKILL)
            for voter in context.rng.sample(voters, len(voters)):
                voter.kill()
                await context.pause(0.0, 0.5)
                voter.start()
        await context.back(*voters)


async def kill_in_snapshot(context: FaultContext) -> None:
    """Send SIGKILL while a node writes or renames a snapshot, or truncates the log after a snapshot."""
    node = await context.victim(leader=context.rng.random() < 0.3)
    if node is None:
        return
    with context.take(node):
        delay_s = context.rng.choice((0.0, 0.0, context.rng.uniform(0.0, 0.03)))
        if await asyncio.to_thread(_snapshot_begins, node.folder / "raft" / "snapshots", 6.0):
            with context.mark("kill-in-snapshot", f"{node.name} after {delay_s * 1000:.0f} ms"):
                time.sleep(delay_s)
                node.kill()
                await context.pause(0.2, 2.0)
                node.start()
            await context.back(node)


def _snapshot_begins(folder: Path, patience_s: float) -> bool:
    """Poll for a temporary snapshot file, which exists for only a few milliseconds."""
    deadline = time.monotonic() + patience_s
    while time.monotonic() < deadline:
        with contextlib.suppress(FileNotFoundError):
            if any(entry.name.endswith(".tmp") for entry in os.scandir(folder)):
                return True
        time.sleep(0.0005)
    return False


async def pause_leader(context: FaultContext) -> None:
    leader = await context.leader()
    if leader is not None:
        await _stop(context, "pause-leader", [leader])


async def pause_some(context: FaultContext) -> None:
    """Send SIGSTOP to random nodes, possibly a majority."""
    free = context.free(list(context.cluster.nodes.values()))
    if free:
        await _stop(context, "pause-some", context.rng.sample(free, context.rng.randint(1, (len(free) + 1) // 2)))


async def _stop(context: FaultContext, fault: str, nodes: list[NodeProcess]) -> None:
    with context.take(*nodes), context.mark(fault, ", ".join(n.name for n in nodes)):
        for node in nodes:
            context.cluster.signal(node, signal.SIGSTOP)
        # 1 to 20 s, the long ones rarely.
        await asyncio.sleep(min(1.0 + context.rng.expovariate(1 / 4.0), 20.0))
        for node in nodes:
            context.cluster.signal(node, signal.SIGCONT)


# --- network -------------------------------------------------------------------------------------


async def isolate_leader(context: FaultContext) -> None:
    """Block all traffic to and from the leader."""
    leader = await context.leader()
    if leader is not None:
        with (
            context.network.rules(between([leader.name], context.everybody)),
            context.mark("isolate-leader", leader.name),
        ):
            await context.pause(2.0, 6.0)


async def partition(context: FaultContext) -> None:
    """Split the nodes into two random groups, with the clients in one of the groups."""
    names = sorted(context.everybody)
    left = set(context.rng.sample(names, context.rng.randint(1, len(names) - 1)))
    with context.network.rules(between(left, set(names) - left)), context.mark("partition", " ".join(sorted(left))):
        await context.pause(2.0, 6.0)


async def one_way(context: FaultContext) -> None:
    """Block a voter's traffic with the other voters in one direction."""
    node = await context.victim(leader=context.rng.random() < 0.6)
    if node is None:
        return
    others = [v.name for v in context.voters if v is not node]
    deaf = context.rng.random() < 0.5
    rules = towards(others, [node.name]) if deaf else towards([node.name], others)
    with context.network.rules(rules), context.mark("one-way", f"{node.name} {'deaf' if deaf else 'mute'}"):
        await context.pause(2.0, 6.0)


async def bridge(context: FaultContext) -> None:
    """Split the voters into two groups, with one voter that can reach both groups."""
    names = [v.name for v in context.voters]
    context.rng.shuffle(names)
    middle, rest = names[0], names[1:]
    left, right = rest[: len(rest) // 2], rest[len(rest) // 2 :]
    with context.network.rules(between(left, right)), context.mark("bridge", f"{left} {middle} {right}"):
        await context.pause(3.0, 7.0)


async def lossy(context: FaultContext) -> None:
    """Drop frames at random on all links."""
    loss = context.rng.choice((0.02, 0.1, 0.25))
    names = context.everybody
    with context.network.rules(between(names, names, Rule(loss=loss))), context.mark("lossy", f"{loss:.0%}"):
        await context.pause(3.0, 7.0)


async def slow(context: FaultContext) -> None:
    """Delay and reorder frames."""
    delay_ms = context.rng.choice((10.0, 50.0, 150.0))
    names = set(context.cluster.nodes)
    rule = Rule(delay_ms=delay_ms, jitter_ms=delay_ms / 2)
    with context.network.rules(between(names, names, rule)), context.mark("slow", f"{delay_ms:.0f} ms"):
        await context.pause(3.0, 7.0)


async def flapping(context: FaultContext) -> None:
    """Repeatedly cut and restore the link between two voters."""
    pair = context.rng.sample([v.name for v in context.voters], 2)
    with context.mark("flapping", " ".join(pair)):
        for _ in range(8):
            with context.network.rules(between(pair[:1], pair[1:], CUT)):
                await context.pause(0.1, 0.8)
            await context.pause(0.1, 0.8)


# --- disks and clocks ----------------------------------------------------------------------------


async def full_disk(context: FaultContext) -> None:
    """Fill a voter's disk completely or to below its reserve, and then free the space."""
    node = await context.victim(leader=context.rng.random() < 0.6)
    if node is None:
        return
    left = context.rng.choice((0, 0, 40 << 20))
    filler = node.folder / "filler"
    with context.take(node), context.mark("full-disk", f"{node.name}, {left >> 20} MiB left"):
        await asyncio.to_thread(fill, filler, left)
        await context.pause(2.0, 6.0)
        filler.unlink()
        await context.pause(0.2, 1.0)
        if not node.alive:
            node.start()
        await context.back(node)


async def clock_jump(context: FaultContext) -> None:
    """Move the wall clocks of some nodes forward or back by seconds, hours or years."""
    nodes = list(context.cluster.nodes)
    jumped = context.rng.sample(nodes, context.rng.randint(1, len(nodes)))
    with context.mark("clock-jump", " ".join(jumped)):
        for name in jumped:
            jump_s = context.rng.choice((3.0, 60.0, 3_600.0, 86_400.0 * 400)) * context.rng.choice((-1, 1))
            context.cluster.set_clock(name, jump_s)
        await context.pause(1.0, 3.0)


async def wiped_disk(context: FaultContext) -> None:
    """Restart a voter with an empty disk, check that it does not count toward a quorum, and restore the disk."""
    node = await context.victim(leader=context.rng.random() < 0.5)
    if node is None:
        return
    aside = node.folder.with_suffix(".aside")
    with context.take(node), context.mark("wiped-disk", node.name) as mark:
        node.kill()
        node.folder.rename(aside)
        node.start()
        await context.pause(4.0, 6.0)
        if await context.takes_part(node):
            context.broken.append(f"{node.name} takes part again although its disk was wiped")
        others = context.free(context.voters)
        down = others[: len(context.voters) // 2]
        with context.take(*down):
            for other in down:
                other.kill()
            mark.detail += f" with {' '.join(o.name for o in down)} down"
            # Requests that were in flight when the quorum was lost may still be committed.
            await asyncio.sleep(1.0)
            before = await _commits(context)
            await context.pause(4.0, 5.0)
            after = await _commits(context)
            if after > before:
                context.broken.append(
                    f"the log went from {before} to {after} without a majority: wiped was {mark.detail}"
                )
            for other in down:
                other.start()
        await context.back(*down)
        node.kill()
        shutil.rmtree(node.folder)
        aside.rename(node.folder)
        node.start()
        await context.back(node)


async def _commits(context: FaultContext) -> int:
    """Return the highest commit index that a voter reports."""

    async def commit(node: NodeProcess) -> int:
        try:
            answer = await context.http.get(f"{node.url}/raft/state", timeout=1.0)
        except httpx.HTTPError:
            return 0
        return int(answer.json()["commit"]) if answer.is_success else 0

    return max(await asyncio.gather(*(commit(v) for v in context.voters if v.alive)))

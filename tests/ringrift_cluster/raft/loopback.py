"""Real voters on loopback, in this process, with files below a test's directory."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import TracebackType
from unittest.mock import patch

from ringrift_cluster.raft import event_loop
from ringrift_cluster.raft.options import RaftLimits, RaftTiming, VoterConfig
from ringrift_cluster.raft.voter_replica import RaftReplica
from statemachine.commands import encode_command
from statemachine.commands.work import AddWork
from statemachine.replica import NoLeader
from tests.ringrift_cluster.raft.lockstep import LockstepClock
from tests.support.node_processes import free_ports as free_ports
from tests.support.waiting import wait_until_async

FAST = RaftTiming(heartbeat_s=0.05, election_min_s=0.3, election_max_s=0.6, leader_wait_s=2.0)
SECRET = b"a secret of this test"


def encode_add_work(name: str) -> bytes:
    return encode_command(AddWork(work=name, work_type="t"))


class Loopback:
    """A cluster; `async with` starts its voters and stops those that still run."""

    def __init__(self, directory: Path, names: str = "abc", *, limits: RaftLimits | None = None) -> None:
        self.directory = directory
        ports = free_ports(len(names))
        self.voters = {n: f"127.0.0.1:{p}" for n, p in zip(names, ports, strict=True)}
        self.limits = limits or RaftLimits()
        self.running: dict[str, RaftReplica] = {}
        self.halted: dict[str, str] = {}

    def config(self, name: str, *, secret: bytes | None = SECRET) -> VoterConfig:
        return VoterConfig(
            node_id=name,
            voters=self.voters,
            fallback_addresses=self.voters,
            data_dir=self.directory / name,
            secret=secret,
            timing=FAST,
            limits=self.limits,
        )

    async def start(self, *names: str) -> None:
        for name in names or tuple(self.voters):
            self.running[name] = await asyncio.to_thread(RaftReplica.start, self.config(name))
            self.running[name].set_halt_callback(lambda s, name=name: self.halted.update({name: s}))

    async def stop(self, name: str) -> None:
        await self.running.pop(name).stop()

    async def leader(self) -> RaftReplica:
        await wait_until_async(lambda: self._leader() is not None, "a ready leader")
        leader = self._leader()
        assert leader is not None
        return leader

    async def send_to_leader[A](self, order: Callable[[RaftReplica], Awaitable[A]]) -> A:
        """Send an idempotent leader-only request to the current leader and return the response.

        Leadership may move between finding the leader and sending the request, for example after the leader was
        removed.
        """
        while True:
            try:
                return await order(await self.leader())
            except NoLeader:
                await asyncio.sleep(0.02)

    def _leader(self) -> RaftReplica | None:
        for replica in self.running.values():
            status = replica.status()
            if status.role == "leader" and status.ready:
                return replica
        return None

    async def wait_for_other_voters(self) -> list[RaftReplica]:
        leader = await self.leader()
        await wait_until_async(lambda: all(r.status().ready for r in self.running.values()), "everyone is ready")
        return [r for r in self.running.values() if r is not leader]

    async def __aenter__(self) -> Loopback:
        self._clock_patch = patch.object(event_loop, "Voter", LockstepClock().create_voter)
        self._clock_patch.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._clock_patch.stop()
        for name in list(self.running):
            await self.stop(name)

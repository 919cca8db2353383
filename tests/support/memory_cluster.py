"""An in-process cluster: the real state machine behind the protocol that the agent uses."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from statemachine.commands import Command, decode_command, encode_command
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.peers import RecordHeartbeats
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.errors import Code, Done, Refused, Result
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.replica import CommittedProposal, NoLeader, OutcomeUnknown, ReadResult
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.settings import Timing
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.types import Beat, Input, Needs
from tests.support.memory_replica import MemoryReplica

T = TypeVar("T")

QUICK = Timing(
    heartbeat_ms=100,
    suspect_after_ms=60_000,
    dead_after_ms=120_000,
    lease_ms={"default": 60_000},
    grace_ms=5_000,
    backoff_ms=10,
)


class MemoryCluster(MemoryReplica):
    """A replica for agents, with a real-time clock and heartbeats. Can simulate a disconnection and lost responses."""

    def __init__(self, level: int = SUPPORTED_FEATURE_LEVEL) -> None:
        started_s = time.monotonic()
        super().__init__("memory", ("memory",), lambda: int((time.monotonic() - started_s) * 1000), level)
        self.is_disconnected = False
        #: Number of upcoming proposals that take effect but raise OutcomeUnknown.
        self.responses_to_lose = 0
        self.commands: list[Command] = []
        self.beats: list[Beat] = []
        #: Number of heartbeats and proposals received while disconnected.
        self.refused_heartbeats = 0
        self.refused_proposals = 0

    @property
    def state(self) -> State:
        return self.machine.state

    def apply(self, *commands: Command) -> list[Result]:
        return list(self.commit([encode_command(command) for command in commands]).results)

    def apply_commands(self, *commands: Command) -> list[Result]:
        """Apply commands that must succeed, as one entry."""
        results = self.apply(*commands)
        assert all(isinstance(r, Done) for r in results), results
        return results

    def change_setting(self, name: str, value: Template | Timing) -> None:
        self.apply_commands(ChangeSetting(name, settings_codec.encode(value)))

    def add_work(
        self,
        work: str,
        template: str,
        params: dict[str, str] | None = None,
        inputs: Sequence[Input] = (),
        work_type: str = "task",
        timeout_ms: int = 0,
        needs: Needs | None = None,
    ) -> None:
        self.apply_commands(
            AddWork(
                work,
                work_type,
                template=template,
                params=params or {},
                inputs=tuple(inputs),
                timeout_ms=timeout_ms,
                needs=needs or Needs(),
            )
        )

    def place_work(self, work: str, peer: str, gpus: tuple[str, ...] = ()) -> Job:
        """Grant an item to a peer, as the leader's placement would."""
        self.apply_commands(PlaceWork(work, peer, self.state.peers[peer].incarnation, gpus))
        return self.state.jobs[self.state.work[work].job]

    def work(self, work: str) -> Work:
        return self.state.work[work]

    def jobs_of(self, work: str) -> list[Job]:
        return [job for job in self.state.jobs.values() if job.work == work]

    # --- the protocol ---------------------------------------------------------------------------------

    async def read(self, query: Callable[[State], T], **_: Any) -> ReadResult[T]:
        """Read at any consistency level without an entry, so that simulated faults affect only proposals."""
        return ReadResult(query(self.state), self.machine.index)

    async def propose(self, commands: Sequence[bytes], *, timeout_s: float = 10.0) -> CommittedProposal:
        await asyncio.sleep(0)
        if self.is_disconnected:
            self.refused_proposals += 1
            raise NoLeader("the test has cut the cluster off")
        proposed = self.commit(commands)
        self.commands += map(decode_command, commands)
        if self.responses_to_lose:
            self.responses_to_lose -= 1
            raise OutcomeUnknown("the test has lost the answer")
        return proposed

    async def heartbeat(self, beat: Beat) -> int:
        await asyncio.sleep(0)
        if self.is_disconnected:
            self.refused_heartbeats += 1
            raise NoLeader("the test has cut the cluster off")
        (result,) = self.apply(RecordHeartbeats((beat,)))
        self.beats.append(beat)
        assert isinstance(result, Done)
        if result.value:
            raise Refused(Code(result.value[beat.peer]), str(result.value))
        return self.machine.index

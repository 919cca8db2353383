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
from statemachine.entries import encode_entry
from statemachine.errors import Code, Done, Refused, Result
from statemachine.machine import StateMachine
from statemachine.replica import Configuration, NoLeader, OutcomeUnknown, Proposed, Read, ReplicaStatus, VoterState
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.settings import Timing
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.types import Beat, Input, Needs, VoterInfo

T = TypeVar("T")

QUICK = Timing(
    heartbeat_ms=100,
    suspect_after_ms=60_000,
    dead_after_ms=120_000,
    lease_ms={"default": 60_000},
    grace_ms=5_000,
    backoff_ms=10,
)


class MemoryCluster:
    """Applies proposals immediately. Can simulate a disconnection and lost responses."""

    def __init__(self) -> None:
        self.machine = StateMachine()
        self.cut = False
        #: The reason that the replica gives for assigning no new work to its node.
        self.unfit_because = ""
        #: Number of upcoming proposals that take effect but raise OutcomeUnknown.
        self.lose_answers = 0
        self.commands: list[Command] = []
        self.beats: list[Beat] = []
        #: Number of heartbeats and proposals received while disconnected.
        self.refused = 0
        self.refused_proposals = 0
        self._began = time.monotonic()
        self._changed = asyncio.Event()

    @property
    def state(self) -> State:
        return self.machine.state

    def apply(self, *commands: Command) -> list[Result]:
        elapsed = int((time.monotonic() - self._began) * 1000)
        entry = encode_entry(1, elapsed, [encode_command(c) for c in commands])
        results = self.machine.apply(self.machine.index + 1, 1, entry)
        self._changed.set()
        self._changed = asyncio.Event()
        return results

    def must(self, *commands: Command) -> list[Result]:
        results = self.apply(*commands)
        assert all(isinstance(r, Done) for r in results), results
        return results

    def setting(self, name: str, value: Template | Timing) -> None:
        self.must(ChangeSetting(name, settings_codec.encode(value)))

    def add(
        self,
        work: str,
        template: str,
        params: dict[str, str] | None = None,
        inputs: Sequence[Input] = (),
        work_type: str = "task",
        timeout_ms: int = 0,
        needs: Needs | None = None,
    ) -> None:
        self.must(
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

    def place(self, work: str, peer: str, gpus: tuple[str, ...] = ()) -> Job:
        """Grant an item to a peer, as the leader's placement would."""
        self.must(PlaceWork(work, peer, self.state.peers[peer].incarnation, gpus))
        return self.state.jobs[self.state.work[work].job]

    def work(self, work: str) -> Work:
        return self.state.work[work]

    def jobs_of(self, work: str) -> list[Job]:
        return [job for job in self.state.jobs.values() if job.work == work]

    # --- the protocol ---------------------------------------------------------------------------------

    async def read(self, query: Callable[[State], T], **_: Any) -> Read[T]:
        return Read(query(self.state), self.machine.index)

    async def wait_for(self, index: int, timeout_s: float) -> int:
        try:
            async with asyncio.timeout(timeout_s):
                while self.machine.index < index:
                    await self._changed.wait()
        except TimeoutError:
            pass
        return self.machine.index

    async def propose(self, commands: Sequence[bytes], *, timeout_s: float = 10.0) -> Proposed:
        await asyncio.sleep(0)
        if self.cut:
            self.refused_proposals += 1
            raise NoLeader("the test has cut the cluster off")
        decoded = [decode_command(command) for command in commands]
        results = self.apply(*decoded)
        self.commands += decoded
        if self.lose_answers:
            self.lose_answers -= 1
            raise OutcomeUnknown("the test has lost the answer")
        return Proposed(self.machine.index, 1, tuple(results))

    async def heartbeat(self, beat: Beat) -> int:
        await asyncio.sleep(0)
        if self.cut:
            self.refused += 1
            raise NoLeader("the test has cut the cluster off")
        (result,) = self.apply(RecordHeartbeats((beat,)))
        self.beats.append(beat)
        assert isinstance(result, Done)
        if result.value:
            raise Refused(Code(result.value[beat.peer]), str(result.value))
        return self.machine.index

    def status(self) -> ReplicaStatus:
        index = self.machine.index
        return ReplicaStatus(
            node_id="memory",
            cluster_id="memory",
            role="leader",
            leader_id="memory",
            term=1,
            commit=index,
            applied=index,
            chain=self.machine.chain.hex(),
            ready=True,
            voters=("memory",),
            voters_heard=("memory",),
            contact_age_ms=0,
            clock_ms=self.state.now_ms,
            read_only=self.unfit_because or None,
        )

    def live_state(self) -> State:
        return self.state

    async def transfer_leadership(self, target: str | None = None) -> str:
        raise NoLeader("nobody else could lead")

    async def add_voter(self, voter: VoterInfo, *, request: str = "", timeout_s: float = 30.0) -> Configuration:
        raise NoLeader("a replica in memory has no other voters")

    async def remove_voter(self, name: str, *, request: str = "") -> Configuration:
        raise NoLeader("a replica in memory has no other voters")

    async def voter_states(self) -> list[VoterState]:
        return []

    async def stop(self) -> None:
        return


async def eventually(what: Callable[[], object], timeout_s: float = 60.0) -> None:
    """Wait until a predicate holds."""
    deadline = time.monotonic() + timeout_s
    while not what():
        assert time.monotonic() < deadline, f"it did not come true within {timeout_s:g} s"
        await asyncio.sleep(0.01)

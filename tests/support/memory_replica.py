"""An in-memory replica with the real state machine, and without a log or network.

Every proposal is applied immediately as one entry. Tests can simulate failures, lag and the loss of the leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace

from statemachine.commands import Command, encode_command
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.entries import encode_entry
from statemachine.errors import Rejected
from statemachine.feature_levels import BASE_LEVEL, SUPPORTED_FEATURE_LEVEL
from statemachine.machine import StateMachine
from statemachine.replica import (
    CommittedProposal,
    Consistency,
    NoLeader,
    ReadResult,
    ReplicaError,
    ReplicaStatus,
    Stale,
    VoterConfiguration,
    VoterState,
)
from statemachine.state import State
from statemachine.types import VoterInfo


class MemoryReplica:
    """Implements the `Replica` protocol on one event loop.

    The cluster time is the value of `clock_ms` plus the time that the test has added, so by default only the test
    advances it.
    """

    def __init__(
        self,
        node_id: str = "a",
        voters: tuple[str, ...] = ("a", "b", "c"),
        clock_ms: Callable[[], int] = lambda: 0,
        level: int = SUPPORTED_FEATURE_LEVEL,
    ) -> None:
        self.machine = StateMachine()
        self.proposed: list[bytes] = []
        #: The error that all subsequent proposals raise.
        self.proposal_error: ReplicaError | None = None
        #: The value that `status` returns. The log position and clock come from the state machine.
        self.reported_status = ReplicaStatus(
            node_id=node_id,
            cluster_id="memory",
            role="leader",
            leader_id=node_id,
            term=1,
            commit=0,
            applied=0,
            chain="",
            ready=True,
            voters=voters,
            voters_heard=voters,
            contact_age_ms=0,
            clock_ms=0,
        )
        self._clock_ms = clock_ms
        self._elapsed_ms = 0
        self._grown: asyncio.Event | None = None
        if level > BASE_LEVEL:
            self.commit_commands(RaiseFeatureLevel(level))
            self.proposed.clear()

    async def propose(self, commands: Sequence[bytes], *, timeout_s: float = 10.0) -> CommittedProposal:
        if self.proposal_error is not None:
            raise self.proposal_error
        if self.reported_status.leader_id is None:
            raise NoLeader("no leader is known")
        return self.commit(commands)

    def commit(self, commands: Sequence[bytes]) -> CommittedProposal:
        """Apply one entry, regardless of the simulated status."""
        self.proposed += commands
        index = self.machine.index + 1
        entry = encode_entry(1, self._clock_ms() + self._elapsed_ms, commands)
        results = self.machine.apply(index, self.reported_status.term, entry)
        if self._grown is not None:
            self._grown.set()
            self._grown = None
        return CommittedProposal(index, self.reported_status.term, tuple(results))

    def commit_commands(self, *commands: Command) -> list[object]:
        """Commit commands that must succeed, and return their values."""
        values: list[object] = []
        for command in commands:
            (result,) = self.commit([encode_command(command)]).results
            assert not isinstance(result, Rejected), result
            values.append(result.value)
        return values

    def advance_time(self, ms: int, step_ms: int = 2_000) -> None:
        """Advance the cluster clock."""
        while ms > 0:
            step = min(ms, step_ms)
            self._elapsed_ms += step
            ms -= step
            self.commit(())

    async def read_secrets(self, ids: Collection[str], *, timeout_s: float = 10.0) -> dict[str, str]:
        return (await self.read(lambda state: state.secrets.get_values(ids))).value

    async def read[T](
        self,
        query: Callable[[State], T],
        *,
        consistency: Consistency = Consistency.LOCAL,
        at_least: int = 0,
        wait_s: float = 0.0,
    ) -> ReadResult[T]:
        if consistency is Consistency.LINEARIZABLE:
            at_least = max(at_least, (await self.propose(())).index)
        if consistency is Consistency.FRESH and self.reported_status.contact_age_ms > 2_000:
            raise Stale(f"the last word from the leader is {self.reported_status.contact_age_ms} ms old")
        if await self.wait_for(at_least, wait_s) < at_least:
            raise Stale(f"entry {at_least} is not applied here yet; this replica is at {self.machine.index}")
        return ReadResult(query(self.machine.state), self.machine.index)

    async def wait_for(self, index: int, timeout_s: float) -> int:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        while self.machine.index < index and loop.time() < deadline:
            self._grown = self._grown or asyncio.Event()
            try:
                async with asyncio.timeout_at(deadline):
                    await self._grown.wait()
            except TimeoutError:
                break
        return self.machine.index

    async def wait_for_state(self, condition: Callable[[State], bool], timeout_s: float) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        while not condition(self.live_state()) and loop.time() < deadline:
            await self.wait_for(self.machine.index + 1, deadline - loop.time())

    def status(self) -> ReplicaStatus:
        machine = self.machine
        return replace(
            self.reported_status,
            commit=machine.index,
            applied=machine.index,
            chain=machine.chain.hex(),
            clock_ms=machine.state.now_ms,
        )

    def live_state(self) -> State:
        return self.machine.state

    def override_status(self, **fields: object) -> None:
        """Override fields of the value that `status` returns."""
        self.reported_status = replace(self.reported_status, **fields)  # type: ignore[arg-type]

    async def transfer_leadership(self, target: str | None = None) -> str:
        others = [voter for voter in self.reported_status.voters if voter != self.reported_status.node_id]
        chosen = target or (others[0] if others else None)
        if chosen is None or chosen not in self.reported_status.voters:
            raise NoLeader(f"{chosen!r} is no voter that could lead")
        self.override_status(leader_id=chosen, role="voter")
        return chosen

    async def add_voter(self, voter: VoterInfo, *, request: str = "", timeout_s: float = 30.0) -> VoterConfiguration:
        raise NoLeader("a replica in memory has no other voters")

    async def remove_voter(self, name: str, *, request: str = "") -> VoterConfiguration:
        raise NoLeader("a replica in memory has no other voters")

    async def voter_states(self) -> list[VoterState]:
        return []

    async def stop(self) -> None:
        self.override_status(halted="stopped by the test", ready=False)

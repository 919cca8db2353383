"""`ReplicaClient`: the queries and proposals that an agent sends to its node's replica."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from statemachine import queries
from statemachine.commands import Command, encode_command
from statemachine.errors import Result
from statemachine.queries import ResolvedInput
from statemachine.replica import Consistency, Replica, ReplicaStatus
from statemachine.state import State

#: Maximum number of commands in one proposal.
MAX_PROPOSAL_COMMANDS = 200


class ReplicaClient:
    """Reads the cluster state and proposes commands. All coroutines can raise ReplicaError.

    A query blocks the application of log entries, so it must be short and free of side effects.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    def status(self) -> ReplicaStatus:
        return self._replica.status()

    def live_state(self) -> State | None:
        """Return the local cluster state without waiting. See `Replica.live_state`."""
        return self._replica.live_state()

    async def read[T](self, query: Callable[[State], T]) -> T:
        """Run a query on the local cluster state, which may lag behind the leader, and return its value."""
        return (await self._replica.read(query)).value

    async def read_with_index[T](self, query: Callable[[State], T]) -> tuple[T, int]:
        """Like `read`, but also return the index of the last applied log entry."""
        result = await self._replica.read(query)
        return result.value, result.index

    async def read_linearizable[T](self, query: Callable[[State], T]) -> T:
        """Run a query on a state that includes every command that was committed before the call."""
        return (await self._replica.read(query, consistency=Consistency.LINEARIZABLE)).value

    async def wait_for_index(self, index: int, timeout_s: float) -> int:
        """Wait until a log index has been applied or the timeout passes, and return the applied index."""
        return await self._replica.wait_for(index, timeout_s)

    async def wait_for_state(self, condition: Callable[[State], bool], timeout_s: float) -> None:
        """Wait until the state meets a condition or the timeout passes. See `Replica.wait_for_state`."""
        await self._replica.wait_for_state(condition, timeout_s)

    async def resolve_file_holders(self, digest: str) -> ResolvedInput:
        """Look up the nodes that currently store a file."""
        return await self.read(lambda state: queries.resolve_input(state, "", digest))

    async def propose(self, commands: Sequence[Command]) -> tuple[Result, ...]:
        """Commit commands in order in one proposal, and return one result per command."""
        return (await self._replica.propose([encode_command(command) for command in commands])).results

    async def propose_all(self, commands: Sequence[Command]) -> list[Result]:
        """Commit commands in order, in as many proposals as necessary, and return one result per command."""
        results: list[Result] = []
        for start in range(0, len(commands), MAX_PROPOSAL_COMMANDS):
            results += await self.propose(commands[start : start + MAX_PROPOSAL_COMMANDS])
        return results

"""The consensus thread of a simulated voter, as `RaftReplica` sees it."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from ringrift_cluster.raft.event_loop import Call, resolve_futures
from ringrift_cluster.raft.options import VoterConfig
from ringrift_cluster.raft.voter import Voter
from statemachine.replica import Halted, ReplicaStatus

if TYPE_CHECKING:
    from tests.simulation.raft.voter import VoterMachine


class VirtualThread:
    """Queues calls for the voter's next turn. Queued calls are lost if the voter crashes."""

    is_overloaded = False

    def __init__(self, machine: VoterMachine, voter: Voter, config: VoterConfig) -> None:
        self._machine = machine
        self._life = machine.life
        self.voter = voter
        self.config = config

    def enqueue_call(self, call: Call, caller_loop: object = None) -> None:
        if self._machine.life != self._life:
            raise Halted("this voter has stopped")
        self._machine.call(lambda node: call())

    def defer_future_result(self, future: asyncio.Future[Any], value: object) -> None:
        future.get_loop().call_soon(resolve_futures, [(future, value)])

    def status(self) -> ReplicaStatus:
        return self.voter.status

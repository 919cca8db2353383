"""The real controllers of a simulated voter, with a check that they act only while their node is the leader."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import httpx

from ringrift_cluster.controllers.manager import ControllerManager
from ringrift_cluster.raft.voter_replica import RaftReplica
from tests.simulation.raft.loop import Clock
from tests.simulation.raft.world import World

if TYPE_CHECKING:
    from tests.simulation.raft.voter import VoterMachine

#: The maximum time between a controller's leadership check and its proposal.
LOOK_S = 1.0


class Policies(ControllerManager):
    """Controllers that verify their node's leadership for each command."""

    def __init__(
        self, voter: VoterMachine, world: World, replica: RaftReplica, http: httpx.AsyncClient, clock: Clock
    ) -> None:
        super().__init__(replica, http=http, monotonic_s=clock, wall_s=clock, thread_time_s=clock)
        self._voter = voter
        self._world = world

    async def _propose_batch(self, name: str, commands: Sequence[Any]) -> Any:
        led_ago = self._world.now - self._voter.led_at
        if led_ago > LOOK_S:
            self._world.fail(f"the controller {name} of {self._voter.name} acted {led_ago:.1f} s after it had led")
        return await super()._propose_batch(name, commands)

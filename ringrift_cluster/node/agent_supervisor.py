"""Starts, replaces and stops the agent of this node."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from executors.agent.agent import Agent
from executors.agent.artifacts.service import StorageService
from executors.agent.heartbeat_sender import AgentRefused
from executors.agent.interactive.play import PlayEnginePool
from executors.agent.interactive.show import GameDisplayError, GameViewCache
from executors.agent.state_db import StateDbError
from executors.engines.positions import Position
from executors.engines.protocol import EngineResponseError, Turn
from statemachine.replica import Replica

log = logging.getLogger("ringrift.executor")

#: Polling interval while the node waits to learn its cluster ID.
CLUSTER_POLL_S = 0.05


class AgentSupervisor:
    """Runs one agent at a time, with the game viewer and the play engines that use its resources.

    The agent starts only once the cluster ID is known, because log indexes from different clusters are not comparable.
    """

    def __init__(
        self, replica: Replica, new_agent: Callable[[str], Agent], free_space: Callable[[], None] = lambda: None
    ) -> None:
        """Create the supervisor. `new_agent` creates an agent for a given cluster ID.

        The blocking call `free_space` precedes each agent, which cannot start without writing to its state database.
        """
        self._free_space = free_space
        self._replica = replica
        self._new_agent = new_agent
        self.stopped = False
        #: ID of the cluster for which the first agent was started.
        self.cluster_id = ""
        #: True once an agent has joined the cluster, after which failures may be transient.
        self.has_joined = False
        #: The disk or database error that stopped the previous agent, if any.
        self.last_error = ""
        self.agent: Agent | None = None
        self._games: GameViewCache | None = None
        self._play_engines: PlayEnginePool | None = None

    async def run(self) -> None:
        """Run an agent until `stop` is called. Each call starts a new agent, which reattaches to the existing jobs.

        Raises AgentRefused, StateDbError, OSError and any other error of the agent.
        """
        while not self.stopped:
            self.cluster_id = self.cluster_id or self._replica.status().cluster_id
            if self.cluster_id:
                try:
                    await asyncio.to_thread(self._free_space)
                    if not self.stopped:
                        await self._run_agent(self._new_agent(self.cluster_id))
                except (StateDbError, OSError) as error:
                    self.last_error = f": {error}"
                    raise
                return
            await asyncio.sleep(CLUSTER_POLL_S)

    async def _run_agent(self, agent: Agent) -> None:
        games = GameViewCache(agent.resources)
        play_engines = PlayEnginePool(agent.resources)
        self.agent, self._games, self._play_engines = agent, games, play_engines
        try:
            await agent.run()
        finally:
            self.has_joined = self.has_joined or agent.status().joined
            self._games.close()
            self._play_engines.close()
            self.agent = self._games = self._play_engines = None

    async def hand_over_and_leave_cluster(self, within_s: float) -> bool:
        """Stop the jobs, upload the files and leave the cluster. Return whether all of this succeeded in time."""
        self.stopped = True
        if self.agent is None:
            return not self.has_joined
        return await self.agent.stop(stop_jobs=True, within_s=within_s)

    async def stop(self, *, stop_jobs: bool, leave: bool = False) -> None:
        """Stop the agent and wait until it has stopped. A failure to stop jobs is logged."""
        self.stopped = True
        if self.agent is not None:
            await self.agent.stop(stop_jobs=stop_jobs, leave=leave)
        elif stop_jobs:
            await self._stop_orphaned_jobs()

    async def _stop_orphaned_jobs(self) -> None:
        """Stop the jobs that an earlier node process recorded in the state database."""
        try:
            agent = self._new_agent(self.cluster_id)
            agent_task = asyncio.create_task(self._run_agent(agent), name="agent of leftovers")
            await asyncio.sleep(0)  # Let the task start. Stopping an agent that is not running only closes its files.
            await agent.stop(stop_jobs=True)
            await agent_task
        except (AgentRefused, StateDbError, OSError) as error:
            log.error('event=jobs_not_stopped detail=%s next="start the node again to stop them"', error)

    async def read_game(self, digest: str, number: int, within_s: float) -> tuple[Position, ...]:
        """Return the positions of game `number` in an artifact.

        Raises GameDisplayError, or TimeoutError after `within_s`.
        """
        if self._games is None:
            raise GameDisplayError("the agent on this node has not started yet; retry in a moment")
        return await self._games.read_game_positions(digest, number, within_s)

    async def play(self, model: str, moves: tuple[str, ...], player: int, within_s: float) -> tuple[Turn, ...]:
        """Return a model's reply in a game against a human player. See `PlayEnginePool.play`."""
        if self._play_engines is None:
            raise EngineResponseError("the agent on this node has not started yet; retry in a moment")
        return await self._play_engines.play(model, moves, player, within_s)

    def get_storage_service(self) -> StorageService | None:
        """Return the storage service of the running agent, if there is one."""
        storage = self.agent.storage if self.agent is not None else None
        return storage if isinstance(storage, StorageService) else None

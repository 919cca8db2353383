"""The agent and the SSH gateway of this node."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from typing import NamedTuple

import httpx

from executors.agent.agent import Agent
from executors.agent.artifacts.object_store import S3ObjectStore
from executors.agent.artifacts.orphans import NodeOrphans
from executors.agent.artifacts.service import StorageService
from executors.agent.context import AgentOptions
from executors.agent.heartbeat_sender import AgentRefused
from executors.agent.interactive.play import PlayedGames
from executors.agent.interactive.show import NotShown, ShownGames
from executors.agent.ssh_gateway import Gateway, SshOptions
from executors.agent.state_db import StateDbError
from executors.engines.positions import Position
from executors.engines.protocol import NoTurn, Turn
from executors.machine import cgroups, host
from executors.machine.disk_floor import DiskFloor
from executors.machine.gpu.grant import GpuGrant
from executors.machine.gpu.health import Telemetry
from executors.machine.owner_hours import OwnerHours
from executors.machine.preemption_notice import PreemptionNotice
from executors.storage.store import BlobStore
from executors.types import StorageStatus
from ringrift_cluster import __version__
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.protocol.status import AgentStatus
from statemachine.machine import SUPPORTED_FEATURE_LEVEL
from statemachine.replica import Replica
from statemachine.types import Beat

log = logging.getLogger("ringrift.executor")

#: how often a node that does not know its cluster checks again
CLUSTER_POLL_S = 0.05


class LocalAgent:
    """Runs the agent of this machine.

    It starts when the cluster's id is known, because log indexes of another cluster are not comparable.
    """

    def __init__(self, replica: Replica, new_agent: Callable[[str], Agent]) -> None:
        """`new_agent` makes an agent for a cluster."""
        self._replica = replica
        self._new_agent = new_agent
        self.stopped = False
        #: the cluster of the first agent
        self.cluster_id = ""
        #: an agent has joined the cluster, so later failures may be temporary
        self.has_joined = False
        #: why the last agent ended, when its disk failed it
        self._last_error = ""
        self.agent: Agent | None = None
        self._games: ShownGames | None = None
        self._played: PlayedGames | None = None

    async def run(self) -> None:
        """Run one agent until `stop`. Called again, it runs a new one, which adopts the jobs of the last.

        Raises AgentRefused, StateDbError, OSError and whatever the agent failed with.
        """
        while not self.stopped:
            self.cluster_id = self.cluster_id or self._replica.status().cluster_id
            if self.cluster_id:
                try:
                    await self._run(self._new_agent(self.cluster_id))
                except (StateDbError, OSError) as error:
                    self._last_error = f": {error}"
                    raise
                return
            await asyncio.sleep(CLUSTER_POLL_S)

    async def _run(self, agent: Agent) -> None:
        self.agent, self._games, self._played = agent, ShownGames(agent.context), PlayedGames(agent.context)
        try:
            await agent.run()
        finally:
            self.has_joined = self.has_joined or agent.status().joined
            self._games.close()
            self._played.close()
            self.agent = self._games = self._played = None

    async def is_taken_away(self) -> bool:
        """Whether the provider takes this machine away, and its jobs with it."""
        return self.agent is not None and await self.agent.is_taken_away()

    def programs(self) -> int:
        """How many jobs have a program that runs."""
        return self.agent.status().running if self.agent is not None else 0

    async def stop(self, *, stop_jobs: bool) -> None:
        """Return when no agent runs any more. What could not be stopped is logged."""
        self.stopped = True
        if self.agent is not None:
            await self.agent.stop(stop_jobs=stop_jobs)
        elif stop_jobs:
            await self._stop_leftovers()

    async def _stop_leftovers(self) -> None:
        """Stop the jobs of an earlier process, which the state database lists."""
        try:
            agent = self._new_agent(self.cluster_id)
            running = asyncio.create_task(self._run(agent), name="agent of leftovers")
            await asyncio.sleep(0)  # the task begins: stopping an agent that does not run only closes its files
            await agent.stop(stop_jobs=True)
            await running
        except (AgentRefused, StateDbError, OSError) as error:
            log.error('event=jobs_not_stopped detail=%s next="start the node again to stop them"', error)

    def gpus(self) -> tuple[Telemetry, ...]:
        """This machine's GPUs as the agent last measured them."""
        return self.agent.node.telemetry if self.agent is not None else ()

    def storage(self) -> StorageStatus | None:
        """State of this node's file store."""
        storage = self._storage()
        return storage.status() if storage is not None else None

    def orphans(self) -> NodeOrphans | None:
        """Return the files of other clusters that this node keeps."""
        storage = self._storage()
        return storage.orphans if storage is not None else None

    def bring(self, digest: str) -> bool:
        """Begin to fetch a file for whoever asks this node; false while it cannot."""
        storage = self._storage()
        if storage is not None:
            storage.bring(digest)
        return storage is not None

    async def read_game(self, digest: str, number: int, within_s: float) -> tuple[Position, ...]:
        """The positions of a game in a file. Raises NotShown, and TimeoutError when it takes longer."""
        if self._games is None:
            raise NotShown("the agent of this node does not run yet; ask again in a moment")
        return await self._games.positions(digest, number, within_s)

    async def play(self, model: str, moves: tuple[str, ...], player: int, within_s: float) -> tuple[Turn, ...]:
        """The answer of a model to a person who plays against it, see `PlayedGames.play`."""
        if self._played is None:
            raise NoTurn("the agent of this node does not run yet; ask again in a moment")
        return await self._played.play(model, moves, player, within_s)

    def _storage(self) -> StorageService | None:
        found = self.agent.storage if self.agent is not None else None
        return found if isinstance(found, StorageService) else None

    def status(self) -> AgentStatus:
        if self.agent is None:
            reason = (
                f"its agent is being started again{self._last_error}"
                if self.cluster_id
                else "the node does not know its cluster yet"
            )
            return AgentStatus(healthy=False, not_ready=reason)
        now = self.agent.status()
        return AgentStatus(
            healthy=now.joined,
            jobs_active=now.preparing + now.running + now.stopping + now.waiting,
            last_pass_at_ms=now.last_pass_at_ms,
            acted_index=now.index,
            not_ready=now.not_ready,
        )

    def metrics(self) -> Mapping[str, float]:
        """For the metrics."""
        own = self.agent.status() if self.agent else None
        files = self.storage() or StorageStatus()
        return {
            "agent_started_total": own.started if own else 0,
            "agent_restarted_total": own.restarted if own else 0,
            "agent_waiting_for_restart": own.waiting if own else 0,
            "agent_completed_total": own.completed if own else 0,
            "agent_failed_total": own.failed if own else 0,
            "files_stored": files.files,
            "files_stored_bytes": files.used_bytes,
            "files_quota_bytes": files.quota_bytes,
            "files_waiting": files.waiting,
            "files_fetched_total": files.fetched_files,
            "files_fetched_bytes_total": files.fetched_bytes,
            "files_evicted_total": files.evicted,
            "files_quarantined_total": files.quarantined,
        }


#: a voter with so many cores keeps one of them for itself
SPARE_CORES = 4


class Agents(NamedTuple):
    """The agents of a node, which its node runs, and the file store that they share."""

    local: LocalAgent
    #: an agent for each host that is reached over SSH
    gateway: Gateway
    blobs: BlobStore
    disk_floor: DiskFloor


def make_agents(
    config: NodeConfig,
    replica: Replica,
    record: Callable[[Beat], Awaitable[int]],
    http: httpx.AsyncClient,
) -> Agents:
    """Make the agents of a node. `record` takes their heartbeats and returns when they were applied."""
    votes = replica.status().votes
    options = _options(config, votes=votes)
    blobs = BlobStore(config.data_dir / "artifacts", quota_bytes=config.store_bytes)
    bucket = config.bucket

    def new_agent(cluster_id: str) -> Agent:
        return Agent(
            replica,
            record,
            peer=config.node_id,
            address=config.url,
            role="voter" if votes else "follower",
            data_dir=config.data_dir,
            cluster_id=cluster_id,
            blobs=blobs,
            http=http,
            object_store=S3ObjectStore(bucket, cluster_id) if bucket is not None else None,
            options=replace(options, labels=(*options.labels, bucket.name)) if bucket is not None else options,
        )

    local = LocalAgent(replica, new_agent)
    gateway = Gateway(
        replica,
        record,
        node=config.node_id,
        address=config.url,
        data_dir=config.data_dir,
        blobs=blobs,
        http=http,
        options=options,
        keys=SshOptions(config.ssh_key_file, config.ssh_known_hosts_file, config.ssh_jobs, config.ssh_transfers),
        cluster_id=lambda: local.cluster_id,
    )
    return Agents(local, gateway, blobs, options.disk_floor)


def _options(config: NodeConfig, *, votes: bool) -> AgentOptions:
    # Unless the operator sets it, a voter with cores to spare keeps one for its log.
    spared = int(votes and cgroups.usable_cores() >= SPARE_CORES)
    return AgentOptions(
        cpu_slots=config.cpu_slots,
        gpu_grant=GpuGrant.of(config.gpus, os.environ),
        max_processes=config.max_processes,
        starts_per_s=config.starts_per_s,
        reserve_cpus=config.reserve_cpus if config.reserve_cpus is not None else spared,
        notice=PreemptionNotice(
            config.notice_file,
            config.notice_command,
            config.notice_url,
            config.notice_left_s,
            hours=OwnerHours(config.available) if config.available else None,
        ),
        notice_every_s=config.notice_every_s,
        disk_floor=DiskFloor(config.disk_floor_percent, int(config.disk_floor_gib * host.GIB)),
        labels=config.labels,
        transfer_bytes_per_s=config.transfer_bytes_per_s,
        release=__version__,
        self_check_every_s=10.0,
        feature_level=SUPPORTED_FEATURE_LEVEL,
        progress_every_s=config.progress_every_s,
        program_env_file=config.program_env_file,
    )

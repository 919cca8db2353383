"""The agent of this node."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import NamedTuple

import httpx

from executors.agent.agent import Agent
from executors.agent.artifacts.object_store import S3ObjectStore
from executors.agent.artifacts.orphans import NodeOrphanTracker
from executors.agent.artifacts.service import StorageService
from executors.agent.heartbeat_sender import AgentRefused
from executors.agent.interactive.play import PlayEnginePool
from executors.agent.interactive.show import GameDisplayError, GameViewCache
from executors.agent.options import AgentOptions
from executors.agent.resources import NodeIdentity, open_node_resources
from executors.agent.state_db import StateDbError
from executors.engines.positions import Position
from executors.engines.protocol import EngineResponseError, Turn
from executors.machine import cgroups
from executors.machine.gpu.grant import GpuAllowlist
from executors.machine.gpu.health import GpuTelemetry
from executors.machine.owner_hours import AvailabilitySchedule
from executors.machine.preemption_notice import PreemptionNoticePoller
from executors.storage.spare_space import SPARE_BYTES
from executors.storage.store import BlobStore
from executors.types import StorageStatus
from ringrift_cluster import __version__
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.node.disk_space import build_disk_floor, free_space_without_cluster, open_artifact_store
from ringrift_cluster.node.ephemeral import compute_latest_job_start_time_ms, compute_shutdown_start_time_s
from ringrift_cluster.protocol.status import AgentStatus
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.replica import Replica
from statemachine.types import Beat

log = logging.getLogger("ringrift.executor")

#: Polling interval while the node waits to learn its cluster ID.
CLUSTER_POLL_S = 0.05


class LocalAgent:
    """Runs the agent of this machine.

    The agent starts only once the cluster ID is known, because log indexes from different clusters are not comparable.
    """

    def __init__(
        self, replica: Replica, new_agent: Callable[[str], Agent], free_space: Callable[[], None] = lambda: None
    ) -> None:
        """Create the runner. `new_agent` creates an agent for a given cluster ID.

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
        self._last_error = ""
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
                    self._last_error = f": {error}"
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

    async def is_machine_being_reclaimed(self) -> bool:
        """Return whether the provider is reclaiming this machine, which would kill its jobs."""
        return self.agent is not None and await self.agent.departure.is_being_preempted()

    def set_final_notice(self, notice: str) -> None:
        """Treat the machine as about to stop, as if it were being preempted."""
        if self.agent is not None:
            self.agent.departure.set_final_notice(notice)

    def count_unfinished_and_started_jobs(self) -> tuple[int, int]:
        """Return the number of unfinished jobs and the number of jobs that the current agent has started."""
        return (len(self.agent.runners.tasks), self.agent.runtime.started_jobs) if self.agent is not None else (0, 0)

    async def hand_over_and_leave_cluster(self, within_s: float) -> bool:
        """Stop the jobs, upload the files and leave the cluster. Return whether all of this succeeded in time."""
        self.stopped = True
        if self.agent is None:
            return not self.has_joined
        return await self.agent.stop(stop_jobs=True, within_s=within_s)

    def count_running_jobs(self) -> int:
        """Return the number of jobs that have a running process."""
        return self.agent.status().running if self.agent is not None else 0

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

    def gpu_telemetry(self) -> tuple[GpuTelemetry, ...]:
        """Return the agent's latest telemetry for this machine's GPUs."""
        return self.agent.gpu_monitor.telemetry if self.agent is not None else ()

    def storage_status(self) -> StorageStatus | None:
        """Return the status of this node's artifact store."""
        storage = self._storage_service()
        return storage.status() if storage is not None else None

    def get_orphaned_artifact_tracker(self) -> NodeOrphanTracker | None:
        """Return the artifacts on this node that belong to other clusters."""
        storage = self._storage_service()
        return storage.orphans if storage is not None else None

    def start_artifact_fetch(self, digest: str) -> bool:
        """Start fetching an artifact that a client requested. Return False if the storage service is not running."""
        storage = self._storage_service()
        if storage is not None:
            storage.start_fetch_for_client(digest)
        return storage is not None

    async def relay_artifact_batch(self, digests: list[str], room_bytes: int) -> dict[str, bytes]:
        """Return the small artifacts that other nodes send for a client."""
        storage = self._storage_service()
        return await storage.relay_batch_for_client(digests, room_bytes) if storage is not None else {}

    async def query_artifact_copy_progress(self, digest: str) -> int:
        """Return how many bytes of an artifact have reached another node that is to store it, or 0."""
        storage = self._storage_service()
        return await storage.query_copy_progress(digest) if storage is not None else 0

    def will_fetch_artifact(self, digest: str) -> bool:
        """Return whether this node is fetching an artifact or is about to."""
        storage = self._storage_service()
        return storage is not None and storage.will_fetch(digest)

    def register_artifact_copy_once_listed(self, digest: str) -> None:
        """Register this node's copy of a staged file once the cluster lists the file."""
        if (storage := self._storage_service()) is not None:
            storage.schedule_local_copy_registration(digest)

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

    def _storage_service(self) -> StorageService | None:
        storage = self.agent.storage if self.agent is not None else None
        return storage if isinstance(storage, StorageService) else None

    def status(self) -> AgentStatus:
        if self.agent is None:
            reason = (
                f"the agent is restarting{self._last_error}"
                if self.cluster_id
                else "the node does not know its cluster ID yet"
            )
            return AgentStatus(healthy=False, not_ready=reason)
        agent_status = self.agent.status()
        return AgentStatus(
            healthy=agent_status.joined,
            jobs_active=agent_status.preparing + agent_status.running + agent_status.stopping + agent_status.waiting,
            last_pass_at_ms=agent_status.last_pass_at_ms,
            acted_index=agent_status.index,
            not_ready=agent_status.not_ready,
        )

    def metrics(self) -> Mapping[str, float]:
        """Return the metrics of the agent and the artifact store."""
        agent_status = self.agent.status() if self.agent else None
        files = self.storage_status() or StorageStatus()
        return {
            "agent_started_total": agent_status.started if agent_status else 0,
            "agent_restarted_total": agent_status.restarted if agent_status else 0,
            "agent_waiting_for_restart": agent_status.waiting if agent_status else 0,
            "agent_completed_total": agent_status.completed if agent_status else 0,
            "agent_failed_total": agent_status.failed if agent_status else 0,
            "files_stored": files.files,
            "files_stored_bytes": files.used_bytes,
            "files_quota_bytes": files.quota_bytes,
            "files_waiting": files.waiting,
            "files_fetched_total": files.fetched_files,
            "files_fetched_bytes_total": files.fetched_bytes,
            "files_evicted_total": files.evicted,
            "files_quarantined_total": files.quarantined,
        }


#: A voter with at least this many cores reserves one core for the node process.
MIN_CORES_TO_RESERVE = 4


class NodeAgents(NamedTuple):
    """The agent of this machine, and the options and the artifact store that it shares with the agents of SSH hosts."""

    local: LocalAgent
    options: AgentOptions
    blobs: BlobStore


def make_agents(
    config: NodeConfig,
    replica: Replica,
    record: Callable[[Beat], Awaitable[int]],
    http: httpx.AsyncClient,
) -> NodeAgents:
    """Create a node's agents. `record` submits a heartbeat and returns once it has been applied."""
    votes = replica.status().votes
    options = _build_agent_options(config, votes=votes)
    blobs = open_artifact_store(config, votes=votes)
    bucket = config.bucket

    def new_agent(cluster_id: str) -> Agent:
        resources = open_node_resources(
            NodeIdentity(config.node_id, config.url, "voter" if votes else "follower", cluster_id),
            replica,
            config.data_dir,
            replace(options, labels=(*options.labels, bucket.name)) if bucket is not None else options,
            blobs=blobs,
            http=http,
            object_store=S3ObjectStore(bucket, cluster_id) if bucket is not None else None,
        )
        return Agent(resources, record)

    local = LocalAgent(replica, new_agent, partial(free_space_without_cluster, config.data_dir, blobs))
    return NodeAgents(local, options, blobs)


def _build_agent_options(config: NodeConfig, *, votes: bool) -> AgentOptions:
    # By default, a voter with enough cores reserves one for Raft.
    default_reserved = int(votes and cgroups.count_usable_cores() >= MIN_CORES_TO_RESERVE)
    return AgentOptions(
        cpu_slots=config.cpu_slots,
        ram_bytes=config.ram_bytes,
        gpu_grant=GpuAllowlist.from_setting_and_environment(config.gpus, os.environ),
        max_processes=config.max_processes,
        starts_per_s=config.starts_per_s,
        reserve_cpus=config.reserve_cpus if config.reserve_cpus is not None else default_reserved,
        notice=PreemptionNoticePoller(
            config.notice_file,
            config.notice_command,
            config.notice_url,
            config.notice_left_s,
            hours=AvailabilitySchedule(config.available) if config.available else None,
        ),
        notice_every_s=config.notice_every_s,
        disk_floor=build_disk_floor(config),
        spare_bytes=SPARE_BYTES,
        labels=config.labels,
        gang_network=config.gang_network,
        gang_interface=config.gang_interface,
        ephemeral=config.ephemeral,
        last_start_ms=compute_latest_job_start_time_ms(config, time.time()),
        stop_jobs_at_ms=int(1000 * (compute_shutdown_start_time_s(config) or 0)),
        transfer_bytes_per_s=config.transfer_bytes_per_s,
        release=__version__,
        self_check_every_s=10.0,
        feature_level=SUPPORTED_FEATURE_LEVEL,
        progress_every_s=config.progress_every_s,
        program_env_file=config.program_env_file,
    )

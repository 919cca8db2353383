"""Builds the options, the artifact store and the supervisor of a node's agent from the node's configuration."""

from __future__ import annotations

import os
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import NamedTuple

import httpx

from executors.agent.agent import Agent
from executors.agent.artifacts.object_store import S3ObjectStore
from executors.agent.options import AgentOptions
from executors.agent.resources import NodeIdentity, open_node_resources
from executors.machine import cgroups
from executors.machine.gpu.grant import GpuAllowlist
from executors.machine.owner_hours import AvailabilitySchedule
from executors.machine.preemption_notice import PreemptionNoticePoller
from executors.storage.spare_space import SPARE_BYTES
from executors.storage.store import BlobStore
from ringrift_cluster import __version__
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.node.agent_supervisor import AgentSupervisor
from ringrift_cluster.node.disk_space import build_disk_floor, free_space_without_cluster, open_artifact_store
from ringrift_cluster.node.ephemeral import compute_latest_job_start_time_ms, compute_shutdown_start_time_s
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.replica import Replica
from statemachine.types import Beat

#: A voter with at least this many cores reserves one core for the node process.
MIN_CORES_TO_RESERVE = 4


class AgentSetup(NamedTuple):
    """The supervisor of this machine's agent, and the options and artifact store that the agents of SSH hosts share."""

    supervisor: AgentSupervisor
    options: AgentOptions
    blobs: BlobStore


def set_up_agent(
    config: NodeConfig,
    replica: Replica,
    record: Callable[[Beat], Awaitable[int]],
    http: httpx.AsyncClient,
) -> AgentSetup:
    """Prepare a node's agent without starting it. `record` submits a heartbeat and returns once it has been applied."""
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

    supervisor = AgentSupervisor(replica, new_agent, partial(free_space_without_cluster, config.data_dir, blobs))
    return AgentSetup(supervisor, options, blobs)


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

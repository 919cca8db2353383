"""`Gateway`: runs one agent on this node for each SSH host that is assigned to the node.

For each host/NAME setting, the gateway connects to the host and starts an agent that joins the cluster as NAME.

- If the host is unreachable, the agent sends no heartbeats, so the cluster marks the host as suspect.
- If the host reboots, a new agent joins with the new boot ID.
- If another gateway has claimed the host, a new agent reclaims it, provided that the cluster accepts that agent.
- If the setting changes, a new agent reattaches to the running jobs.
- If the host is disabled, its jobs are stopped gracefully. If all of them have stopped, the host leaves the cluster.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import random
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

import httpx

from executors.agent.agent import Agent
from executors.agent.heartbeat_sender import AgentRefused, SendHeartbeat
from executors.agent.options import AgentOptions
from executors.agent.reconcile import LocalJobPhase
from executors.agent.resources import NodeIdentity, open_node_resources
from executors.agent.state_db import StateDbError
from executors.machine import host
from executors.machine.gpu.grant import GpuAllowlist
from executors.machine.preemption_notice import PreemptionNoticePoller
from executors.storage.limits import PeerBackoff, RateLimiter
from executors.storage.store import BlobStore
from ringrift_cluster.config.ssh_addresses import parse_host_address
from ringrift_cluster.extensions.ssh_client import known_hosts
from ringrift_cluster.extensions.ssh_client.login import DEFAULT_KEY, HostUnreachable, SshTarget
from ringrift_cluster.extensions.ssh_hosts.connection import POLL_INTERVAL_S as HOST_POLL_INTERVAL_S
from ringrift_cluster.extensions.ssh_hosts.connection import HostRebooted, RemoteError, SharedSshResources
from ringrift_cluster.extensions.ssh_hosts.driver import SshDriver
from statemachine.commands import encode_command
from statemachine.commands.peers import LeavePeer
from statemachine.replica import Replica, ReplicaError
from statemachine.schema.peers import SSH
from statemachine.settings import Host

log = logging.getLogger(__name__)

POLL_INTERVAL_S = 2.0
#: Minimum interval between two reads of the host settings.
MIN_POLL_INTERVAL_S = 0.25
#: Maximum number of concurrent SSH connection attempts.
MAX_CONCURRENT_CONNECTS = 8
#: Delay before a failed agent is replaced.
RETRY_S = 5.0
#: Time allowed for stopping a host's jobs, in addition to their grace period.
STOP_MARGIN_S = 15.0
#: Phases in which a job process is running or may still start.
ACTIVE_PHASES = (LocalJobPhase.PREPARING, LocalJobPhase.RUNNING, LocalJobPhase.STOPPING, LocalJobPhase.WAITING)


@dataclass(frozen=True, slots=True)
class SshOptions:
    """This node's SSH connection options, and the limits that apply across all of its SSH hosts."""

    key_file: Path | None = None
    known_hosts: Path | None = None
    #: Maximum number of running jobs. 0 means unlimited.
    jobs: int = 0
    #: Maximum number of concurrent file transfers.
    transfers: int = 4


@dataclass(slots=True)
class ManagedSshHost:
    """An SSH host that this gateway manages. `agent` is None until the host is connected."""

    setting: Host
    task: asyncio.Task[None]
    agent: Agent | None = None
    driver: SshDriver | None = None


class Gateway:
    """Manages the SSH hosts that are assigned to this node. Use it only from the event loop that calls `run`."""

    def __init__(
        self,
        replica: Replica,
        send_heartbeat: SendHeartbeat,
        *,
        node: str,
        address: str,
        data_dir: Path,
        blobs: BlobStore,
        http: httpx.AsyncClient,
        options: AgentOptions,
        ssh_options: SshOptions,
        cluster_id: Callable[[], str],
        host_poll_interval_s: float = HOST_POLL_INTERVAL_S,
        clock: host.Clock | None = None,
    ) -> None:
        """Create the gateway. `cluster_id` returns "" until the cluster is known; `options` are the node's agent
        options.
        """
        self._replica = replica
        self._send_heartbeat = send_heartbeat
        self._node = node
        self._address = address
        self._data_dir = data_dir
        self._blobs = blobs
        self._http = http
        self._options = options
        self._ssh_options = ssh_options
        self._cluster_id = cluster_id
        self.hosts: dict[str, ManagedSshHost] = {}
        self._poll_interval_s = host_poll_interval_s
        self._clock = clock or host.HostClock()

    async def run(self) -> None:
        """Apply the host settings until cancelled. Jobs then keep running, and the next run reattaches to them."""
        if self._ssh_options.known_hosts is not None:
            with contextlib.suppress(OSError):  # The error is reported when a host is connected.
                for warning in known_hosts.list_warnings_for_skipped_lines(self._ssh_options.known_hosts):
                    log.warning("event=known_hosts_line_skipped detail=%s", warning)
        with ThreadPoolExecutor(4, "hosts-disk") as disk:
            limits = self._create_shared_ssh_resources(disk)
            try:
                while True:
                    if self._cluster_id():
                        try:
                            read_result = await self._replica.read(lambda state: state.hosts_of_gateway(self._node))
                            await self._apply_host_settings(read_result.value, limits)
                            await self._replica.wait_for(read_result.index + 1, POLL_INTERVAL_S)
                        except ReplicaError as error:
                            log.info("event=hosts_wait error=%s", error)
                            await asyncio.sleep(POLL_INTERVAL_S)
                    await asyncio.sleep(MIN_POLL_INTERVAL_S)
            finally:
                await self._stop_host_tasks(list(self.hosts))

    def _create_shared_ssh_resources(self, disk: Executor) -> SharedSshResources:
        return SharedSshResources(
            clock=self._clock,
            disk=disk,
            connecting=asyncio.Semaphore(MAX_CONCURRENT_CONNECTS),
            transfers=asyncio.Semaphore(self._ssh_options.transfers),
            backoff=PeerBackoff(asyncio.get_running_loop().time, random.Random()),
            limiter=RateLimiter(self._options.transfer_bytes_per_s),
            count_free_job_slots=self._count_free_job_slots,
            reservations=self._blobs.reservations,
            gateway=self._node,
            waiting_jobs=self._blobs.waiting_jobs,
            checkpoint_retention_s=self._options.checkpoint_retention_s,
            poll_interval_s=self._poll_interval_s,
        )

    async def stop(self) -> None:
        """Gracefully stop the jobs on all reachable hosts."""
        await asyncio.gather(*(self._stop_host_jobs(entry) for entry in self.hosts.values()))

    def metrics(self) -> dict[str, float]:
        """Return the gateway's values for the node's metrics."""
        reachable_count = sum(entry.driver is not None and entry.driver.is_reachable() for entry in self.hosts.values())
        return {"hosts_spoken_for": len(self.hosts), "hosts_reached": reachable_count}

    async def _apply_host_settings(self, settings: dict[str, Host], limits: SharedSshResources) -> None:
        for name, entry in list(self.hosts.items()):
            setting = settings.get(name)
            if setting == entry.setting and not entry.task.done():
                continue
            if setting is not None and not setting.enabled:
                await self._remove_disabled_host_from_cluster(name, entry)
            await self._stop_host_tasks([name])
        for name, setting in settings.items():
            if setting.enabled and name not in self.hosts:
                self.hosts[name] = ManagedSshHost(
                    setting,
                    asyncio.create_task(self._keep_host_agent_running(name, setting, limits), name=f"host {name}"),
                )

    async def _stop_host_tasks(self, names: list[str]) -> None:
        tasks = [self.hosts.pop(name).task for name in names]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _remove_disabled_host_from_cluster(self, name: str, entry: ManagedSshHost) -> None:
        if entry.agent is None or not entry.agent.status().joined:
            return
        incarnation = entry.agent.status().incarnation
        if not await self._stop_host_jobs(entry):
            # When a host leaves, its work is rescheduled immediately, so none of its jobs may still be running.
            log.warning("event=host_release_failed host=%s error=%s", name, "the jobs can run until their time limits")
            return
        try:
            command = LeavePeer(name, incarnation, "the SSH host was disabled")
            await self._replica.propose([encode_command(command)])
        except ReplicaError as error:
            log.warning("event=host_release_failed host=%s error=%s", name, error)

    async def _stop_host_jobs(self, entry: ManagedSshHost) -> bool:
        """Stop a host's agent and, if the host is reachable, its jobs. Return True if all jobs have stopped."""
        agent, driver = entry.agent, entry.driver
        if agent is None or driver is None:
            return False
        grace_s = max((runner.grace_s for runner in agent.runners.values()), default=0.0)
        try:
            async with self._clock.timeout(grace_s + STOP_MARGIN_S):
                await agent.stop(stop_jobs=driver.is_reachable())
        except TimeoutError:
            log.error(
                "event=jobs_not_stopped host=%s detail=%s", driver.name, "the jobs can run until their time limits"
            )
            return False
        return not any(runner.phase in ACTIVE_PHASES for runner in agent.runners.values())

    def _count_free_job_slots(self) -> int:
        """Return how many more jobs may start across all hosts."""
        if not self._ssh_options.jobs:
            return 1_000_000
        agents = [entry.agent for entry in self.hosts.values() if entry.agent is not None]
        active_jobs = sum(runner.phase in ACTIVE_PHASES for agent in agents for runner in agent.runners.values())
        return self._ssh_options.jobs - active_jobs

    # --- Per-host agents ---

    async def _keep_host_agent_running(self, name: str, setting: Host, limits: SharedSshResources) -> None:
        """Run an agent for one host until cancelled, replacing the agent whenever it fails."""
        while True:
            try:
                await self._run_host_agent_until_failure(name, setting, limits)
            except HostRebooted as error:
                log.warning("event=host_rebooted host=%s detail=%s", name, error)
                continue
            except (AgentRefused, StateDbError, RemoteError, OSError) as error:
                log.error("event=host_given_up host=%s retry_s=%g error=%s", name, RETRY_S, error)
            except Exception:  # This indicates a bug. Jobs keep running under their shims.
                log.exception("event=host_fault host=%s retry_s=%g", name, RETRY_S)
            await asyncio.sleep(RETRY_S)

    async def _run_host_agent_until_failure(self, name: str, setting: Host, limits: SharedSshResources) -> None:
        """Run one agent until it fails. Raises HostRebooted, AgentRefused, StateDbError, RemoteError and OSError."""
        data_dir = self._data_dir / "hosts" / name
        data_dir.mkdir(parents=True, exist_ok=True)
        entry = self.hosts[name]
        driver = await SshDriver.open(name, self._build_ssh_target(name, setting), data_dir, limits)
        try:
            agent = self._create_host_agent(name, setting, data_dir, driver)
        except BaseException:
            await driver.close_connection()
            raise
        entry.agent, entry.driver = agent, driver
        running, polling = asyncio.create_task(agent.run()), asyncio.create_task(driver.run())
        try:
            await asyncio.wait({running, polling}, return_when=asyncio.FIRST_COMPLETED)
            if polling.done():
                polling.result()
            await running
        finally:
            entry.agent = entry.driver = None
            running.cancel()
            polling.cancel()
            await asyncio.gather(running, polling, return_exceptions=True)

    def _create_host_agent(self, name: str, setting: Host, data_dir: Path, driver: SshDriver) -> Agent:
        identity = NodeIdentity(name, self._address, SSH, self._cluster_id(), store_peer=self._node)
        options = replace(
            self._options,
            cpu_slots=setting.slots,
            labels=(SSH, *setting.labels),
            gang_network="",
            reserve_cpus=0,
            gpu_grant=GpuAllowlist(),
            notice=PreemptionNoticePoller(),
        )
        resources = open_node_resources(
            identity,
            self._replica,
            data_dir,
            options,
            blobs=self._blobs,
            http=self._http,
            driver=driver,
            clock=self._clock,
        )
        return Agent(resources, self._send_heartbeat, gpus=driver)

    def _build_ssh_target(self, name: str, setting: Host) -> SshTarget:
        """Return the connection parameters of a host. Raises HostUnreachable if its address is invalid."""
        try:
            address, port = parse_host_address(setting)
        except ValueError as error:
            raise HostUnreachable(f"setting host/{name}: {error}") from error
        config = Path(os.path.expanduser("~/.ssh/config"))  # noqa: PTH111 - the user may have no home directory
        key = setting.key_file or self._ssh_options.key_file
        if not key and not os.access(config, os.R_OK):  # An SSH configuration file may specify the key.
            key = DEFAULT_KEY
        try:
            key_file = Path(key).expanduser() if key else None
        except RuntimeError as error:
            raise HostUnreachable(
                f"host/{name}: this user has no home directory; set key_file to an absolute path"
            ) from error
        return SshTarget(
            address=address,
            port=port,
            user=setting.user,
            key_file=key_file,
            host_key=setting.host_key,
            known_hosts=self._ssh_options.known_hosts,
            root=f"{setting.root}/{self._cluster_id()}/{name}",
            python=setting.python,
            config=config,
            unattended=True,
        )

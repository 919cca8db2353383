"""`Gateway`: runs one agent on this node for each SSH host that is assigned to it.

For each setting host/NAME, the gateway connects to the host and starts an agent that joins the cluster as peer NAME.

    the host is unreachable          the agent sends no heartbeats, so the cluster suspects the peer
    the host was rebooted            a new agent joins with the new boot id
    another gateway took the host    a new agent takes it back, if the cluster accepts that agent
    the setting has changed          a new agent adopts the running jobs
    the host is disabled             its jobs are stopped with their grace; if all have ended, the peer leaves
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import random
import time
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

import httpx

from executors.agent.agent import Agent
from executors.agent.context import AgentOptions
from executors.agent.heartbeat_sender import AgentRefused, SendHeartbeat
from executors.agent.reconcile import Phase
from executors.agent.state_db import StateDbError
from executors.drivers.ssh import known_hosts
from executors.drivers.ssh.address import address_of
from executors.drivers.ssh.connection import LOOK_S as HOST_LOOK_S
from executors.drivers.ssh.connection import HostRebooted, RemoteError, SshLimits
from executors.drivers.ssh.driver import SshDriver
from executors.drivers.ssh.login import DEFAULT_KEY, HostUnreachable, SshTarget
from executors.machine import host
from executors.machine.gpu.grant import GpuGrant
from executors.machine.preemption_notice import PreemptionNotice
from executors.storage.limits import PeerBackoff, RateLimiter
from executors.storage.store import BlobStore
from statemachine.commands import encode_command
from statemachine.commands.peers import LeavePeer
from statemachine.replica import Replica, ReplicaError
from statemachine.schema.peers import SSH
from statemachine.settings import Host

log = logging.getLogger(__name__)

LOOK_S = 2.0
#: shortest pause between two reads of the settings
SHORTEST_PAUSE_S = 0.25
#: hosts that are connected to at a time
CONNECTING = 8
#: pause before a failed agent is replaced
RETRY_S = 5.0
#: stopping the jobs of a host may take this much longer than their grace
STOP_S = 15.0
#: phases in which a program runs or may run
BEGUN = (Phase.PREPARING, Phase.RUNNING, Phase.STOPPING, Phase.WAITING)


@dataclass(frozen=True, slots=True)
class SshOptions:
    """How this node connects to SSH hosts, and limits for all of them together."""

    key_file: Path | None = None
    known_hosts: Path | None = None
    #: running jobs; 0: no limit
    jobs: int = 0
    #: file transfers at a time
    transfers: int = 4


@dataclass(slots=True)
class GatewayHost:
    """One host of this gateway. `agent` is None until the host is connected."""

    setting: Host
    task: asyncio.Task[None]
    agent: Agent | None = None
    driver: SshDriver | None = None


class Gateway:
    """Belongs to the event loop that calls `run`."""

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
        keys: SshOptions,
        cluster_id: Callable[[], str],
        look_s: float = HOST_LOOK_S,
    ) -> None:
        """`cluster_id` returns "" until the node knows its cluster. `options` are those of the node's own agent."""
        self._replica = replica
        self._send_heartbeat = send_heartbeat
        self._node = node
        self._address = address
        self._data_dir = data_dir
        self._blobs = blobs
        self._http = http
        self._options = options
        self._keys = keys
        self._cluster_id = cluster_id
        self.hosts: dict[str, GatewayHost] = {}
        self._look_s = look_s

    async def run(self) -> None:
        """Follow the settings until cancelled. Jobs continue under their shims, and the next run adopts them."""
        if self._keys.known_hosts is not None:
            with contextlib.suppress(OSError):  # whoever connects to a host reports it
                for sentence in known_hosts.complaints(self._keys.known_hosts):
                    log.warning("event=known_hosts_line_skipped detail=%s", sentence)
        with ThreadPoolExecutor(4, "hosts-disk") as disk:
            limits = self._shared(disk)
            try:
                while True:
                    if self._cluster_id():
                        try:
                            seen = await self._replica.read(lambda state: state.hosts_of(self._node))
                            await self._follow(seen.value, limits)
                            await self._replica.wait_for(seen.index + 1, LOOK_S)
                        except ReplicaError as error:
                            log.info("event=hosts_wait error=%s", error)
                    await asyncio.sleep(SHORTEST_PAUSE_S)
            finally:
                await self._end(list(self.hosts))

    def _shared(self, disk: Executor) -> SshLimits:
        return SshLimits(
            clock=host.HostClock(),
            disk=disk,
            connecting=asyncio.Semaphore(CONNECTING),
            transfers=asyncio.Semaphore(self._keys.transfers),
            backoff=PeerBackoff(time.monotonic, random.Random()),
            limiter=RateLimiter(self._options.transfer_bytes_per_s),
            room=self._room,
            checkpoints_kept_s=self._options.checkpoints_kept_s,
            look_s=self._look_s,
        )

    async def stop(self) -> None:
        """Stop the jobs of all reachable hosts, with their grace."""
        await asyncio.gather(*(self._stop_jobs(entry) for entry in self.hosts.values()))

    def metrics(self) -> dict[str, float]:
        """Values for the metrics of the node."""
        reached = sum(entry.driver is not None and entry.driver.is_reachable() for entry in self.hosts.values())
        return {"hosts_spoken_for": len(self.hosts), "hosts_reached": reached}

    async def _follow(self, wanted: dict[str, Host], limits: SshLimits) -> None:
        for name, entry in list(self.hosts.items()):
            setting = wanted.get(name)
            if setting == entry.setting and not entry.task.done():
                continue
            if setting is not None and not setting.enabled:
                await self._release(name, entry)
            await self._end([name])
        for name, setting in wanted.items():
            if setting.enabled and name not in self.hosts:
                self.hosts[name] = GatewayHost(
                    setting, asyncio.create_task(self._serve(name, setting, limits), name=f"host {name}")
                )

    async def _end(self, names: list[str]) -> None:
        tasks = [self.hosts.pop(name).task for name in names]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _release(self, name: str, entry: GatewayHost) -> None:
        if entry.agent is None or not entry.agent.status().joined:
            return
        incarnation = entry.agent.status().incarnation
        if not await self._stop_jobs(entry):
            # When a peer leaves, its work is placed elsewhere at once, so nothing of it may still run here.
            log.warning(
                "event=host_release_failed host=%s error=%s", name, "its jobs may run until their leases are over"
            )
            return
        try:
            command = LeavePeer(name, incarnation, "its host is not enabled any more")
            await self._replica.propose([encode_command(command)])
        except ReplicaError as error:
            log.warning("event=host_release_failed host=%s error=%s", name, error)

    async def _stop_jobs(self, entry: GatewayHost) -> bool:
        """Stop the agent and, if the host is reachable, its jobs; returns whether all jobs have ended for certain."""
        agent, driver = entry.agent, entry.driver
        if agent is None or driver is None:
            return False
        grace_s = max((a.grace_s for a in agent.runners.values()), default=0.0)
        try:
            async with asyncio.timeout(grace_s + STOP_S):
                await agent.stop(stop_jobs=driver.is_reachable())
        except TimeoutError:
            log.error("event=jobs_not_stopped host=%s detail=%s", driver.name, "their leases will end them")
            return False
        return not any(a.phase in BEGUN for a in agent.runners.values())

    def _room(self) -> int:
        """How many more jobs may start on all hosts together."""
        if not self._keys.jobs:
            return 1_000_000
        agents = [entry.agent for entry in self.hosts.values() if entry.agent is not None]
        return self._keys.jobs - sum(a.phase in BEGUN for agent in agents for a in agent.runners.values())

    # --- one host ---------------------------------------------------------------------------------

    async def _serve(self, name: str, setting: Host, limits: SshLimits) -> None:
        """Run agents for one host, one after the other, until cancelled."""
        while True:
            try:
                await self._run_agent(name, setting, limits)
            except HostRebooted as error:
                log.warning("event=host_rebooted host=%s detail=%s", name, error)
                continue
            except (AgentRefused, StateDbError, RemoteError, OSError) as error:
                log.error("event=host_given_up host=%s retry_s=%g error=%s", name, RETRY_S, error)
            except Exception:  # a defect; jobs go on under their shims
                log.exception("event=host_fault host=%s retry_s=%g", name, RETRY_S)
            await asyncio.sleep(RETRY_S)

    async def _run_agent(self, name: str, setting: Host, limits: SshLimits) -> None:
        """Run one agent until it fails. Raises HostRebooted, AgentRefused, StateDbError, RemoteError and OSError."""
        data_dir = self._data_dir / "hosts" / name
        data_dir.mkdir(parents=True, exist_ok=True)
        entry = self.hosts[name]
        driver = await SshDriver.open(name, self._target(name, setting), data_dir, limits)
        try:
            agent = self._agent(name, setting, data_dir, driver)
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

    def _agent(self, name: str, setting: Host, data_dir: Path, driver: SshDriver) -> Agent:
        return Agent(
            self._replica,
            self._send_heartbeat,
            peer=name,
            address=self._address,
            role=SSH,
            data_dir=data_dir,
            cluster_id=self._cluster_id(),
            blobs=self._blobs,
            http=self._http,
            gpus=driver,
            driver=driver,
            store_peer=self._node,
            options=replace(
                self._options,
                cpu_slots=setting.slots,
                labels=(SSH, *setting.labels),
                reserve_cpus=0,
                gpu_grant=GpuGrant(),
                notice=PreemptionNotice(),
            ),
        )

    def _target(self, name: str, setting: Host) -> SshTarget:
        """The connection parameters of a host. Raises HostUnreachable when its address is invalid."""
        try:
            address, port = address_of(setting)
        except ValueError as error:
            raise HostUnreachable(f"setting host/{name}: {error}") from error
        config = Path(os.path.expanduser("~/.ssh/config"))  # noqa: PTH111 - the user may have no home directory
        # The configuration may name the key.
        key = setting.key_file or self._keys.key_file or (None if os.access(config, os.R_OK) else DEFAULT_KEY)
        try:
            key_file = Path(key).expanduser() if key else None
        except RuntimeError as error:
            raise HostUnreachable(f"host/{name}: this user has no home directory; give its key_file in full") from error
        return SshTarget(
            address=address,
            port=port,
            user=setting.user,
            key_file=key_file,
            host_key=setting.host_key,
            known_hosts=self._keys.known_hosts,
            root=f"{setting.root}/{self._cluster_id()}/{name}",
            python=setting.python,
            config=config,
            unattended=True,
        )

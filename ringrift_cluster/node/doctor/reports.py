"""Runs all diagnostic checks, either for a running node and its SSH hosts or for a machine without a running node."""

from __future__ import annotations

import asyncio
import datetime as dt
import os
import shutil
import socket
import ssl
import tempfile
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx

from executors.agent.agent import Agent
from executors.agent.probe_jobs import ProbeRunner
from executors.agent.self_check import run_test_job
from executors.drivers.local import LocalDriver
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.host import GIB, DiskSpace
from ringrift_cluster.config.derived_config import NodeConfig, load_node_config
from ringrift_cluster.config.node_settings import Settings
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.config.voter_credentials import CredentialFiles
from ringrift_cluster.node.agent_status import build_agent_status
from ringrift_cluster.node.agent_supervisor import AgentSupervisor
from ringrift_cluster.node.doctor import disk, gpus, jobs, service
from ringrift_cluster.node.doctor.certificate import check_certificate
from ringrift_cluster.node.doctor.network import VoterAddress, check_network
from ringrift_cluster.node.doctor.shared_memory import check_shared_memory
from ringrift_cluster.node.role import load_known_voter_urls, voter_urls
from ringrift_cluster.protocol.doctor import DoctorCheck, DoctorReport
from ringrift_cluster.security.tls import NodeTlsContexts
from ringrift_cluster.security.trust import accept_private_authorities
from statemachine.conditions import Condition, Severity
from statemachine.replica import Replica
from statemachine.types import PeerFacts


class NodeDiagnosticsRunner:
    """Runs diagnostic checks on a running node, or on an SSH host for which the node is the gateway."""

    def __init__(
        self,
        config: NodeConfig,
        replica: Replica,
        supervisor: AgentSupervisor,
        http: httpx.AsyncClient,
        tls: NodeTlsContexts | None,
    ) -> None:
        self._config = config
        self._replica = replica
        self._supervisor = supervisor
        self._http = http
        self._tls = tls
        #: Runs the checks of one SSH host. The gateway sets it.
        self.run_ssh_host_checks: Callable[[str], Awaitable[list[Condition]]] | None = None
        #: Allows only one run at a time, because each run may load torch.
        self._lock = asyncio.Lock()

    async def run_checks(self, node_id: str) -> DoctorReport:
        """Run all checks for this node or one of its SSH hosts."""
        async with self._lock:
            if node_id == self._config.node_id:
                checks = await self._run_local_node_checks()
            elif self.run_ssh_host_checks is not None:
                checks = await self.run_ssh_host_checks(node_id)
            else:
                checks = [Condition("job", "this node runs no jobs on SSH hosts", severity=Severity.SKIPPED)]
        return DoctorReport.from_checks(node_id, map(DoctorCheck.from_condition, checks))

    async def _run_local_node_checks(self) -> list[Condition]:
        supervisor, is_voter = self._supervisor, self._replica.status().votes
        if supervisor.agent is None:
            remedy = "fix the other failures in this report; the node's log has details"
            job_checks = [Condition("job", build_agent_status(supervisor).not_ready, remedy, severity=Severity.FAILED)]
        else:
            job_checks = await check_agent_can_run_jobs(supervisor.agent)
        return [
            jobs.check_interpreter(),
            *job_checks,
            *await asyncio.to_thread(_check_disk_space_and_file_system, self._config, self._config.data_dir, is_voter),
            *check_certificate(self._tls, dt.datetime.now(dt.UTC)),
            *await check_network(self._http, self._list_other_voter_addresses(is_voter)),
            await asyncio.to_thread(service.check_home_directory),
            await service.check_graceful_shutdown(),
        ]

    def _list_other_voter_addresses(self, is_voter: bool) -> list[VoterAddress]:
        """List the other voters, each with its URL from the cluster state and its URL from this node's settings."""
        state = self._replica.live_state()
        raft = {voter.node: voter.raft for voter in state.voters.voters} if state and is_voter else {}
        configured = {member.id: member.url for member in self._config.voters}
        return [
            VoterAddress(name, tuple(dict.fromkeys((url, configured.get(name, url)))), raft.get(name, ""))
            for name, url in sorted(voter_urls(self._replica, self._config.voters).items())
        ]


async def check_agent_can_run_jobs(agent: Agent) -> list[Condition]:
    facts = agent.heartbeat.facts
    if not facts.cpu_slots and not facts.gpus:
        return [
            Condition(name, "the node offers no slots and no GPUs", severity=Severity.SKIPPED)
            for name in ("job", "gpu", "shm")
        ]
    return await _check_test_job_and_gpus(agent.self_check.run_check_now(), agent.self_check.probes, facts)


async def _check_test_job_and_gpus(test_job: Awaitable[str], probes: ProbeRunner, facts: PeerFacts) -> list[Condition]:
    job = await jobs.check_test_job(test_job, probes.env_file)
    working_probes = probes if job.severity is Severity.OK else None
    return [job, *await gpus.check_gpus(facts, working_probes), await check_shared_memory(working_probes)]


def _check_disk_space_and_file_system(config: Settings, directory: Path, is_voter: bool) -> list[Condition]:
    floor = FreeSpaceThreshold(config.disk_floor_percent, int(config.disk_floor_gib * GIB))
    try:
        usage = shutil.disk_usage(directory)
    except OSError as error:
        remedy = "mount the disk of the data directory, or correct data_dir, and restart the node"
        return [Condition("disk", f"{directory}: {error.strerror}", remedy, severity=Severity.FAILED)]
    space = disk.check_free_space(DiskSpace(usage.free, usage.total), floor, str(directory))
    return [space, *disk.check_file_system(directory, is_voter=is_voter)]


async def run_local_machine_diagnostics(
    flags: Mapping[str, object], file: Path | None = None, python: str = ""
) -> DoctorReport:
    """Run all checks in this process, without leaving any files behind. Raises SettingsError and TlsError.

    Settings are loaded as for `serve`, but `cluster` is optional. `python` is the interpreter for the test job and the
    torch probe; if it is empty, the current interpreter is used.
    """
    config = load_node_settings(flags, file)
    node_id, is_voter = socket.gethostname(), os.path.lexists(config.data_dir / "raft")
    voters: list[VoterAddress] = []
    verify: ssl.SSLContext | bool = True
    tls = None
    if config.cluster or config.join or config.join_file:
        config = load_node_config(flags, file)
        node_id, is_voter = config.node_id, config.is_voter
        raft = {member.id: member.raft_address for member in config.voters if is_voter}
        voters = [
            VoterAddress(name, (url,), raft.get(name, ""))
            for name, url in sorted(load_known_voter_urls(config).items())
        ]
        if config.ca_text:
            verify = accept_private_authorities(ssl.create_default_context(cadata=config.ca_text))
        elif config.voter_credentials and not CredentialFiles(config.data_dir).cert.exists():
            # The node writes its TLS files at its first start.
            verify = ssl.create_default_context(cadata=config.voter_credentials.authority.cert.decode())
        elif config.tls is not None:
            tls = NodeTlsContexts(config.tls)
            verify = tls.http_client
    # Before the first start, the data directory does not exist; it will be on the disk of its nearest ancestor.
    data_dir = config.data_dir.absolute()
    directory = next(path for path in (data_dir, *data_dir.parents) if os.path.lexists(path))
    async with httpx.AsyncClient(verify=verify, trust_env=False) as http:
        checks = [
            jobs.check_interpreter(),
            *await _check_machine_can_run_jobs(config, directory, python),
            *_check_disk_space_and_file_system(config, directory, is_voter),
            *check_certificate(tls, dt.datetime.now(dt.UTC)),
            *await check_network(http, voters),
        ]
    return DoctorReport.from_checks(node_id, map(DoctorCheck.from_condition, checks))


async def _check_machine_can_run_jobs(config: Settings, directory: Path, python: str) -> list[Condition]:
    _, facts = gpus.scan_allowed_gpus(config.gpus)
    # Use a separate directory so that the probes do not interfere with a running node.
    try:
        scratch = tempfile.TemporaryDirectory(prefix="doctor-", dir=directory, ignore_cleanup_errors=True)
    except OSError:
        job = Condition("job", f"{directory} is not writable", severity=Severity.SKIPPED)
        return [job, *await gpus.check_gpus(facts, None)]
    with scratch as name, ThreadPoolExecutor(2) as threads:
        driver = LocalDriver(Path(name), threads, threads)
        probes = ProbeRunner(driver, Path(name), env_file=config.program_env_file, python=python)
        return await _check_test_job_and_gpus(run_test_job(probes), probes, facts)

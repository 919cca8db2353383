"""Test helpers: a gateway, an SSH host that a test can disconnect, and their cluster."""

from __future__ import annotations

import asyncio
import os
import sys
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx

from executors.agent.options import AgentOptions
from executors.agent.reconcile import LocalJobPhase
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.process import job_processes
from executors.storage.store import BlobStore
from ringrift_cluster.extensions.ssh_client.login import SshTarget
from ringrift_cluster.extensions.ssh_hosts.gateway import Gateway, SshOptions
from statemachine import settings
from statemachine.commands.peers import JoinPeer
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.work import WorkStatus
from statemachine.settings import Timing
from statemachine.settings.templates import Template
from statemachine.types import PeerFacts
from tests.executors.agents import build_python_template, wait_until_start_reported
from tests.support.memory_cluster import QUICK, MemoryCluster
from tests.support.sshd import Proxy, Sshd
from tests.support.waiting import wait_until_async

OPTIONS = AgentOptions(
    tick_s=0.1,
    upkeep_every_s=0.1,
    progress_every_s=0.05,
    margin_s=0.5,
    disk_floor=FreeSpaceThreshold(percent=0.0, free_bytes=0),
    starts_per_s=1000.0,
    storage_every_s=0.05,
    feature_level=SUPPORTED_FEATURE_LEVEL,
)


class SshGatewaySite:
    """A gateway with one host behind a proxy, and the cluster that both are peers of."""

    def __init__(self, server: Sshd, proxy: Proxy, data_dir: Path, keys: SshOptions, timing: Timing) -> None:
        self.cluster = MemoryCluster()
        self.cluster.change_setting("timing", timing)
        self.cluster.apply_commands(
            JoinPeer("gate", 1, "boot", "follower", "http://gate:1", PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL))
        )
        self.server = server
        self.proxy = proxy
        self.root = data_dir / "host"
        self.host = settings.Host(
            gateway="gate",
            address="127.0.0.1",
            port=proxy.port,
            user=server.user,
            host_key=server.host_key,
            root=str(self.root),
            python=os.environ.get("RINGRIFT_TEST_HOST_PYTHON", sys.executable),
            slots=8,
        )
        self.data_dir = data_dir / "gate"
        self.keys = replace(keys, key_file=server.key_file)
        self.blobs = BlobStore(self.data_dir / "artifacts")
        self.http = httpx.AsyncClient()
        self.start_gateway()

    def start_gateway(self, node: str = "gate") -> None:
        self.gateway = Gateway(
            self.cluster,
            self.cluster.heartbeat,
            node=node,
            address=f"http://{node}:1",
            data_dir=self.data_dir,
            blobs=self.blobs,
            http=self.http,
            options=OPTIONS,
            ssh_options=self.keys,
            cluster_id=lambda: "c1",
            host_poll_interval_s=0.05,
            clock=self.cluster.clock,
        )
        self.task = asyncio.create_task(self.gateway.run())

    async def crash(self) -> None:
        """Simulate kill -9 of the node process."""
        self.task.cancel()
        await asyncio.gather(self.task, return_exceptions=True)

    async def register_host(self) -> None:
        self.cluster.change_setting("host/h1", self.host)

        def has_joined() -> bool:
            post = self.gateway.hosts.get("h1")
            return post is not None and post.agent is not None and post.agent.status().joined

        await wait_until_async(has_joined)

    @property
    def runners(self) -> list[Any]:
        post = self.gateway.hosts.get("h1")
        return list(post.agent.runners.values()) if post and post.agent else []

    def folder(self, job: str) -> Path:
        return next((self.data_dir / "hosts/h1/jobs").glob(f"{job}-*"))

    async def wait_for_output(self, job: str, text: str) -> None:
        """Wait until the job has printed `text` and the host's agent has reported its start."""
        await wait_until_async(lambda: any(text in p.read_text() for p in self.folders(job)))
        await wait_until_start_reported(self.cluster, job)

    def folders(self, job: str) -> list[Path]:
        return list((self.data_dir / "hosts/h1/jobs").glob(f"{job}-*/stdout.log"))

    def list_remote_job_dirs(self) -> list[Path]:
        jobs = self.root / "c1/h1/jobs"
        return list(jobs.iterdir()) if jobs.is_dir() else []

    def list_remote_job_pids(self) -> list[int]:
        return [pid for folder in self.list_remote_job_dirs() for pid in job_processes.find_job_pids(str(folder))]

    def assign_job(self, work: str, template: Template, **more: Any) -> Any:
        self.cluster.change_setting("template/t", template)
        self.cluster.add_work(work, "t", **more)
        return self.cluster.place_work(work, "h1")

    async def wait_for_work_status(self, work: str, status: WorkStatus = WorkStatus.COMPLETED) -> None:
        await wait_until_async(lambda: self.cluster.state.work[work].status is status)


@asynccontextmanager
async def run_ssh_gateway(server: Sshd, tmp_path: Path, keys: SshOptions | None = None, timing: Timing = QUICK) -> Any:
    proxy = await Proxy(server.port).start()
    one = SshGatewaySite(server, proxy, tmp_path, keys or SshOptions(), timing)
    try:
        await one.register_host()
        yield one
        for attempt in (left := one.runners):
            attempt.kill_unassigned_job()
        # The program of an attempt that is still being prepared may already be running.
        await wait_until_async(lambda: not any(a.is_alive or a.phase is LocalJobPhase.PREPARING for a in left))
    finally:
        await one.crash()
        await one.http.aclose()
        await proxy.stop()
    assert not one.list_remote_job_pids()


def build_ssh_target(server: Sshd, tmp_path: Path) -> SshTarget:
    root = str(tmp_path / "root")
    return SshTarget(
        "127.0.0.1", server.port, server.user, server.key_file, server.host_key, None, root, sys.executable
    )


PULSE = """
import itertools, json, os, time
for beat in itertools.count(1):
    with open("progress.jsonl", "a") as file:
        file.write(json.dumps({"counts": {"games": beat}}) + chr(10))
    print("beat", beat, os.getpid(), flush=True)
    if os.path.exists(os.path.expanduser(GO)):
        break
    time.sleep(0.02)
open("result.json", "w").write(json.dumps({"counts": {"games": 1}, "metrics": {"pid": os.getpid()}}))
"""


def build_progress_template(go: Path) -> Template:
    return build_python_template(PULSE.replace("GO", repr(str(go))))

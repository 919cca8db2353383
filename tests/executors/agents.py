"""Test helpers that run a node's agent against an in-process cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from executors.agent.agent import Agent
from executors.agent.options import AgentOptions
from executors.agent.reconcile import LocalJobPhase
from executors.agent.resources import NodeIdentity, open_node_resources
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.process import control as process_control
from executors.process import job_processes
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.jobs import Actual, Job
from statemachine.settings import Timing
from statemachine.settings.templates import Template
from tests.support.job_logs import read_log_text
from tests.support.memory_cluster import QUICK, MemoryCluster
from tests.support.waiting import wait_until_async

NO_FLOOR = FreeSpaceThreshold(percent=0.0, free_bytes=0)


OPTIONS = AgentOptions(
    cpu_slots=8, tick_s=0.1, upkeep_every_s=0.1, progress_every_s=0.05, disk_floor=NO_FLOOR, starts_per_s=1000.0
)


#: Prints `up`, then waits until the test creates the file `go` in the job folder.
UNTIL_GO = """
import os, time
print("up", flush=True)
while not os.path.exists(os.environ.get("RINGRIFT_JOB_DIR", ".") + "/go"): time.sleep(0.02)
"""
GAMES = """
import json, os
os.makedirs("out/deep", exist_ok=True)
open("out/deep/games.bin", "w").write("five games of " + os.environ["RINGRIFT_JOB_ID"])
outputs = [{"path": "deep/games.bin", "kind": "games", "counts": {"games": 5}}]
counts = {"games": 5, "positions": 50}
open("result.json", "w").write(json.dumps({"counts": counts, "outputs": outputs, "metrics": {"speed": 1.5}}))
"""


WAIT = "import time; print('up', flush=True); time.sleep(600)"


STUBBORN = "import signal, time; signal.signal(15, signal.SIG_IGN); print('up', flush=True); time.sleep(600)"


KEEPS_A_PART = """
import json, signal, sys, time
def end(*_):
    open("result.json", "w").write(json.dumps({"counts": {"games": 2}, "stopped": True}))
    sys.exit(0)
signal.signal(15, end)
print("up", flush=True)
time.sleep(600)
"""


class AgentNode:
    """A test node: a data directory and the agent that currently uses it."""

    def __init__(self, cluster: MemoryCluster, data_dir: Path, **agent: Any) -> None:
        self.cluster = cluster
        self.data_dir = data_dir
        self._options = {"options": OPTIONS, "peer": "n1", "role": "worker", "address": "http://n1:1"} | agent
        self.agent = self._create_agent()
        self.task = asyncio.create_task(self.agent.run())

    def _create_agent(self) -> Agent:
        arguments = dict(self._options)
        identity = NodeIdentity(
            arguments.pop("peer"), arguments.pop("address"), arguments.pop("role"), arguments.pop("cluster_id", "")
        )
        gpus = arguments.pop("gpus", None)
        options = replace(arguments.pop("options"), feature_level=SUPPORTED_FEATURE_LEVEL)
        resources = open_node_resources(
            identity, self.cluster, self.data_dir, options, clock=self.cluster.clock, **arguments
        )
        return Agent(resources, self.cluster.heartbeat, gpus)

    async def wait_until_joined(self) -> None:
        await wait_until_async(lambda: self.agent.status().joined or self.task.done())

    async def crash(self) -> None:
        """Simulate kill -9 of the node process: the agent reports nothing and its shims keep running."""
        self.task.cancel()
        await asyncio.gather(self.task, return_exceptions=True)

    async def restart_agent(self, **changed_arguments: Any) -> None:
        self._options |= changed_arguments
        self.agent = self._create_agent()
        self.task = asyncio.create_task(self.agent.run())

    def assign_job(self, template: Template, **item: Any) -> Job:
        """Add the item `w`, assign it to this node, and return its job."""
        self.cluster.change_setting("template/t", template)
        self.cluster.add_work("w", "t", **item)
        return self.cluster.place_work("w", "n1")

    async def start_program(self, code: str, **template: Any) -> Job:
        """Start the item `w` and return its job once the program has printed `up`."""
        job = self.assign_job(build_python_template(code, **template))
        await self.wait_for_output(job.job, "up")
        return job

    async def wait_for_output(self, job: str, text: str) -> None:
        """Wait until the job has printed `text` and the agent has reported its start."""

        def has_printed_text() -> bool:
            folders = list((self.data_dir / "jobs").glob(f"{job}-*"))
            return bool(folders) and text in read_log_text(folders[0])

        await wait_until_async(has_printed_text)
        await wait_until_start_reported(self.cluster, job)

    def folder(self, job: str) -> Path:
        return next((self.data_dir / "jobs").glob(f"{job}-*"))


async def wait_until_start_reported(cluster: MemoryCluster, job: str) -> None:
    """Wait until the agent has reported the job's start. A program can print before its agent has recorded it."""
    await wait_until_async(lambda: cluster.state.jobs[job].actual not in (Actual.PENDING, Actual.STARTING))


@asynccontextmanager
async def run_agent_node(
    data_dir: Path, timing: Timing = QUICK, level: int = SUPPORTED_FEATURE_LEVEL, **agent: Any
) -> Any:
    cluster = MemoryCluster(level)
    cluster.change_setting("timing", timing)
    one = AgentNode(cluster, data_dir, **agent)
    await one.wait_until_joined()
    try:
        yield one
    finally:
        if not one.task.done():
            cluster.is_disconnected = False
            runners = one.agent.runners.values()
            for runner in runners:
                runner.kill_unassigned_job()
            # The program of a job that is still being prepared may already be running.
            await wait_until_async(
                lambda: not any(runner.is_alive or runner.phase is LocalJobPhase.PREPARING for runner in runners)
            )
            await one.agent.stop()
        await asyncio.gather(one.task, return_exceptions=True)
        # The guard process of a killed shim checks twice before it exits.
        await wait_until_async(lambda: not list_job_pids(data_dir))


def list_job_pids(data_dir: Path) -> list[int]:
    folders = [str(p) for p in (data_dir / "jobs").iterdir()]
    return [
        pid
        for f in folders
        for pid in (*job_processes.find_job_pids(f), *job_processes.find_job_pids(f, process_control.SHIM_VARIABLE))
    ]


def build_python_template(code: str, **more: Any) -> Template:
    return Template(argv=("{python}", "-c", code.replace("{", "{{").replace("}", "}}")), **more)


def run_async_test(test: Callable[[], Awaitable[None]], within_s: float = 120) -> None:
    asyncio.run(asyncio.wait_for(test(), within_s))


def assign_waiting_job(cluster: MemoryCluster) -> None:
    cluster.change_setting("template/t", build_python_template(WAIT))
    cluster.add_work("w", "t")
    cluster.place_work("w", "n1")

"""Benchmarks the executor on this machine: python -m tests.bench.executor [--starts N] [--jobs N]

`start`: time from the committed placement until the shim runs, and until the program starts.

`interpreter`: run time of an empty Python program, and of a shim with nothing to supervise. `start` includes the latter
once.

`pass`: one reconciliation pass over many jobs that need no action.

`adoption`: time for a new agent to reattach to all running jobs.

`follower`: CPU and memory usage of a real follower process, when idle and with 64 jobs.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import psutil

from executors.agent.agent import Agent
from executors.agent.options import AgentOptions
from executors.agent.reconcile import LocalJob, LocalJobPhase, StartCapacity, build_agent_cluster_view, plan_job_actions
from executors.agent.resources import NodeIdentity, open_node_resources
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.host import boot_id
from executors.process import boot_clock, run_shim, shim_client
from executors.process import control as process_control
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import AddWork
from statemachine.settings import Timing
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from statemachine.types import PeerFacts
from tests.support.memory_cluster import MemoryCluster
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until_async

SLEEP = Template(argv=("/bin/sleep", "600"))
QUIET = Timing(grace_ms=2_000)


def agent(cluster: MemoryCluster, data: Path) -> Agent:
    options = AgentOptions(
        cpu_slots=512, starts_per_s=10_000.0, max_processes=512, disk_floor=FreeSpaceThreshold(0.0, 0)
    )
    resources = open_node_resources(NodeIdentity("n1", "http://n1:1", "worker"), cluster, data, options)
    return Agent(resources, cluster.heartbeat)


def quantiles(values: list[float]) -> str:
    ordered = sorted(values)
    at = lambda q: ordered[min(int(q * len(ordered)), len(ordered) - 1)] * 1000  # noqa: E731
    return f"p50 {at(0.5):.1f} ms  p99 {at(0.99):.1f} ms  max {ordered[-1] * 1000:.1f} ms  n {len(ordered)}"


def program_s(*words: str) -> float:
    began = boot_clock.seconds_since_boot()
    subprocess.run([sys.executable, "-I", "-S", *words], stderr=subprocess.DEVNULL, check=False)
    return boot_clock.seconds_since_boot() - began


async def measure(starts: int, jobs: int, data: Path) -> None:
    cluster = MemoryCluster()
    cluster.change_setting("timing", QUIET)
    cluster.change_setting("template/sleep", SLEEP)
    begun: dict[str, float] = {}
    real = shim_client.start_shim

    def start(folder: Path, *rest: Any) -> process_control.ProcessIdentity:
        process = real(folder, *rest)
        begun[folder.name] = boot_clock.seconds_since_boot()
        return process

    shim_client.start_shim = start
    one = agent(cluster, data)
    life = asyncio.create_task(one.run())
    await wait_until_async(lambda: one.status().joined)

    to_shim, to_program, empty, idle = [], [], [], []
    for number in range(starts):
        cluster.add_work(f"s{number}", "sleep")
        placed = boot_clock.seconds_since_boot()
        job = cluster.place_work(f"s{number}", "n1")
        folder = data / "jobs" / f"{job.job}-{job.fence}"
        await wait_until_async((folder / "pids.json").exists)
        to_shim.append(begun[folder.name] - placed)
        to_program.append(
            (folder / "pids.json").stat().st_mtime - (time.time() - boot_clock.seconds_since_boot() + placed)
        )
        empty.append(program_s("-c", "pass"))
        idle.append(program_s(run_shim.__file__, "/nonexistent"))
    print(f"interpreter     {quantiles(empty)}")
    print(f"idle shim     {quantiles(idle)}")
    print(f"start, shim   {quantiles(to_shim)}")
    print(f"start, program  {quantiles(to_program)}")

    for number in range(starts, jobs):
        cluster.add_work(f"s{number}", "sleep")
        cluster.place_work(f"s{number}", "n1")
    await wait_until_async(lambda: one.status().running == jobs, timeout_s=120)
    await wait_until_async(lambda: len(list((data / "jobs").glob("*/pids.json"))) == jobs, timeout_s=120)

    began = boot_clock.seconds_since_boot()
    await one.stop()
    await life
    two = agent(cluster, data)
    began = boot_clock.seconds_since_boot()
    life = asyncio.create_task(two.run())
    await wait_until_async(lambda: two.status().running == jobs, timeout_s=60)
    print(f"adoption        {jobs} jobs in {(boot_clock.seconds_since_boot() - began) * 1000:.0f} ms")
    await wait_until_async(lambda: two.status().joined)

    shims = [psutil.Process(a.process.pid) for a in two.runners.values() if a.process]
    guards = [guard for process in shims for guard in process.children() if guard.cmdline() == process.cmdline()]
    before = sum(sum(k.cpu_times()[:2]) for k in shims)
    own = psutil.Process()
    mine = sum(own.cpu_times()[:2])
    await asyncio.sleep(10)
    rss = statistics.mean(k.memory_full_info().uss for k in shims) / 2**20
    spent = sum(sum(k.cpu_times()[:2]) for k in shims) - before
    beside = statistics.mean(g.memory_full_info().uss for g in guards) / 2**20
    print(f"shims         {len(shims)} use {spent * 10:.1f} % of a core together, {rss:.1f} MiB each of their own")
    print(f"guards          {len(guards)}, {beside:.1f} MiB each of their own")
    print(f"agent           {(sum(own.cpu_times()[:2]) - mine) * 10:.2f} % of a core with {jobs} jobs")
    await two.stop(stop_jobs=True)
    await life


def measure_plan(count: int) -> None:
    cluster = MemoryCluster()
    cluster.change_setting("template/sleep", SLEEP)
    cluster.apply_commands(JoinPeer("n1", 1, boot_id(), "worker", "http://n1:1", PeerFacts(cpu_slots=count)))
    for number in range(count):
        cluster.add_work(f"w{number}", "sleep")
        cluster.place_work(f"w{number}", "n1")
    held = [LocalJob(j.job, j.fence, j.work, LocalJobPhase.RUNNING, 0.0) for j in cluster.state.jobs.values()]
    took = []
    for _ in range(200):
        began = time.perf_counter()
        view = build_agent_cluster_view(cluster.state, "n1")
        assert plan_job_actions([a.job for a in view.assignments], held, 1.0, StartCapacity()) == []
        took.append(time.perf_counter() - began)
    print(f"pass, {count} jobs  {quantiles(took)}")


def follower(folder: Path, jobs: int) -> None:
    """Start a voter and a follower as `serve` does, and measure the follower's resource usage."""
    cluster = TestCluster(folder, voters=1, followers=1, cpu_slots=jobs)
    try:
        cluster.start()
        one = cluster.nodes["f1"]
        process = psutil.Process(one.process.pid if one.process else 0)
        time.sleep(5)
        used("follower, idle", process)
        argv = ("/bin/sleep", "600")
        one.propose(
            ChangeSetting("template/sleep", settings_codec.encode(Template(argv=argv))),
            *(AddWork(f"w{number}", "task", template="sleep") for number in range(jobs)),
        )
        deadline = time.monotonic() + 120
        while len(list((folder / "f1" / "jobs").glob("*/pids.json"))) < jobs and time.monotonic() < deadline:
            time.sleep(0.2)
        time.sleep(10)
        used(f"follower, {jobs} jobs", process)
    finally:
        for record in (folder / "f1" / "jobs").glob("*/pids.json"):
            os.kill(json.loads(record.read_text())["pid"], signal.SIGKILL)
        cluster.stop()


def used(name: str, process: psutil.Process, span_s: float = 20.0) -> None:
    before = sum(process.cpu_times()[:2])
    time.sleep(span_s)
    spent = (sum(process.cpu_times()[:2]) - before) / span_s
    memory = process.memory_full_info()
    print(
        f"{name:15} {spent * 100:.2f} % of a core, {memory.rss / 2**20:.0f} MiB RSS, {memory.uss / 2**20:.0f} its own"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--starts", type=int, default=40)
    parser.add_argument("--jobs", type=int, default=100)
    chosen = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        measure_plan(200)
        asyncio.run(measure(chosen.starts, chosen.jobs, Path(folder) / "busy"))
        follower(Path(folder) / "follower", 64)


if __name__ == "__main__":
    main()

"""A node process dies while one of its programs is waiting to be restarted."""

from __future__ import annotations

import asyncio
import signal
import sqlite3
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from executors.agent.runner.restart_policy import add_restart_count_to_error
from executors.agent.state_db import StateDb
from executors.machine import host
from statemachine.commands import decode_command
from statemachine.commands.jobs import FailJob, RestartJob, StopJob
from statemachine.commands.peers import JoinPeer
from statemachine.schema.jobs import Actual
from statemachine.schema.work import WorkStatus
from statemachine.types import PeerFacts
from tests.executors.agents import GAMES, AgentNode, build_python_template, list_job_pids, run_agent_node
from tests.executors.flaky_programs import (
    LATER,
    SOON,
    assign_flaky_job,
    is_waiting_for_restart,
    list_start_dirs,
    skip_restart_delay,
)
from tests.support.memory_cluster import QUICK, MemoryCluster
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system


async def test_restarted_agent_keeps_the_restart_delay_and_count(
    tmp_path: Path,
) -> None:
    async with run_agent_node(tmp_path) as one:
        assign_flaky_job(one, tmp_path, 99, LATER)
        for count in (1, 2):
            await wait_until_async(lambda count=count: is_waiting_for_restart(one, count))
            await one.crash()
            await one.restart_agent()
            await one.wait_until_joined()
            await wait_until_async(lambda count=count: is_waiting_for_restart(one, count))
            assert len(list_start_dirs(tmp_path)) == count
            skip_restart_delay(one)
        await wait_until_async(lambda: one.cluster.state.jobs["w.1"].actual is Actual.FAILED)
        assert len(list_start_dirs(tmp_path)) == 3
        row = one.cluster.state.jobs["w.1"]
        assert add_restart_count_to_error(2, "") in row.error
        assert "start 3 was in vain" in row.error
        announced = [c.count for c in one.cluster.commands if isinstance(c, RestartJob)]
        assert announced == [1, 2]


async def test_original_failure_survives_an_agent_restart(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = assign_flaky_job(one, tmp_path, 2, LATER)
        await wait_until_async(lambda: is_waiting_for_restart(one))
        await one.crash()
        await one.restart_agent()
        await one.wait_until_joined()
        await wait_until_async(lambda: is_waiting_for_restart(one))
        one.cluster.apply_commands(StopJob(job.job, job.fence, "make room"))
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        assert "start 1 was in vain" in one.cluster.state.jobs[job.job].error


async def test_restart_interrupted_before_the_shim_started_is_repeated(
    tmp_path: Path,
) -> None:
    async with run_agent_node(tmp_path) as one:
        job = assign_flaky_job(one, tmp_path, 2, LATER)
        await wait_until_async(lambda: is_waiting_for_restart(one))
        await one.crash()
        state_db = StateDb(tmp_path / "ledger.sqlite")
        (entry,) = state_db.list_job_records()
        folder = tmp_path / "jobs" / f"w.1-{job.fence}.1"
        state_db.record_job_before_start(job.job, job.fence, entry.assignment, str(folder), host.boot_id(), 1.0)
        (intended,) = state_db.list_job_records()
        assert intended.started_at_s == entry.started_at_s
        state_db.close()
        await one.restart_agent()
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)
        assert list_start_dirs(tmp_path) == [f"w.1-{job.fence}", folder.name]


FAILS_UNSEEN = """
import os, sys, time
if not os.listdir("checkpoint"):
    open("checkpoint/begun", "w").close()
    print("up", flush=True)
    while not os.path.exists("go"): time.sleep(0.02)  # The test creates this file to end the job.
    sys.exit("CUDA error: nobody saw it")
"""


async def test_next_agent_restarts_a_program_that_failed_in_between(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        one.cluster.change_setting("template/t", build_python_template(FAILS_UNSEEN + GAMES, restart=SOON))
        one.cluster.add_work("w", "t")
        job = one.cluster.place_work("w", "n1")
        await one.wait_for_output(job.job, "up")
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.RUNNING)
        await one.crash()
        folder = one.folder(job.job)
        (folder / "go").touch()
        await wait_until_async(lambda: (folder / "exit.json").exists() and not list_job_pids(tmp_path))
        tried, propose, one.cluster.is_disconnected = list[Any](), one.cluster.propose, True

        async def proposed(commands: Any) -> Any:
            tried.extend(map(decode_command, commands))
            return await propose(commands)

        one.cluster.propose = proposed
        await one.restart_agent()
        # The failure is handled before the cluster receives this agent's first heartbeat, from which its leases count.
        await wait_until_async(lambda: any(isinstance(c, RestartJob | FailJob) for c in tried))
        one.cluster.is_disconnected = False
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)
        row = one.cluster.state.jobs[job.job]
        assert "nobody saw it" in row.restarts.error
        assert row.times_restarted == 1


KILLED = """
import asyncio, os, signal, sys
from pathlib import Path
from tests.support.memory_cluster import QUICK, MemoryCluster
from tests.support.waiting import wait_until_async
from tests.executors.agents import AgentNode
from tests.executors.flaky_programs import LATER, assign_flaky_job, is_waiting_for_restart

async def main():
    cluster = MemoryCluster()
    cluster.change_setting("timing", QUICK)
    one = AgentNode(cluster, Path(sys.argv[1]))
    await one.wait_until_joined()
    assign_flaky_job(one, Path(sys.argv[1]), 2, LATER)
    await wait_until_async(lambda: is_waiting_for_restart(one))
    os.kill(os.getpid(), signal.SIGKILL)

asyncio.run(main())
"""


async def test_pending_restart_survives_a_killed_node_process(
    tmp_path: Path,
) -> None:
    root = Path(__file__).parents[3]
    killed = subprocess.run(
        [sys.executable, "-c", KILLED, str(tmp_path)], cwd=root, capture_output=True, text=True, timeout=30, check=False
    )
    assert killed.returncode == -signal.SIGKILL, killed.stderr
    assert not list_job_pids(tmp_path), "nothing runs while it waits"
    state_db = StateDb(tmp_path / "ledger.sqlite")
    (entry,) = state_db.list_job_records()
    assert (entry.restarts, entry.is_reported) == (1, False)
    state_db.close()

    cluster = MemoryCluster()
    cluster.change_setting("timing", QUICK)
    cluster.apply_commands(JoinPeer("n1", 1, host.boot_id(), "worker", "http://n1:1", PeerFacts(cpu_slots=1)))
    job = assign_flaky_job(
        cluster, tmp_path, 2, LATER
    )  # The same commands produce the same job with the same fencing token.
    cluster.apply_commands(RestartJob(job.job, job.fence, 1, "cuda", "CUDA error"))
    cluster.advance_clock(entry.due_s - cluster.clock.boot_s() + 0.001)
    one = AgentNode(cluster, tmp_path)
    await one.wait_until_joined()
    await wait_until_async(lambda: cluster.work("w").status is WorkStatus.COMPLETED)
    assert len(list_start_dirs(tmp_path)) == 2
    assert cluster.state.jobs["w.1"].restarts.count == 1
    await wait_until_async(lambda: not one.agent.runners)
    await one.agent.stop()
    await asyncio.gather(one.task, return_exceptions=True)


def test_state_db_of_an_earlier_release_gets_the_new_columns(tmp_path: Path) -> None:
    path = tmp_path / "ledger.sqlite"
    old = sqlite3.connect(path)
    old.execute(
        "create table attempt (job text not null, fence integer not null, assignment blob not null, folder text not "
        "null, boot_id text not null, pid integer not null default 0, ticks integer not null default 0, started_at_s "
        "real not null default 0, stop_cause text not null default '', reported integer not null default 0, "
        "primary key (job, fence))"
    )
    old.execute("insert into attempt (job, fence, assignment, folder, boot_id) values ('w.1', 7, x'00', 'f', 'b')")
    old.commit()
    old.close()
    for _ in range(2):
        state_db = StateDb(path)
        (entry,) = state_db.list_job_records()
        assert (entry.restarts, entry.due_s, entry.failure) == (0, 0.0, b"")
        state_db.close()

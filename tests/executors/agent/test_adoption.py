from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest

from executors.agent.state_db import StateDb
from executors.machine import host
from executors.process import control as process_control
from statemachine.commands.jobs import FailJob
from statemachine.commands.peers import JoinPeer
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.queries import Assignment
from statemachine.schema.jobs import Actual
from statemachine.schema.peers import STOPPING
from statemachine.schema.work import WorkStatus
from statemachine.types import PeerFacts
from statemachine.versioned_structs import struct_type_at_level
from tests.executors.agents import (
    GAMES,
    STUBBORN,
    UNTIL_GO,
    WAIT,
    AgentNode,
    assign_waiting_job,
    list_job_pids,
    run_agent_node,
)
from tests.support.memory_cluster import QUICK, MemoryCluster
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system


async def test_jobs_survive_the_agent_and_are_adopted_by_the_next_one(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = await one.start_program(GAMES + UNTIL_GO)
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.RUNNING)
        pids = list_job_pids(tmp_path)
        await one.crash()
        assert sorted(list_job_pids(tmp_path)) == sorted(pids)
        await one.restart_agent()
        await one.wait_until_joined()
        await wait_until_async(lambda: one.agent.status().running == 1)
        assert sorted(list_job_pids(tmp_path)) == sorted(pids)
        (one.folder(job.job) / "go").touch()
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)
        assert len(one.cluster.jobs_of("w")) == 1


async def test_unobserved_exit_is_reported_by_the_next_agent(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = await one.start_program(UNTIL_GO + GAMES)
        await wait_until_async(lambda: one.agent.status().running == 1)
        await one.crash()
        (one.folder(job.job) / "go").touch()
        await wait_until_async(lambda: (one.folder(job.job) / "exit.json").exists())
        await one.restart_agent()
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)


async def test_a_job_that_is_not_wanted_any_more_is_killed_by_the_next_agent(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = await one.start_program(STUBBORN)
        await one.crash()
        one.cluster.apply_commands(FailJob(job.job, job.fence, "infrastructure", "lost meanwhile"))
        await one.restart_agent()
        await wait_until_async(lambda: not list_job_pids(tmp_path))
        await wait_until_async(lambda: not one.agent.runners)


async def test_a_shim_whose_handle_was_not_saved_in_time_is_found_again(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = await one.start_program(WAIT)
        one.agent.resources.state_db.record_shim_process(job.job, job.fence, process_control.ProcessIdentity("", 0, 0))
        await one.crash()
        pids = list_job_pids(tmp_path)
        await one.restart_agent()
        await wait_until_async(lambda: one.agent.status().running == 1)
        assert sorted(list_job_pids(tmp_path)) == sorted(pids)


async def test_an_attempt_of_an_unknown_release_is_ended_and_not_adopted(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = await one.start_program(STUBBORN)
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.RUNNING)
        await one.crash()
        state_db = StateDb(tmp_path / "ledger.sqlite")
        (entry,) = state_db.list_job_records()
        state_db.record_job_before_start(
            job.job, job.fence, b"words of another time", entry.folder, host.boot_id(), 1.0
        )
        state_db.record_shim_process(job.job, job.fence, entry.process)
        state_db.close()
        await one.restart_agent()
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        await wait_until_async(lambda: not list_job_pids(tmp_path))


async def test_the_previous_release_can_read_the_stored_job_state(tmp_path: Path) -> None:
    """A node that is downgraded to the previous release must be able to continue its jobs."""

    async with run_agent_node(tmp_path) as one:
        job = await one.start_program(STUBBORN)
        (entry,) = one.agent.resources.state_db.list_job_records()
        previous_type = struct_type_at_level(Assignment, SUPPORTED_FEATURE_LEVEL - 1)
        read: Any = msgspec.msgpack.decode(entry.assignment, type=previous_type)
        template = one.cluster.state.template(read.work.spec.template)
        assert template is not None
        assert (read.job.job, read.template.argv) == (job.job, template.argv)


async def test_after_a_reboot_an_unsynced_result_is_not_adopted(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path, msgspec.structs.replace(QUICK, suspect_after_ms=5_000), boot_id="first") as one:
        job = await one.start_program(UNTIL_GO)
        await wait_until_async(lambda: one.agent.status().running == 1)
        await one.crash()
        (one.folder(job.job) / "go").touch()
        await wait_until_async(lambda: (one.folder(job.job) / "exit.json").exists())
        # The cluster accepts another boot only after the previous process has been silent for this long.
        one.cluster.advance_clock(6)
        await one.restart_agent(boot_id="second")
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.LOST)
        await wait_until_async(lambda: not one.agent.runners)
        assert not one.agent.resources.state_db.list_job_records()


async def test_agent_shutdown_either_leaves_jobs_running_or_stops_them(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = await one.start_program(WAIT)
        await one.agent.stop()
        await one.task
        assert list_job_pids(tmp_path)
        await one.restart_agent()
        await one.wait_until_joined()
        await wait_until_async(lambda: one.agent.status().running == 1)
        await one.agent.stop(stop_jobs=True)
        await one.task
        await wait_until_async(lambda: not list_job_pids(tmp_path))
        assert one.cluster.state.jobs[job.job].actual is Actual.STOPPED
        (peer,) = one.cluster.state.peers.values()
        assert peer.facts.not_ready == STOPPING, "the item that comes back is not placed here"


async def test_stopping_jobs_before_adoption_stops_leftover_processes(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        await one.start_program(WAIT)
        await one.crash()
        assert list_job_pids(tmp_path)
        await one.restart_agent()
        await asyncio.sleep(0)  # The agent is running but has not reattached to any job yet.
        assert not one.agent.runners
        await one.agent.stop(stop_jobs=True)
        await one.task
        await wait_until_async(lambda: not list_job_pids(tmp_path))


KILLED = """
import asyncio, os, signal, sys
from pathlib import Path
from tests.executors.agents import AgentNode, WAIT, assign_waiting_job
from tests.support.memory_cluster import QUICK, MemoryCluster
from tests.support.waiting import wait_until_async

async def main():
    cluster = MemoryCluster()
    cluster.change_setting("timing", QUICK)
    one = AgentNode(cluster, Path(sys.argv[1]))
    await one.wait_until_joined()
    assign_waiting_job(cluster)
    await one.wait_for_output("w.1", "up")
    await wait_until_async(lambda: one.agent.status().running == 1)
    os.kill(os.getpid(), signal.SIGKILL)

asyncio.run(main())
"""


async def test_a_node_process_that_is_killed_leaves_its_job_running_for_the_next_one(tmp_path: Path) -> None:
    root = Path(__file__).parents[3]
    killed = subprocess.run(
        [sys.executable, "-c", KILLED, str(tmp_path)], cwd=root, capture_output=True, text=True, timeout=30, check=False
    )
    assert killed.returncode == -signal.SIGKILL, killed.stderr
    pids = list_job_pids(tmp_path)
    assert len(pids) == 3, "a shim, its guard and the program"

    cluster = MemoryCluster()
    cluster.change_setting("timing", QUICK)
    cluster.apply_commands(JoinPeer("n1", 1, host.boot_id(), "worker", "http://n1:1", PeerFacts(cpu_slots=1)))
    assign_waiting_job(cluster)  # The same commands produce the same job with the same fencing token.
    one = AgentNode(cluster, tmp_path)
    await one.wait_until_joined()
    await wait_until_async(lambda: cluster.state.jobs["w.1"].actual is Actual.RUNNING)
    assert sorted(list_job_pids(tmp_path)) == sorted(pids)
    await one.agent.stop(stop_jobs=True)
    assert not list_job_pids(tmp_path)
    assert cluster.state.jobs["w.1"].actual is Actual.STOPPED

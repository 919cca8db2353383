"""An agent keeps its jobs and their results through an outage that is longer than their leases."""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from executors.agent.heartbeat_sender import AgentRefused
from executors.agent.replica_client import ReplicaClient
from executors.agent.runner import job_runner
from executors.process import boot_clock, shim_files
from executors.storage.batches import accepts_batches
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import CancelWork, RunCommand
from statemachine.replica import NoLeader
from statemachine.schema.jobs import Job
from tests.executors.agents import GAMES, UNTIL_GO, AgentNode, run_agent_node
from tests.support.memory_cluster import QUICK, MemoryCluster
from tests.support.waiting import wait_until_async

TIMING = replace(QUICK, lease_ms={"default": 180_000})
LEASE_S, TIME_LIMIT_S = 180, 3_600


async def start_command(node: AgentNode) -> Job:
    node.cluster.apply_commands(RunCommand("w", (sys.executable, "-c", UNTIL_GO), TIME_LIMIT_S * 1000))
    job = node.cluster.place_work("w", "n1")
    await node.wait_for_output(job.job, "up")
    await wait_until_async(lambda: read_stop_time_s(node, job) > node.cluster.clock.boot_s() + LEASE_S)
    return job


def read_stop_time_s(node: AgentNode, job: Job) -> float:
    """Return when the shim stops the program. A shim reads the real clock, which the tests cannot advance."""
    folder = node.folder(job.job)
    order = json.loads((folder / "order.json").read_text())
    return shim_files.read_lease(str(folder), 0.0) - order["margin_s"] - order["grace_s"]


async def cut_off_until_job_is_lost(node: AgentNode, job: Job) -> None:
    """The agent still sees the state, as it does when it catches up with the log after an outage."""
    node.cluster.is_disconnected = True
    node.cluster.advance_clock(2 * LEASE_S)
    assert node.cluster.state.jobs[job.job].actual == "lost"
    node.agent.events.reconcile_requested.set()
    await wait_until_async(lambda: node.agent.status().last_pass_at_ms >= node.cluster.clock.wall_ms())


async def reconnect(node: AgentNode) -> None:
    node.cluster.is_disconnected = False
    await node.cluster.advance_until(lambda: node.cluster.state.peers["n1"].status == "alive")


@pytest.mark.parametrize("restarts_agent", [False, True])
async def test_a_command_runs_through_an_outage_and_completes(tmp_path: Path, restarts_agent: bool) -> None:
    async with run_agent_node(tmp_path, TIMING) as node:
        job = await start_command(node)
        (runner,) = node.agent.runners.values()
        assert read_stop_time_s(node, job) == pytest.approx(runner.started_at_s + TIME_LIMIT_S, abs=0.01)
        await cut_off_until_job_is_lost(node, job)
        if restarts_agent:
            await node.crash()
            await node.restart_agent()
        await reconnect(node)
        (node.folder(job.job) / "go").touch()
        await wait_until_async(lambda: node.cluster.work("w").finished_at_ms)
        assert node.cluster.work("w").status == "completed"


async def test_a_command_starts_if_the_cluster_permits_it_before_the_first_heartbeat_after_an_outage(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def age_last_heartbeat(*_: object) -> None:
        node.cluster.is_disconnected = True
        node.cluster.clock.suspend(2 * LEASE_S)

    monkeypatch.setattr(job_runner, "PRE_RUN_STEPS", (*job_runner.PRE_RUN_STEPS, age_last_heartbeat))
    monkeypatch.setattr(job_runner.JobRunner, "renew_lease", lambda _: None)  # The shim can be faster than a renewal.
    async with run_agent_node(tmp_path, TIMING) as node:
        node.cluster.apply_commands(RunCommand("w", (sys.executable, "-c", UNTIL_GO), TIME_LIMIT_S * 1000))
        job = node.cluster.place_work("w", "n1")
        await wait_until_async(lambda: node.agent.status().started)
        (node.folder(job.job) / "go").touch()
        assert read_stop_time_s(node, job) > node.cluster.clock.boot_s()


async def test_the_games_that_a_job_has_finished_during_an_outage_count(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path, TIMING) as node:
        job = await node.start_program(UNTIL_GO + GAMES)
        node.cluster.is_disconnected = True
        (node.folder(job.job) / "go").touch()
        await wait_until_async(lambda: node.cluster.refused_proposals)
        await cut_off_until_job_is_lost(node, job)
        await reconnect(node)
        await wait_until_async(lambda: node.cluster.work("w").status == "completed")
        assert node.cluster.work("w").counts["games"] == 5


async def test_a_command_that_was_cancelled_during_an_outage_is_stopped(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path, TIMING) as node:
        job = await start_command(node)
        await cut_off_until_job_is_lost(node, job)
        node.cluster.apply_commands(CancelWork("w"))
        await reconnect(node)
        await wait_until_async(lambda: node.cluster.state.jobs[job.job].actual == "stopped")
        assert node.cluster.work("w").status == "cancelled"


async def test_the_command_of_a_refused_node_is_stopped_after_one_more_lease(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path, TIMING) as node:
        job = await start_command(node)
        peer = node.cluster.state.peers["n1"]
        node.cluster.apply_commands(JoinPeer("n1", peer.incarnation + 1, peer.boot_id, "worker", "", peer.facts))
        with pytest.raises(AgentRefused):
            await node.task
        assert read_stop_time_s(node, job) < node.cluster.clock.boot_s() + LEASE_S
        (node.folder(job.job) / "go").touch()


async def test_the_shim_enforces_the_time_limit_without_the_node_process(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path, replace(TIMING, lease_ms={"default": 2_000 * TIME_LIMIT_S})) as node:
        node.cluster.apply_commands(RunCommand("w", (sys.executable, "-c", UNTIL_GO), TIME_LIMIT_S * 1000))
        job = node.cluster.place_work("w", "n1")
        await node.wait_for_output(job.job, "up")
        await node.crash()
        node.cluster.advance_clock(TIME_LIMIT_S + 1)
        # The deadline is within the grace period, so the shim sends SIGTERM, and its guard does not act.
        shim_files.write_lease(str(node.folder(job.job)), boot_clock.seconds_since_boot() + TIMING.grace_ms / 1000)
        await wait_until_async((node.folder(job.job) / "exit.json").exists)
        await node.restart_agent()
        await wait_until_async(lambda: node.cluster.work("w").finished_at_ms)
        assert node.cluster.work("w").error_class == "timeout"


async def test_a_node_that_cannot_join_adopts_and_stops_its_jobs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with run_agent_node(tmp_path, TIMING) as node:
        job = await start_command(node)
        await node.crash()
        node.cluster.is_disconnected = True
        monkeypatch.setattr(ReplicaClient, "read_linearizable", AsyncMock(side_effect=NoLeader("a test")))
        await node.restart_agent()
        await wait_until_async(lambda: node.agent.status().running)
        stopping = asyncio.create_task(node.agent.stop(stop_jobs=True))

        def advance_clock_and_check_exit() -> bool:
            node.cluster.advance_clock(1)
            return stopping.done() and (node.folder(job.job) / "exit.json").exists()

        await wait_until_async(advance_clock_and_check_exit)
        assert not node.agent.status().joined


async def test_transfers_are_retried_as_soon_as_an_outage_ends(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path, TIMING) as node:
        transfers = node.agent.resources.store.transfers
        await cut_off_until_job_is_lost(node, await start_command(node))
        transfers.backoff.record_failure("voter")
        transfers.no_batches_until_s["voter"] = float("inf")
        await reconnect(node)
        await wait_until_async(lambda: not transfers.backoff.has_failed("voter"))
        assert accepts_batches(transfers, "voter")


@pytest.mark.parametrize("ignores_signal", [False, True])
async def test_a_job_that_a_restored_cluster_does_not_know_gets_its_grace_period(
    tmp_path: Path, ignores_signal: bool
) -> None:
    handler = "open('saved', 'w').close()" + ("" if ignores_signal else " or exit(0)")
    code = f"import signal\nsignal.signal(15, lambda *_: {handler})\n{UNTIL_GO}"
    async with run_agent_node(tmp_path, replace(TIMING, grace_ms=60_000)) as node:
        job = await node.start_program(code)
        folder = node.folder(job.job)
        await wait_until_async(lambda: node.cluster.work("w").status == "running")
        await node.crash()
        node.cluster = MemoryCluster(clock=node.cluster.clock)
        await node.restart_agent(cluster_id="restored")

        await wait_until_async((folder / "saved").exists)
        if ignores_signal:
            node.cluster.advance_clock(30)
            await wait_until_async(lambda: node.agent.status().last_pass_at_ms >= node.cluster.clock.wall_ms())
            (folder / "go").touch()

        await wait_until_async(lambda: any(row.kind == "UnknownJobEnded" for row in node.cluster.state.events.values()))
        assert json.loads((folder / "exit.json").read_text())["signal"] == 0

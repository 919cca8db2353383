"""A clone never takes the name of its running original; a rebooted or moved node gets its name back."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from executors.agent.clones import AgentRefused
from executors.agent.departure import ACK_TIMEOUT_S
from statemachine.commands.cluster import ConfigureVoters
from statemachine.commands.peers import JoinPeer
from statemachine.replica import Consistency, NoLeader, ReadResult
from statemachine.schema.jobs import Actual
from statemachine.state import State
from statemachine.types import PeerFacts, VoterInfo
from tests.executors.agents import QUICK, WAIT, AgentNode, run_agent_node
from tests.support.memory_cluster import MemoryCluster
from tests.support.waiting import wait_until_async


@pytest.mark.system
@pytest.mark.parametrize("boot_id", ["", "another machine"], ids=["same host", "other host"])
async def test_a_copy_of_a_running_node_is_refused_and_its_job_goes_on(
    tmp_path: Path, boot_id: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with run_agent_node(tmp_path / "original") as original:
        job = await original.start_program(WAIT)
        await wait_until_async(lambda: original.cluster.state.jobs[job.job].actual is Actual.RUNNING)
        # The first storage check renames a temporary file, which would make the copy fail.
        await wait_until_async(lambda: original.agent.storage.inventory.is_owned)
        incarnation = original.agent.status().incarnation
        shutil.copytree(tmp_path / "original", tmp_path / "clone", ignore=shutil.ignore_patterns("jobs"))
        if boot_id:
            # A disk image preserves the inode, so only the state machine can detect the clone.
            (tmp_path / "clone" / "location").unlink()
        clone = AgentNode(original.cluster, tmp_path / "clone", boot_id=boot_id)
        await original.cluster.advance_until(clone.task.done)
        with pytest.raises(AgentRefused, match="--node-id"):
            await clone.task
        assert original.cluster.state.peers["n1"].incarnation == incarnation
        assert original.cluster.state.jobs[job.job].actual is Actual.RUNNING
        assert not original.task.done()
    warnings = [message for message in caplog.messages if "event=data_dir_copied" in message]
    assert len(warnings) == (0 if boot_id else 1)
    assert all(str(tmp_path / "clone") in warning for warning in warnings)


class Failover(MemoryCluster):
    """A cluster whose first linearizable read finds no leader, and whose clock advances with each later one."""

    reads = 0

    async def read(self, query: Callable[[State], Any], **options: Any) -> ReadResult[Any]:
        if options.get("consistency") is Consistency.LINEARIZABLE:
            self.reads += 1
            if self.reads == 1:
                raise NoLeader("an election is running")
            self.advance_time(1_000)
        return await super().read(query)


@pytest.mark.parametrize("address", ["http://n1:1", "http://elsewhere:1"])
@pytest.mark.parametrize("role", ["voter", "follower"])
async def test_a_rebooted_node_joins_once_its_old_process_is_silent(
    tmp_path: Path, role: str, address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("executors.agent.clones.POLL_S", 0.0)
    cluster = Failover()
    cluster.change_setting("timing", replace(QUICK, suspect_after_ms=5_000))
    cluster.apply_commands(JoinPeer("n1", 1, "before the reboot", role, address, PeerFacts()))
    rebooted = AgentNode(cluster, tmp_path, role=role)
    await rebooted.wait_until_joined()
    assert cluster.state.peers["n1"].incarnation == rebooted.agent.status().incarnation > 1
    await rebooted.agent.stop()


async def start_moved_node(folder: Path, role: str, *voter_ids: str) -> AgentNode:
    """Stop the node `n1`, and start it from a moved data directory while the cluster still lists it as alive."""
    async with run_agent_node(folder / "original", role=role) as original:
        voters = tuple(VoterInfo(name, f"{name}:2", f"http://{name}:1") for name in voter_ids)
        original.cluster.apply_commands(ConfigureVoters(voters))
        await original.agent.stop()
    shutil.copytree(folder / "original", folder / "moved")
    return AgentNode(original.cluster, folder / "moved", role=role)


async def test_the_only_voter_joins_at_once_from_a_moved_directory(tmp_path: Path) -> None:
    moved = await start_moved_node(tmp_path, "voter", "n1")
    await moved.wait_until_joined()
    assert moved.cluster.state.peers["n1"].incarnation == moved.agent.status().incarnation
    await moved.agent.stop()


@pytest.mark.parametrize(("role", "voter_ids"), [("voter", ("n1", "n2", "n3")), ("follower", ("n1",))])
async def test_any_other_moved_node_waits_but_can_be_stopped(
    tmp_path: Path, role: str, voter_ids: tuple[str, ...], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    moved = await start_moved_node(tmp_path, role, *voter_ids)
    cluster = moved.cluster
    await wait_until_async(lambda: "event=join_waits" in caplog.text)
    command_count = len(cluster.commands)
    moved.agent.departure.set_final_notice("shutdown")
    stop = asyncio.create_task(moved.agent.stop(stop_jobs=True, leave=True))
    await wait_until_async(lambda: cluster.clock.has_timer(ACK_TIMEOUT_S))
    cluster.advance_clock(ACK_TIMEOUT_S)
    await wait_until_async(stop.done)
    assert not moved.agent.status().joined
    assert len(cluster.commands) == command_count


async def test_a_node_with_an_empty_disk_follows_an_incarnation_from_a_clock_that_was_ahead(tmp_path: Path) -> None:
    cluster = MemoryCluster()
    ahead_ms = cluster.clock.wall_ms() + 7 * 3_600_000
    cluster.apply_commands(JoinPeer("n1", ahead_ms, "boot", "follower", "http://n1:1", PeerFacts()))
    node = AgentNode(cluster, tmp_path, boot_id="boot")
    await node.wait_until_joined()
    assert cluster.state.peers["n1"].incarnation == ahead_ms + 1
    await node.agent.stop()


async def test_a_displaced_node_reports_itself_before_it_stops(tmp_path: Path) -> None:
    cluster = MemoryCluster()
    original = AgentNode(cluster, tmp_path, boot_id="boot")
    await original.wait_until_joined()
    row = cluster.state.peers["n1"]
    cluster.apply_commands(JoinPeer("n1", row.incarnation + 1, "boot", "follower", "http://clone:1", PeerFacts()))
    with pytest.raises(AgentRefused):
        await original.task
    displaced = cluster.state.peers["n1"].displaced
    assert displaced
    assert displaced.address == row.address

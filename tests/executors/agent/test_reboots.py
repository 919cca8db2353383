"""A result that was synced before a reboot counts afterwards, for every kind of work, unless it is damaged."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from executors.agent.runner.steps import shared_lines
from executors.jobs import synced_results
from executors.storage.publishing import sync_file_system
from statemachine.commands.sweeps import AddLines, PlaceLines, SweepLine
from statemachine.commands.work import RunCommand
from statemachine.feature_levels import RESULTS_AFTER_REBOOT
from statemachine.schema.jobs import Job
from statemachine.schema.work import OPEN_WORK
from tests.executors.agents import GAMES, UNTIL_GO, AgentNode, build_python_template, run_agent_node
from tests.support.memory_cluster import QUICK
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

TIMING = replace(QUICK, lease_ms={"default": 180_000})
HOUR_MS = 3_600_000
LAST_LINE = 'until test -e "$RINGRIFT_JOB_DIR/go"; do sleep 0.02; done; echo last > "$RINGRIFT_OUT/file"'


@pytest.fixture(autouse=True)
def avoid_slow_and_racing_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_lines, "SHARING_WINDOW_MS", HOUR_MS)
    monkeypatch.setattr(synced_results, "sync_file_system", lambda _: True)


def assign_item(node: AgentNode) -> Job:
    return node.assign_job(build_python_template(UNTIL_GO + GAMES))


def assign_command(node: AgentNode, exit_code: int = 0) -> Job:
    node.cluster.apply_commands(RunCommand("w", (sys.executable, "-c", f"{UNTIL_GO}exit({exit_code})"), HOUR_MS))
    return node.cluster.place_work("w", "n1")


def assign_line(node: AgentNode) -> Job:
    node.cluster.apply_commands(AddLines("s", (SweepLine(1, LAST_LINE),), HOUR_MS))
    return node.cluster.place_work("s-1", "n1")


def assign_shared_job(node: AgentNode) -> Job:
    lines = SweepLine(1, "echo first"), SweepLine(2, LAST_LINE)
    placement = PlaceLines(("s-1", "s-2"), "n1", node.cluster.state.peers["n1"].incarnation)
    node.cluster.apply_commands(AddLines("s", lines, HOUR_MS), placement)
    return node.cluster.state.jobs[node.cluster.work("s-1").job]


async def finish_job_during_outage(node: AgentNode, job: Job) -> None:
    def advance_clock_and_check_marker() -> bool:
        node.cluster.advance_clock(0.1)
        return (node.folder(job.job) / synced_results.MARKER_FILE).exists()

    await wait_until_async(lambda: node.agent.status().running and node.cluster.state.jobs[job.job].started_at_ms)
    node.cluster.is_disconnected = True
    (node.folder(job.job) / "go").touch()
    await wait_until_async((node.folder(job.job) / "exit.json").exists)
    await wait_until_async(advance_clock_and_check_marker)
    await node.crash()


async def reboot(node: AgentNode) -> None:
    node.cluster.advance_clock(2 * TIMING.lease_ms["default"] / 1000)
    node.cluster.is_disconnected = False
    await node.restart_agent(boot_id="second")
    await wait_until_async(lambda: node.agent.status().joined and not node.agent.runners)


@pytest.mark.parametrize("assign_job", [assign_item, assign_command, assign_line, assign_shared_job])
async def test_a_synced_result_counts_after_a_reboot(tmp_path: Path, assign_job: Callable[[AgentNode], Job]) -> None:
    async with run_agent_node(tmp_path, TIMING, boot_id="first") as node:
        job = assign_job(node)
        await finish_job_during_outage(node, job)
        await reboot(node)
        for item in node.cluster.state.work.values():
            assert item.status == "completed"
            assert item.command or item.shares or node.cluster.state.jobs[item.job].outputs
        assert not node.agent.status().started


async def test_a_failed_command_keeps_its_exit_code_through_a_reboot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(synced_results, "sync_file_system", sync_file_system)  # One real sync is enough.
    async with run_agent_node(tmp_path, TIMING, boot_id="first") as node:
        job = assign_command(node, exit_code=7)
        await finish_job_during_outage(node, job)
        await reboot(node)
        assert node.cluster.state.jobs[job.job].exit_code == 7


@pytest.mark.parametrize(
    "path", ["out/deep/games.bin", "result.json", "exit.json", "stdout.0.log", synced_results.MARKER_FILE]
)
async def test_a_damaged_result_does_not_count(tmp_path: Path, path: str) -> None:
    async with run_agent_node(tmp_path, TIMING, boot_id="first") as node:
        job = assign_item(node)
        await finish_job_during_outage(node, job)
        damaged_file = node.folder(job.job) / path
        size_bytes = damaged_file.stat().st_size
        damaged_file.unlink()
        damaged_file.write_bytes(bytes(size_bytes))
        await reboot(node)
        assert node.cluster.state.jobs[job.job].actual == "lost"
        assert node.cluster.work("w").status in OPEN_WORK


async def test_a_node_with_a_result_joins_a_cluster_of_the_previous_level(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path, TIMING, level=RESULTS_AFTER_REBOOT - 1, boot_id="first") as node:
        await finish_job_during_outage(node, assign_item(node))
        await reboot(node)
        assert node.cluster.state.peers["n1"].boot_id == "second"

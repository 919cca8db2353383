"""A departing agent says why it stops its jobs, and does not give up the only copy of a result or a file."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from executors.agent.artifacts import output_uploads
from executors.agent.departure import ACK_TIMEOUT_S, HANDOVER_COMPLETE, HANDOVER_INCOMPLETE, LEADER_WAIT_S, UPLOADS_BY
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.replica import Consistency, ReadResult
from tests.executors.agents import (
    GAMES,
    OPTIONS,
    UNTIL_GO,
    AgentNode,
    build_python_template,
    run_agent_node,
    run_async_test,
)
from tests.support.memory_cluster import PATIENT, QUICK, MemoryCluster
from tests.support.waiting import wait_until_async


@asynccontextmanager
async def ephemeral_node(folder: Path) -> AsyncIterator[AgentNode]:
    """Start an ephemeral agent in a cluster that has no other node."""
    cluster = MemoryCluster()
    cluster.change_setting("timing", QUICK)
    node = AgentNode(cluster, folder, options=replace(OPTIONS, ephemeral=True))
    try:
        await node.wait_until_joined()
        yield node
    finally:
        await node.agent.stop()
        await asyncio.gather(node.task, return_exceptions=True)


def test_a_result_is_not_counted_unless_another_node_has_its_outputs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(output_uploads, "EPHEMERAL_WAIT_S", 0.0)

    async def test() -> None:
        async with ephemeral_node(tmp_path) as node:
            node.assign_job(build_python_template(GAMES))

            def reports() -> list[Any]:
                return [command for command in node.cluster.commands if isinstance(command, CompleteJob | FailJob)]

            await wait_until_async(reports)
            assert [(type(report), report.error_class) for report in reports()] == [(FailJob, "infrastructure")]
            assert node.cluster.work("w").status == "pending"
            assert not node.cluster.state.artifacts

    run_async_test(test)


@pytest.mark.parametrize("has_last_copy", [False, True])
def test_a_handover_does_not_trust_a_lagging_replica(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_last_copy: bool
) -> None:
    async def test() -> None:
        async with ephemeral_node(tmp_path / "data") as node:
            cluster, stale_state = node.cluster, copy.deepcopy(node.cluster.state)

            async def read(query: Any, *, consistency: Consistency = Consistency.LOCAL, **_: Any) -> ReadResult[Any]:
                state = cluster.state if consistency is Consistency.LINEARIZABLE else stale_state
                return ReadResult(query(state), cluster.machine.index)

            monkeypatch.setattr(cluster, "read", read)
            if has_last_copy:
                (tmp_path / "model").write_text("weights")
                digest, size_bytes = node.agent.resources.store.blobs.add_local_file(tmp_path / "model")
                cluster.apply_commands(RegisterArtifact(digest, size_bytes, artifact_kind="file", config="", peer="n1"))
            handover = asyncio.create_task(node.agent.stop(stop_jobs=True, within_s=10.0))
            if has_last_copy:
                # Without another node, only the deadline ends the handover of a last copy.
                await wait_until_async(lambda: cluster.clock.has_timer(10.0 * UPLOADS_BY))
                cluster.advance_clock(10.0 * UPLOADS_BY)
            assert await handover is not has_last_copy
            assert cluster.state.peers["n1"].left == (HANDOVER_INCOMPLETE if has_last_copy else HANDOVER_COMPLETE)

    run_async_test(test)


@pytest.mark.system
@pytest.mark.parametrize("notice", ["the machine is shutting down", "the provider reclaims the machine"])
async def test_the_event_of_a_stopped_job_names_the_notice(tmp_path: Path, notice: str) -> None:
    async with run_agent_node(tmp_path) as node:
        await node.start_program(UNTIL_GO)
        node.agent.departure.set_final_notice(notice)
        await node.agent.stop(stop_jobs=True)
        (event,) = [event for event in node.cluster.state.events.values() if event.kind == "WorkReturned"]
        assert notice in event.detail["reason"]
        assert event.detail["error_class"] == "stopped"


async def test_a_node_without_a_leader_leaves_its_report_to_its_next_process(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path, timing=PATIENT) as node:
        cluster = node.cluster
        job = await node.start_program(UNTIL_GO, grace_ms=60_000)
        cluster.is_disconnected = True
        cluster.override_status(leader_id=None)
        stop = asyncio.create_task(node.agent.stop(stop_jobs=True))
        await wait_until_async(lambda: cluster.clock.has_timer(ACK_TIMEOUT_S))
        cluster.advance_clock(ACK_TIMEOUT_S)
        await wait_until_async(lambda: node.agent.status().reporting)
        assert not stop.done()
        cluster.advance_clock(LEADER_WAIT_S)
        await wait_until_async(stop.done)

        cluster.is_disconnected = False
        await node.restart_agent()
        await wait_until_async(lambda: cluster.state.jobs[job.job].error_class == "stopped")

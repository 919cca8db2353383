"""An ephemeral node's agent does not give up the only copy of a result or a file."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from executors.agent.artifacts import durable_copies
from executors.storage.upload import UploadFailed
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.jobs import CompleteJob, FailJob
from tests.executors.agents import GAMES, OPTIONS, Node, program, run
from tests.executors.memory import QUICK, MemoryCluster, eventually


@asynccontextmanager
async def ephemeral_node(folder: Path) -> AsyncIterator[Node]:
    """Start an ephemeral agent in a cluster that has no other node."""
    cluster = MemoryCluster()
    cluster.must(RaiseFeatureLevel(4))
    cluster.setting("timing", QUICK)
    node = Node(cluster, folder, options=replace(OPTIONS, feature_level=4, ephemeral=True))
    try:
        await node.joined()
        yield node
    finally:
        await node.agent.stop()
        await asyncio.gather(node.task, return_exceptions=True)


def test_a_result_is_not_counted_unless_another_node_has_its_outputs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(durable_copies, "STAGING_PATIENCE_S", 0.01)

    async def test() -> None:
        async with ephemeral_node(tmp_path) as node:
            node.granted(program(GAMES))

            def reports() -> list[Any]:
                return [command for command in node.cluster.commands if isinstance(command, CompleteJob | FailJob)]

            await eventually(reports)
            assert [(type(report), report.error_class) for report in reports()] == [(FailJob, "infrastructure")]
            assert node.cluster.work("w").status == "pending"
            assert not node.cluster.state.artifacts

    run(test)


def test_a_retry_checks_the_outputs_that_were_already_uploaded(monkeypatch: pytest.MonkeyPatch) -> None:
    uploads: list[str] = []

    async def upload(context: object, digest: str, *, staged: bool) -> None:
        uploads.append(digest)
        if len(uploads) == 2:
            raise UploadFailed("the disk is full")

    context: Any = None
    monkeypatch.setattr(durable_copies, "upload_to_durable_node", upload)
    asyncio.run(durable_copies.stage_outputs(context, ["model", "state"]))
    assert uploads == ["model", "state", "model", "state"]

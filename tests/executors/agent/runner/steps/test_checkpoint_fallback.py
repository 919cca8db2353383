"""Real programs that are killed while they save, and the checkpoints from which their items continue."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from executors.agent.runner.steps import checkpoints
from statemachine.commands.work import AddWork
from statemachine.schema.checkpoints import CheckpointRecord
from statemachine.schema.work import WorkStatus
from statemachine.settings.templates import Restart
from tests.executors.agent.runner.steps.test_checkpoint_replication import events
from tests.executors.agents import build_python_template, run_agent_node
from tests.support.memory_cluster import MemoryCluster
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

#: Saves in place. The first job saves `good` and is killed, and the second is killed in the middle of a save.
TORN_SAVE = """
import json, os, sys
job = os.environ["RINGRIFT_JOB_ID"]
found = " ".join(sorted(os.listdir("checkpoint")))
{at_start}
state = open("checkpoint/state.bin", "rb").read() if os.path.exists("checkpoint/state.bin") else b""
if state not in (b"", b"good"):
    sys.exit("the state is truncated")
if job in {saves}:
    open("checkpoint/state.bin", "wb").write({saves}[job])
    os.kill(os.getpid(), 9)
open("result.json", "w").write(json.dumps(dict(metrics=dict(state=state.decode(), found=found))))
"""
GOOD_THEN_TORN = {"w.1": b"good", "w.2": b"go"}
WRITES_OPTIONS = 'open("checkpoint/options.json", "w").write(job)'


async def run_until_finished(cluster: MemoryCluster, node: str) -> None:
    while cluster.work("w").status is WorkStatus.PENDING:
        cluster.skip_backoff("w")
        cluster.place_work("w", node)
        await wait_until_async(lambda: cluster.work("w").status not in (WorkStatus.CLAIMED, WorkStatus.RUNNING))


@pytest.mark.parametrize(
    ("saves", "at_start", "restart", "metrics"),
    [
        (GOOD_THEN_TORN, WRITES_OPTIONS, None, {"state": "good", "found": "options.json state.bin"}),
        ({"w.1": b"PK\x03\x04"}, "", None, {"state": "", "found": ""}),
        pytest.param(
            GOOD_THEN_TORN,
            "",
            Restart(attempts=1, on=("user",), delay_ms=0),
            {"state": "good", "found": "state.bin"},
        ),
    ],
    ids=["options are rewritten", "the only checkpoint is a truncated ZIP file", "restarts"],
)
async def test_an_item_with_one_attempt_survives_a_torn_checkpoint(
    tmp_path: Path, saves: dict[str, bytes], at_start: str, restart: Restart | None, metrics: dict[str, str]
) -> None:
    async with run_agent_node(tmp_path) as worker:
        cluster = worker.cluster
        code = TORN_SAVE.format(saves=saves, at_start=at_start)
        cluster.change_setting("template/t", build_python_template(code, restart=restart))
        cluster.apply_commands(AddWork("w", "task", "", template="t", max_attempts=1))
        await run_until_finished(cluster, "n1")
        assert (cluster.work("w").status, cluster.work("w").metrics) == (WorkStatus.COMPLETED, metrics)
        assert len(events(cluster, "CheckpointFallback")) == 1
        await wait_until_async(lambda: not worker.agent.runners)
        assert not list((tmp_path / "checkpoints").iterdir())


def build_runner(records: tuple[str, ...], chosen: str, *, is_restart: bool = False) -> Mock:
    """Return the runner of an item's second job. `records` are the digests of its checkpoints, newest first."""

    async def await_step(step: Awaitable[object]) -> object:
        return await step

    runner = Mock(report_to_cluster=AsyncMock())
    runner.job.rank, runner.restarts.failure = 0, Mock() if is_restart else None
    runner.assignment.work.checkpoints = tuple(CheckpointRecord(digest, "w.1") for digest in records)
    runner.assignment.checkpoint = SimpleNamespace(digest=chosen) if chosen else None
    runner.resources = Mock(driver=AsyncMock(), run_in_disk_pool=asyncio.to_thread)
    runner.stop_requests.await_interruptible_step = await_step
    return runner


@pytest.mark.parametrize(
    ("records", "chosen", "is_restart", "deletions"),
    [
        pytest.param(("new", "old"), "old", False, 1, id="fallback"),
        pytest.param(("new",), "", False, 1, id="starting over"),
        pytest.param(("new", "old"), "new", False, 0, id="the directory may be newer than the latest checkpoint"),
        pytest.param((), "", False, 0, id="the directory is the only copy"),
        pytest.param((), "new", False, 0, id="a checkpoint that was saved at level 4"),
        pytest.param(("new", "old"), "old", True, 0, id="a restart after the fallback"),
    ],
)
async def test_only_a_fallback_deletes_the_directory(
    records: tuple[str, ...], chosen: str, is_restart: bool, deletions: int
) -> None:
    runner = build_runner(records, chosen, is_restart=is_restart)
    await checkpoints._discard_directory_after_fallback(runner)
    assert runner.checkpoint.discard.call_count == runner.resources.driver.discard_checkpoint.await_count == deletions


async def test_an_unreadable_file_does_not_keep_the_program_from_starting() -> None:
    runner = build_runner(("new",), "new")
    runner.resources.driver.hash_checkpoint_contents.side_effect = PermissionError
    await checkpoints.report_resumption(runner, Mock())
    assert (runner.resources.driver.hash_checkpoint_contents.await_count, runner.report_to_cluster.await_count) == (
        1,
        0,
    )

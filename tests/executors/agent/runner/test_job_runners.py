"""Internal errors of the agent neither block a work item nor let two of its jobs run at once."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from executors.agent.reconcile import LocalJobPhase
from executors.agent.runner.job_runner import JobRunner
from executors.drivers.local import LocalDriver
from executors.results.outcome import Failure
from statemachine.schema.jobs import Actual
from tests.executors.agents import GAMES, WAIT, build_python_template, list_job_pids, run_agent_node
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system


async def test_a_cleanup_that_always_fails_does_not_keep_the_runner(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    delete_files = AsyncMock(side_effect=RuntimeError("defect"))
    monkeypatch.setattr(LocalDriver, "delete_job_files", delete_files)
    async with run_agent_node(tmp_path) as node:
        node.assign_job(build_python_template(GAMES))
        await wait_until_async(lambda: delete_files.call_count >= 2)
        await wait_until_async(lambda: not node.agent.runners)


async def test_a_report_that_fails_twice_is_repeated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    report_result = JobRunner.report_result_and_clean_up
    errors = [RuntimeError("first defect"), RuntimeError("second defect")]

    async def fail_twice(runner: JobRunner, command: Any) -> None:
        if errors:
            raise errors.pop()
        await report_result(runner, command)

    monkeypatch.setattr(JobRunner, "report_result_and_clean_up", fail_twice)
    async with run_agent_node(tmp_path) as node:
        job = node.assign_job(build_python_template(GAMES))
        await wait_until_async(lambda: node.cluster.state.jobs[job.job].actual is Actual.FAILED)
        await wait_until_async(lambda: not node.agent.runners)


@pytest.mark.parametrize("is_unassigned", [False, True])
async def test_a_job_blocks_its_item_until_its_processes_are_killed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_unassigned: bool
) -> None:
    failing_kill = AsyncMock(side_effect=RuntimeError("second defect"))
    monkeypatch.setattr(LocalDriver, "wait_for_shim_exit", AsyncMock(side_effect=RuntimeError("first defect")))
    async with run_agent_node(tmp_path) as node:
        with monkeypatch.context() as patch:
            patch.setattr(LocalDriver, "request_job_kill", Mock())
            patch.setattr(LocalDriver, "kill_shim_and_job", failing_kill)
            job = await node.start_program(WAIT)
            await wait_until_async(lambda: failing_kill.call_count >= 2)
            assert node.cluster.state.jobs[job.job].actual is Actual.RUNNING
            if is_unassigned:
                node.cluster.apply_commands(Failure("lost", "test").build_fail_job_command(job, 1))
                await wait_until_async(lambda: not node.agent.runners.assigned)
            call_count = failing_kill.call_count
            await wait_until_async(lambda: failing_kill.call_count > call_count)
            assert node.agent.runners[job.job, job.fence].phase is LocalJobPhase.ENDED
            assert list_job_pids(tmp_path)
        await wait_until_async(lambda: not node.agent.runners)
        assert not list_job_pids(tmp_path)

"""An agent runs a command exactly as given and at most once, and accepts exit code 0 where no result is needed."""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

import pytest

from executors.process import shim_client
from executors.results.pipe_errors import COMMAND_HINT
from statemachine.commands import Command
from statemachine.commands.jobs import ReportJob
from statemachine.commands.work import RunCommand
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.settings.templates import Template
from tests.executors.agents import AgentNode, run_agent_node, run_async_test
from tests.support.waiting import wait_until_async

ARGUMENTS = ("{out}", "{{", "}", "{each:games}", "$HOME", "a 'b' \"c\"", "", "*", "\n", "x" * 5_000)
PRINT_ARGUMENTS = "import json, os, sys; print(json.dumps([sys.argv[1:], os.environ['MODE']]))"


async def run_item(node: AgentNode, command: Command, work: str) -> Job:
    node.cluster.apply_commands(command)
    name = node.cluster.place_work(work, "n1").job
    await wait_until_async(lambda: node.cluster.state.jobs[name].actual not in LIVE_JOB)
    return node.cluster.state.jobs[name]


async def run_command(node: AgentNode, work: str, *argv: str, timeout_ms: int = 60_000, **fields: Any) -> Job:
    return await run_item(node, RunCommand(work, argv, timeout_ms, **fields), work)


def test_a_command_gets_its_arguments_exactly_and_only_after_its_start_is_committed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    async def check() -> None:
        async with run_agent_node(tmp_path) as node:
            start_shim, reports = shim_client.start_shim, []

            def record_reports_and_start(*arguments: Any) -> Any:
                reports.extend(report.actual for report in node.cluster.commands if isinstance(report, ReportJob))
                return start_shim(*arguments)

            monkeypatch.setattr(shim_client, "start_shim", record_reports_and_start)
            job = await run_command(node, "r", sys.executable, "-c", PRINT_ARGUMENTS, *ARGUMENTS, env={"MODE": "{a}"})
            assert "running" in reports
            assert node.cluster.work("r").status == "completed"
            assert json.loads((node.folder(job.job) / "stdout.log").read_text()) == [list(ARGUMENTS), "{a}"]

            missing = await run_command(node, "missing", "no-such-program")
            assert (node.cluster.work("missing").status, missing.exit_code) == ("failed", 127)
            assert [chunk async for chunk in node.agent.logs.find_log(missing.job).follow()] == []
            assert not node.agent.runtime.program_failures.list_current_failures(0)

    run_async_test(check)


@pytest.mark.long("test-slow")
def test_only_the_exit_status_decides_the_outcome_of_a_command(tmp_path: Path):
    async def check() -> None:
        async with run_agent_node(tmp_path) as node:
            jobs = [
                await run_command(node, "bad-result", "sh", "-c", "echo nonsense > result.json"),
                await run_command(node, "exit", "sh", "-c", "exit 3"),
                await run_command(node, "signal", "sh", "-c", "kill -9 $$"),
                await run_command(node, "no-permission", "/etc/passwd"),
            ]
            outcomes = [(job.error_class, job.exit_code) for job in jobs]
            assert outcomes == [("", 0), ("user", 3), ("user", 137), ("user", 126)]
            script = "trap 'exit 0' TERM; echo up; sleep 600 & wait"
            slow_run = asyncio.create_task(run_command(node, "slow", "sh", "-c", script, timeout_ms=200))
            await node.wait_for_output("slow.1", "up")
            node.cluster.advance_clock(1)
            assert (await slow_run).error_class == "timeout"

    run_async_test(check)


async def test_exit_code_0_completes_one_off_work(tmp_path: Path):
    async with run_agent_node(tmp_path) as node:
        node.cluster.change_setting("template/t", Template(argv=("true",)))
        node.cluster.add_work("w", "t")
        job = node.cluster.place_work("w", "n1").job
        await wait_until_async(lambda: node.cluster.state.jobs[job].actual not in LIVE_JOB)
        assert node.cluster.work("w").status == "completed"


async def test_a_command_that_syncs_its_output_gets_a_hint(tmp_path: Path):
    async with run_agent_node(tmp_path) as node:
        await run_command(node, "sync", sys.executable, "-S", "-c", "import os; os.fsync(1)")
        await run_command(node, "other", "sh", "-c", "echo Invalid argument >&2; exit 1")
        assert COMMAND_HINT in node.cluster.work("sync").reason.partition("\n")[0]
        assert COMMAND_HINT not in node.cluster.work("other").reason

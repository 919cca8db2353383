"""A job gets the values of its variables from a voter."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.agent.program_secrets import ProgramSecrets
from statemachine.replica import NoLeader, caller_authorization
from statemachine.schema.work import WorkStatus
from tests.executors.agents import build_python_template, run_agent_node
from tests.support.memory_replica import MemoryReplica
from tests.support.waiting import wait_until_async

PRINT_KEY = "import os; print(os.environ['KEY'])"


async def test_a_job_gets_its_value_with_the_placeholders_filled_in(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as node:
        job = node.assign_job(build_python_template(PRINT_KEY, env={"KEY": "s3cret-{work}-{{}}"}))
        await node.wait_for_output(job.job, "s3cret-w-{}")
        await wait_until_async(lambda: node.cluster.work("w").status is WorkStatus.COMPLETED)


async def test_a_job_is_requeued_without_an_attempt_if_no_voter_responds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail_to_reach_voter(*arguments: object) -> None:
        raise NoLeader("no voter could be reached")

    async with run_agent_node(tmp_path) as node:
        monkeypatch.setattr(node.cluster, "read_secrets", fail_to_reach_voter)
        node.assign_job(build_python_template(PRINT_KEY, env={"KEY": "s3cret"}))
        await wait_until_async(lambda: node.cluster.work("w").status is WorkStatus.PENDING)
        assert (node.cluster.work("w").attempts, node.agent.runtime.started_jobs) == (0, 0)


async def test_a_job_fails_instead_of_getting_a_reference_that_has_no_value(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as node:
        job = node.assign_job(build_python_template(PRINT_KEY, env={"KEY": "<secret:1.1>"}))
        await wait_until_async(lambda: node.cluster.state.jobs[job.job].error)
        assert "KEY" in node.cluster.state.jobs[job.job].error
        assert node.agent.runtime.started_jobs == 0


async def test_a_value_is_requested_once_and_with_the_token_of_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    replica, tokens = MemoryReplica(), []

    async def read_secrets(ids: set[str]) -> dict[str, str]:
        tokens.append(caller_authorization.get())
        return dict.fromkeys(ids, "s3cret")

    monkeypatch.setattr(replica, "read_secrets", read_secrets)
    caller_authorization.set("Bearer of-a-reader")
    secrets, variables = ProgramSecrets(replica), {"KEY": "<secret:1.1>", "OTHER": "{tree}"}
    for _ in range(2):
        assert await secrets.resolve_variables(variables) == {"KEY": "s3cret", "OTHER": "{tree}"}
    assert tokens == [""]

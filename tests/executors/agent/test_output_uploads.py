"""A finished job on a permanent node never fails because its model cannot be uploaded."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.agent.artifacts.output_uploads import PERMANENT_WAIT_S
from statemachine.commands.jobs import StartOutputUpload
from tests.executors.agents import GAMES, build_python_template, run_agent_node
from tests.support.memory_cluster import PATIENT
from tests.support.state_machine import join_node
from tests.support.waiting import wait_until_async

MODEL = GAMES.replace('"kind": "games"', '"kind": "model"')


@pytest.mark.system
@pytest.mark.parametrize("restarts", [False, True])
async def test_the_job_completes_with_one_copy_after_the_time_limit(tmp_path: Path, restarts: bool) -> None:
    async with run_agent_node(tmp_path, PATIENT, role="voter") as node:
        cluster = node.cluster
        cluster.apply_commands(join_node("frozen"))
        node.assign_job(build_python_template(MODEL))
        await wait_until_async(lambda: StartOutputUpload in map(type, cluster.commands))
        if restarts:
            await node.crash()
            cluster.commands.clear()
            await node.restart_agent()
            await wait_until_async(lambda: StartOutputUpload in map(type, cluster.commands))
        assert not cluster.state.artifacts
        assert [runner.local_job_state().is_uploading for runner in node.agent.runners.values()] == [True]
        cluster.advance_clock(PERMANENT_WAIT_S)
        await wait_until_async(lambda: cluster.work("w").status == "completed")
        assert [row.holders for row in cluster.state.artifacts.values()] == [("n1",)]
        assert len(cluster.jobs_of("w")) == 1

"""A job's output and result survive a flood of output while no agent is running."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.jobs.logs import JobLogReader
from statemachine.schema.work import WorkStatus
from tests.executors.agents import build_python_template, run_agent_node
from tests.executors.hosts import run_ssh_gateway
from tests.support.job_logs import (
    FLOOD_OUTPUT,
    FLOOD_SUMMARY,
    FLOODS_AFTER_RESULT,
    assert_log_shows_output,
    read_whole_log,
)
from tests.support.sshd import Sshd
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

WAITS_FOR_GO = """
import os, time
print("up", flush=True)
while not os.path.exists("go"):
    time.sleep(0.01)
"""
APPENDS_AND_FLOODS = FLOODS_AFTER_RESULT.replace('"w"', '"a+"')


@pytest.mark.parametrize("stdio", ["pipes", "files"])
async def test_a_restarted_agent_finds_a_result_that_the_log_has_discarded(tmp_path: Path, stdio: str) -> None:
    program = WAITS_FOR_GO + (FLOODS_AFTER_RESULT if stdio == "pipes" else APPENDS_AND_FLOODS)
    async with run_agent_node(tmp_path) as worker:
        job = await worker.start_program(program, summary=FLOOD_SUMMARY, stdio=stdio)
        folder = worker.folder(job.job)
        await worker.crash()
        (folder / "go").touch()
        await wait_until_async((folder / "exit.json").exists)
        await worker.restart_agent()
        await wait_until_async(lambda: worker.cluster.work("w").status is WorkStatus.COMPLETED)
        assert worker.cluster.state.jobs[job.job].counts == {"games": 5}
        assert len(assert_log_shows_output(read_whole_log(folder), b"up\n" + FLOOD_OUTPUT)) == 1


async def test_a_job_on_an_ssh_host_gets_files_with_a_limit(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path) as site:
        job = site.assign_job("w", build_python_template(APPENDS_AND_FLOODS, summary=FLOOD_SUMMARY, stdio="files"))
        await site.wait_for_work_status("w")
        assert site.cluster.state.jobs[job.job].counts == {"games": 5}
        log = read_whole_log(JobLogReader(site.data_dir).find_log(job.job).folder)
        assert len(assert_log_shows_output(log, FLOOD_OUTPUT)) == 1

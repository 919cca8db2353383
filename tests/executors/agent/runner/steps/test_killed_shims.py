"""Real shims that are killed alone or together with their node."""

from __future__ import annotations

import contextlib
import json
import os
import signal
from pathlib import Path

import psutil
import pytest

from executors.agent.runner.steps.killed_shims import SHUTDOWN_NOTICE_S
from executors.process import control as process_control
from executors.process import memory_samples, shim_files
from statemachine.commands.work import RunCommand
from statemachine.schema.jobs import LIVE_JOB, Job
from tests.executors.agents import WAIT, AgentNode, build_python_template, list_job_pids, run_agent_node
from tests.support.memory_cluster import PATIENT
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

MIB = 1 << 20
HOLDS_MEMORY = f"data = b'x' * {64 * MIB}\n{WAIT}"
KILLS_SHIM = f"import os; os.kill(os.getppid(), 9)\n{WAIT}"
TERMINATES_SHIM = f"import os; os.kill(os.getppid(), 15)\n{WAIT}"


async def wait_for_failure(node: AgentNode, job: Job) -> tuple[str, int]:
    await wait_until_async(lambda: node.cluster.state.jobs[job.job].actual not in LIVE_JOB)
    row = node.cluster.state.jobs[job.job]
    return row.error_class, row.exit_code


async def start_other_job(node: AgentNode) -> Job:
    node.cluster.change_setting("template/other", build_python_template(WAIT))
    node.cluster.add_work("other", "other")
    job = node.cluster.place_work("other", "n1")
    await node.wait_for_output(job.job, "up")
    return job


async def kill_node_with_jobs(node: AgentNode) -> None:
    await node.crash()
    pids = list_job_pids(node.data_dir)
    # The kernel kills a cgroup at once, so no guard may react in between.
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in reversed(pids):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
    await wait_until_async(lambda: not list_job_pids(node.data_dir))


def read_sample(node: AgentNode, job: Job) -> dict[str, int]:
    return shim_files.read_json_record(str(node.folder(job.job) / memory_samples.SAMPLE_FILE)) or {}


def set_container_memory(node: AgentNode, job: Job, used_bytes: int, limit_bytes: int) -> None:
    """Replace the measurements of the test machine, whose memory other programs use too."""
    container = {
        "used_bytes": used_bytes,
        "limit_bytes": limit_bytes,
        "stalled_percent": 0,
        "is_killed_as_group": False,
    }
    (node.folder(job.job) / memory_samples.SAMPLE_FILE).write_text(json.dumps(read_sample(node, job) | container))


async def test_job_that_kills_its_shim_uses_up_its_attempts_and_spares_the_others(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path, PATIENT) as node:
        other_job = await start_other_job(node)
        job = node.assign_job(build_python_template(KILLS_SHIM))
        for attempts in (0, 0, 0, 1, 2):
            assert await wait_for_failure(node, job) == ("user", 137)
            assert node.cluster.work("w").attempts == attempts
            node.cluster.skip_backoff("w")
            job = node.cluster.place_work("w", "n1")
        await wait_for_failure(node, job)
        assert (node.cluster.work("w").status, node.cluster.state.jobs[other_job.job].actual) == ("failed", "running")


async def test_shim_that_fails_by_itself_is_not_held_against_the_job(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as node:
        job = node.assign_job(build_python_template("import os; os.mkdir('exit.json')"))
        await wait_for_failure(node, job)
        assert not (node.folder(job.job) / shim_files.SHIM_KILLED_FILE).exists()
        assert (node.cluster.work("w").status, node.cluster.work("w").attempts) == ("pending", 0)


async def test_command_that_kills_its_shim_does_not_run_again(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as node:
        node.cluster.apply_commands(RunCommand("run-1", ("sh", "-c", "kill -9 $PPID; sleep 600"), 600_000))
        job = node.cluster.place_work("run-1", "n1")
        assert await wait_for_failure(node, job) == ("user", 137)
        assert node.cluster.work("run-1").status == "failed"


@pytest.mark.parametrize(("is_shutdown", "error_class"), [(False, "user"), (True, "stopped")])
async def test_sigterm_to_a_shim_counts_as_a_kill_unless_the_node_stops_too(
    tmp_path: Path, is_shutdown: bool, error_class: str
) -> None:
    async with run_agent_node(tmp_path, PATIENT) as node:
        job = node.assign_job(build_python_template(TERMINATES_SHIM))
        await wait_until_async(lambda: node.cluster.clock.has_timer(SHUTDOWN_NOTICE_S))
        if is_shutdown:
            await node.agent.stop(stop_jobs=True)
        else:
            await node.cluster.advance_until(lambda: node.cluster.state.jobs[job.job].actual not in LIVE_JOB)
        assert await wait_for_failure(node, job) == (error_class, 143)


async def test_the_signal_for_an_immediate_kill_counts_too(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path, PATIENT) as node:
        job = node.assign_job(build_python_template(f"import os; os.kill(os.getppid(), {signal.SIGUSR1:d})\n{WAIT}"))
        await wait_until_async(lambda: node.cluster.clock.has_timer(SHUTDOWN_NOTICE_S))
        await node.cluster.advance_until(lambda: node.cluster.state.jobs[job.job].actual not in LIVE_JOB)
        assert await wait_for_failure(node, job) == ("user", 137)


async def test_shim_and_guard_are_not_named_python(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as node:
        job = await node.start_program(WAIT)
        pids = process_control.find_job_pids(node.folder(job.job), process_control.SHIM_VARIABLE)
        assert [psutil.Process(pid).name() for pid in pids] == ["job-shim", "job-shim"]


@pytest.mark.parametrize(("limit_mib", "error_class"), [(100, "oom"), (1000, "infrastructure")])
async def test_restarted_node_blames_the_large_job_only_if_memory_ran_out(
    tmp_path: Path, limit_mib: int, error_class: str
) -> None:
    async with run_agent_node(tmp_path, PATIENT) as node:
        large_job = await node.start_program(HOLDS_MEMORY)
        small_job = await start_other_job(node)
        await wait_until_async(lambda: read_sample(node, large_job).get("job_bytes", 0) > 64 * MIB)
        await kill_node_with_jobs(node)
        for job in (large_job, small_job):
            set_container_memory(node, job, 99 * MIB, limit_mib * MIB)
        await node.restart_agent()
        assert await wait_for_failure(node, large_job) == (error_class, 137)
        assert await wait_for_failure(node, small_job) == ("infrastructure", 137)
        assert (large_job.job in node.cluster.state.jobs[small_job.job].error) == (error_class == "oom")


@pytest.mark.parametrize("event", ["reboot", "lost data directory"])
async def test_job_is_only_lost_if_the_node_cannot_use_the_evidence(tmp_path: Path, event: str) -> None:
    async with run_agent_node(tmp_path / "data", PATIENT) as node:
        job = await node.start_program(HOLDS_MEMORY)
        await kill_node_with_jobs(node)
        set_container_memory(node, job, 10 * MIB, 10 * MIB)
        if event == "reboot":
            node.cluster.advance_clock(PATIENT.suspect_after_ms / 1000 + 1)
            await node.restart_agent(boot_id="another boot")
        else:
            node.data_dir.rename(tmp_path / "lost")
            node.cluster.advance_clock(1)
            await node.restart_agent()
        await wait_for_failure(node, job)
        item = node.cluster.work("w")
        assert (item.status, item.error_class, item.attempts) == ("pending", "lost", 0)

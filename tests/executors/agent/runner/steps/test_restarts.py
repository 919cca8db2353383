"""Restarting failed programs on the same node, with real processes."""

from __future__ import annotations

import os
import signal
from pathlib import Path
from typing import Any

import pytest

from executors.agent.reconcile import AgentClusterView, build_agent_cluster_view
from executors.agent.runner.restart_policy import add_restart_count_to_error
from executors.jobs.logs import JobLogReader
from executors.machine import host
from executors.process import control as process_control
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.jobs import CompleteJob, FailJob, RestartJob, StopJob
from statemachine.commands.peers import DrainGpu, DrainPeer, JoinPeer
from statemachine.commands.work import CancelWork
from statemachine.schema.jobs import Actual, Job
from statemachine.schema.work import WorkStatus
from statemachine.settings.templates import Restart
from statemachine.types import Needs
from tests.executors.agents import OPTIONS, WAIT, AgentNode, build_python_template, run_agent_node
from tests.executors.flaky_programs import (
    FLAKY,
    LATER,
    SOON,
    assign_flaky_job,
    is_waiting_for_restart,
    list_start_dirs,
    skip_restart_delay,
)
from tests.executors.machine.gpu.test_nvml import FilledByProgram, ScriptedGpus
from tests.support.node_failures import count_recorded_failures
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system


async def test_program_that_succeeds_after_two_restarts_counts_once(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = assign_flaky_job(one, tmp_path, 3, SOON)
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)
        work, row = one.cluster.work("w"), one.cluster.state.jobs[job.job]
        assert (work.attempts, work.counts, work.failed_on) == (1, {"games": 5}, ())
        assert len(one.cluster.jobs_of("w")) == 1
        assert row.restarts.count == 2
        assert row.restarts.error_class == "cuda"
        assert "start 2 was in vain" in row.restarts.error
        (output,) = row.outputs
        made = one.agent.resources.store.blobs.path(output.digest)
        assert made is not None
        assert made.read_text() == "games of start 3"
        assert len(one.cluster.state.artifacts) == 1, "what the failed ones made is nowhere"
        folders = [f"w.1-{job.fence}", f"w.1-{job.fence}.1", f"w.1-{job.fence}.2"]
        assert list_start_dirs(tmp_path) == folders, "each in a folder of its own"
        assert work.metrics == {"steps": "123"}, "and from the checkpoint of the one before"
        # The output folders are deleted after the report is acknowledged.
        await wait_until_async(lambda: not any((tmp_path / "jobs" / name / "out").exists() for name in folders))
        assert count_recorded_failures(one.cluster.state.peers["n1"]) == 0
        status = one.agent.status()
        assert (status.started, status.restarted, status.completed, status.failed) == (1, 2, 1, 0)
        assert JobLogReader(tmp_path).find_log("w.1").tail() == "start 3\n"
        await wait_until_async(lambda: not one.agent.runners)
        assert not one.agent.resources.state_db.list_job_records()


async def test_persistent_failure_is_reported_once_with_the_last_error(
    tmp_path: Path,
) -> None:
    async with run_agent_node(tmp_path) as one:
        job = assign_flaky_job(one, tmp_path, 99, SOON)
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        row = one.cluster.state.jobs[job.job]
        assert row.error_class == "cuda"
        assert add_restart_count_to_error(2, "") in row.error
        assert row.exit_code == 1
        assert "start 3 was in vain" in row.error
        assert len(list_start_dirs(tmp_path)) == 3
        assert (one.cluster.work("w").attempts, one.cluster.work("w").failed_on) == (1, ("n1",))
        assert count_recorded_failures(one.cluster.state.peers["n1"]) == 1, "one attempt, one failure"
        assert one.agent.status().failed == 1


ONCE = [
    ("user", "import sys; sys.exit(3)", Restart(delay_ms=0, cap_ms=0), None),
    ("oom", "raise MemoryError('big')", Restart(delay_ms=0, cap_ms=0), None),
    ("no_output", "import sys; sys.exit(1)", Restart(delay_ms=0, cap_ms=0), {1: "verdict"}),
    ("preempted", "import sys; sys.exit(75)", Restart(delay_ms=0, cap_ms=0), {75: "preempted"}),
    ("user", "import os; os.kill(os.getpid(), 15)", Restart(delay_ms=0, cap_ms=0), None),
    ("oom", "raise SystemExit('CUDA error: out of memory')", Restart(delay_ms=0, cap_ms=0), None),
    ("infrastructure", "raise SystemExit('Input/output error')", None, None),
]


@pytest.mark.parametrize(("error_class", "code", "restart", "codes"), ONCE, ids=[row[0] for row in ONCE])
async def test_deterministic_failure_is_reported_without_a_restart(
    tmp_path: Path, error_class: str, code: str, restart: Restart | None, codes: dict[int, Any] | None
) -> None:
    async with run_agent_node(tmp_path) as one:
        one.cluster.change_setting("template/t", build_python_template(code, restart=restart, exit_codes=codes or {}))
        one.cluster.add_work("w", "t", work_type="selfplay")
        job = one.cluster.place_work("w", "n1")
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        assert one.cluster.state.jobs[job.job].error_class == error_class
        assert not any(isinstance(command, RestartJob) for command in one.cluster.commands)


async def test_a_killed_shim_is_followed_by_another_only_when_its_program_is_gone(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        one.cluster.change_setting(
            "template/t", build_python_template(WAIT, restart=Restart(attempts=1, delay_ms=0, cap_ms=0, on=("user",)))
        )
        one.cluster.add_work("w", "t")
        job = one.cluster.place_work("w", "n1")
        await one.wait_for_output(job.job, "up")
        first = tmp_path / "jobs" / f"w.1-{job.fence}"
        process = process_control.find_job_shim_process(first, host.boot_id())
        assert process is not None
        os.kill(process.pid, signal.SIGKILL)
        await wait_until_async(lambda: (tmp_path / "jobs" / f"w.1-{job.fence}.1" / "pids.json").exists())
        assert not process_control.find_job_pids(first, "RINGRIFT_JOB_DIR")
        assert one.cluster.state.jobs[job.job].actual is Actual.RUNNING


async def test_a_restart_waits_until_the_memory_of_its_gpu_has_come_back(tmp_path: Path) -> None:
    gpus = FilledByProgram(tmp_path / "tries", 70 << 30)
    async with run_agent_node(tmp_path, gpus=gpus) as one:
        env = {"TRIES": str(tmp_path / "tries"), "GOOD": "2"}
        one.cluster.change_setting("template/t", build_python_template(FLAKY, env=env, restart=SOON))
        one.cluster.add_work("w", "t", needs=Needs(gpus=1))
        one.cluster.place_work("w", "n1", gpus=("GPU-0",))
        await wait_until_async(lambda: is_waiting_for_restart(one))
        await wait_until_async(lambda: one.agent.gpu_monitor.unavailable_gpus)
        passes = one.agent.status().index
        await one.cluster.advance_until(lambda: one.agent.status().index > passes + 2)
        assert len(list_start_dirs(tmp_path)) == 1
        gpus.used = 100 << 20
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)


async def test_a_program_whose_gpu_is_drained_goes_on_elsewhere(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path, gpus=ScriptedGpus()) as one:
        env = {"TRIES": str(tmp_path / "tries"), "GOOD": "2"}
        one.cluster.change_setting("template/t", build_python_template(FLAKY, env=env, restart=LATER))
        one.cluster.add_work("w", "t", needs=Needs(gpus=1))
        one.cluster.place_work("w", "n1", gpus=("GPU-0",))
        await wait_until_async(lambda: is_waiting_for_restart(one))
        one.cluster.apply_commands(DrainGpu("n1", "GPU-0", True, "xid 79"))
        await wait_until_async(lambda: one.cluster.state.jobs["w.1"].actual is Actual.FAILED)
        assert "GPU-0" in one.cluster.state.jobs["w.1"].error


def fail_others(one: AgentNode, job: Job) -> None:
    """Fail work on the node that succeeds elsewhere, so that the node is put on hold."""
    # At most half of the similar nodes are put on hold.
    one.cluster.apply_commands(JoinPeer("n2", 1, "boot", "worker", "http://n2:1", one.cluster.state.peers["n1"].facts))
    one.cluster.apply_commands(ChangeSetting("limits", '{"failures_before_hold":1}'))
    one.cluster.add_work("other", "t")
    other = one.cluster.place_work("other", "n1")
    one.cluster.apply_commands(FailJob(other.job, other.fence, "oom", "a test"))
    one.cluster.add_work("same", "t")
    same = one.cluster.place_work("same", "n2")
    one.cluster.apply_commands(CompleteJob(same.job, same.fence))


ENDS = [
    ("a stop", lambda one, job: one.cluster.apply_commands(StopJob(job.job, job.fence, "make room")), "make room"),
    ("a drain", lambda one, job: one.cluster.apply_commands(DrainPeer("n1", True, "maintenance")), None),
    ("a node that is held back", fail_others, None),
    ("a cancelled item", lambda one, job: one.cluster.apply_commands(CancelWork("w", "not needed")), "not needed"),
    (
        "an agent that stops its jobs",
        lambda one, job: one.agent.runners.stop_all_jobs("stop-marker"),
        "stop-marker",
    ),
]


@pytest.mark.parametrize(("end", "reason"), [row[1:] for row in ENDS], ids=[row[0] for row in ENDS])
async def test_aborted_restart_delay_reports_the_original_failure(tmp_path: Path, end: Any, reason: str | None) -> None:
    async with run_agent_node(tmp_path) as one:
        job = assign_flaky_job(one, tmp_path, 2, LATER)
        await wait_until_async(lambda: is_waiting_for_restart(one))
        end(one, job)
        reason = reason or build_agent_cluster_view(one.cluster.state, "n1").closed_reason
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        row = one.cluster.state.jobs[job.job]
        assert row.error_class == "cuda"
        assert reason
        assert reason in row.error
        assert "start 1 was in vain" in row.error
        assert len(list_start_dirs(tmp_path)) == 1
        await wait_until_async(lambda: not one.agent.runners)
        saved = [a.kind for a in one.cluster.state.artifacts.values()]
        assert saved == ["checkpoint"]


async def test_job_reassigned_during_a_restart_delay_is_dropped(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = assign_flaky_job(one, tmp_path, 2, LATER)
        await wait_until_async(lambda: is_waiting_for_restart(one))
        one.cluster.apply_commands(FailJob(job.job, job.fence, "infrastructure", "said by somebody else"))
        await wait_until_async(lambda: not one.agent.runners)
        assert len(list_start_dirs(tmp_path)) == 1
        assert not one.agent.resources.state_db.list_job_records()


async def test_a_lease_that_lapses_while_it_waits_ends_the_wait(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = assign_flaky_job(one, tmp_path, 2, LATER)
        await wait_until_async(lambda: is_waiting_for_restart(one))
        one.cluster.is_disconnected = True
        await one.cluster.advance_until(lambda: one.cluster.refused_heartbeats)
        assert one.agent.status().waiting == 1
        one.cluster.advance_clock(job.lease_ms / 1000 - OPTIONS.margin_s)
        await wait_until_async(lambda: one.agent.status().waiting == 0)
        assert one.agent.status().reporting == 1
        one.cluster.is_disconnected = False
        await wait_until_async(lambda: one.cluster.state.jobs["w.1"].actual is Actual.FAILED)
        assert one.cluster.state.jobs["w.1"].error_class == "cuda"
        assert "lease" in one.cluster.state.jobs["w.1"].error
        assert len(list_start_dirs(tmp_path)) == 1


async def test_restart_checks_the_cluster_state_despite_a_stale_local_view(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = assign_flaky_job(one, tmp_path, 2, LATER)
        await wait_until_async(lambda: is_waiting_for_restart(one))
        read, old = one.cluster.read, await one.cluster.read(lambda state: None)
        stale = {}

        async def behind(query: Any) -> Any:
            answer = await read(query)
            is_view = isinstance(answer.value, tuple) and any(isinstance(v, AgentClusterView) for v in answer.value)
            return stale.setdefault("view", answer) if is_view else answer

        one.cluster.read = behind
        await wait_until_async(lambda: "view" in stale)
        assert old.index <= stale["view"].index
        one.cluster.apply_commands(FailJob(job.job, job.fence, "infrastructure", "said by somebody else"))
        skip_restart_delay(one)
        await wait_until_async(lambda: one.agent.status().waiting == 0)
        await wait_until_async(lambda: one.agent.status().preparing == 0)
        one.cluster.read = read
        await wait_until_async(lambda: not one.agent.runners)
        assert len(list_start_dirs(tmp_path)) == 1

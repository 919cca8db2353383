"""A node proves that it can run a job, takes no work while it cannot, and recovers."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from executors.agent.probe_jobs import ProbeError, ProbeRunner
from executors.agent.self_check import FAILURE_PREFIX, MAX_REASON_CHARS, run_test_job
from executors.drivers.local import LocalDriver
from executors.process import control as process_control
from executors.process import job_processes
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine.schema.work import WorkStatus
from tests.executors import hosts
from tests.executors.agents import GAMES, OPTIONS, AgentNode, build_python_template, run_agent_node
from tests.support.manual_clock import ManualClock
from tests.support.sshd import Sshd
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

CHECKED = replace(OPTIONS, self_check_every_s=0.05)


def refusal(one: AgentNode | hosts.SshGatewaySite, peer: str = "n1") -> str:
    return one.cluster.state.peers[peer].facts.not_ready


def unforeseen(monkeypatch: pytest.MonkeyPatch) -> str:
    def start(*_: Any) -> None:
        raise NotImplementedError("setsid unavailable " + "x" * 500)

    monkeypatch.setattr(process_control, "start_shim", start)
    return "setsid unavailable"


def broken_shim(monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setattr(process_control, "SHIM", (sys.executable, "-c", "import no_such_module"))
    return "no_such_module"


def broken_environment(monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setenv("PYTHONHOME", "/nonexistent")
    return "encodings"


@pytest.mark.parametrize("fault", [unforeseen, broken_shim, broken_environment])
async def test_a_node_that_cannot_run_a_job_takes_no_work_until_the_cause_is_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: Callable[[pytest.MonkeyPatch], str]
) -> None:
    cause = fault(monkeypatch)
    async with run_agent_node(tmp_path, options=CHECKED) as one:
        await wait_until_async(lambda: refusal(one))
        assert refusal(one).startswith(FAILURE_PREFIX)
        assert len(refusal(one)) <= MAX_REASON_CHARS
        assert [alarm.kind for alarm in find_state_alerts(one.cluster.state) if cause in str(alarm)] == ["not_ready"]
        monkeypatch.undo()
        await wait_until_async(lambda: not refusal(one))
        one.assign_job(build_python_template(GAMES))
        await wait_until_async(lambda: one.cluster.state.work["w"].status is WorkStatus.COMPLETED)


async def test_a_job_placed_before_the_first_result_is_handed_back_unstarted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    placed = asyncio.Event()

    async def fail_after_placement(_: ProbeRunner) -> str:
        await placed.wait()
        raise ProbeError("broken")

    monkeypatch.setattr("executors.agent.self_check.run_test_job", fail_after_placement)
    async with run_agent_node(tmp_path, options=CHECKED) as one:
        one.assign_job(build_python_template(GAMES))
        placed.set()
        await wait_until_async(lambda: one.cluster.state.work["w"].status is WorkStatus.PENDING)
        assert (one.agent.status().started, one.agent.status().failed) == (0, 0)


async def test_a_failed_job_triggers_the_check(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with run_agent_node(tmp_path, options=CHECKED) as one:
        await wait_until_async(lambda: one.agent.status().last_pass_at_ms)
        assert not list((tmp_path / "jobs").iterdir()) + list((tmp_path / "checkpoints").iterdir())
        cause = broken_environment(monkeypatch)
        one.assign_job(build_python_template(GAMES))
        await wait_until_async(lambda: cause in refusal(one))


async def test_a_node_without_slots_and_gpus_is_not_checked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    unforeseen(monkeypatch)
    async with run_agent_node(tmp_path, options=replace(CHECKED, cpu_slots=0)) as one:
        await wait_until_async(lambda: one.agent.status().last_pass_at_ms)
        assert not one.agent.status().not_ready


async def test_an_ssh_host_is_checked_too(server: Sshd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    variables = tmp_path / "programs.env"
    variables.touch(mode=0o600)
    variables.write_text("PYTHONHOME=/nonexistent\n")
    monkeypatch.setattr(hosts, "OPTIONS", replace(hosts.OPTIONS, self_check_every_s=0.05, program_env_file=variables))
    async with hosts.run_ssh_gateway(server, tmp_path) as one:
        await wait_until_async(lambda: "encodings" in refusal(one, "h1"))
        variables.write_text("")
        await wait_until_async(lambda: not refusal(one, "h1") and not one.list_remote_job_dirs())


async def test_a_probe_that_hangs_is_ended_and_leaves_nothing(tmp_path: Path) -> None:
    is_started = asyncio.Event()

    class ObservedDriver(LocalDriver):
        async def wait_for_shim_exit(self, folder: Path, process: process_control.ProcessIdentity) -> None:
            is_started.set()
            await super().wait_for_shim_exit(folder, process)

    with ThreadPoolExecutor(2) as threads:
        clock = ManualClock()
        probes = ProbeRunner(ObservedDriver(tmp_path, threads, threads), tmp_path, clock=clock)
        probe = asyncio.create_task(probes.run("import time; time.sleep(600)", 0.5, {"PROBE": str(tmp_path)}))
        await wait_until_async(lambda: is_started.is_set() and job_processes.find_job_pids(str(tmp_path), "PROBE"))
        clock.advance(0.5)
        with pytest.raises(ProbeError, match=r"\b0\.5\b"):
            await probe
    await wait_until_async(lambda: not job_processes.find_job_pids(str(tmp_path), "PROBE"))
    assert not list((tmp_path / "jobs").iterdir())


async def test_jobs_start_without_posix_spawn_and_with_no_signal_blocked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(os, "posix_spawn")
    block = (signal.SIG_BLOCK, {signal.SIGTERM, signal.SIGCHLD})
    with ThreadPoolExecutor(2, initializer=signal.pthread_sigmask, initargs=block) as threads:
        probes = ProbeRunner(LocalDriver(tmp_path, threads, threads), tmp_path)
        assert await run_test_job(probes) == "Python {}.{}.{}".format(*sys.version_info)
        script = "import os, signal; print(len(signal.pthread_sigmask(0, ())), os.getsid(0) == os.getppid())"
        assert await probes.run(script, 60) == "0 True"

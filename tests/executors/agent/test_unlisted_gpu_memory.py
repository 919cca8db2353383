"""Jobs on a GPU whose driver lists no foreign processes, as in a container, under WSL 2 and on an SSH host."""

from __future__ import annotations

import asyncio
import re
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from executors.agent.reconcile import LocalJobPhase
from executors.agent.runner import job_runner
from executors.machine.gpu import memory_use
from executors.machine.gpu.memory_tracker import LEAK_FAULT_S, SETTLE_S
from executors.machine.gpu.nvml import GpuScanResult, NvmlScanner
from ringrift_cluster.monitoring.alerts.gpus import find_gpu_faults
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from statemachine.schema.jobs import Job
from statemachine.schema.work import WorkStatus
from statemachine.settings import Limits
from statemachine.types import Gpu, Needs
from tests.executors.agents import GAMES, OPTIONS, UNTIL_GO, AgentNode, build_python_template, run_agent_node
from tests.executors.nvml import Driver
from tests.support.gpu_cards import RTX_4090, GpuProcess, build_nvml_script, format_card_uuid, hide_processes
from tests.support.memory_cluster import PATIENT
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

MIB, GIB = 1 << 20, 1 << 30
GPU = format_card_uuid(0)
CARD = hide_processes(RTX_4090)
DESKTOP_MIB = CARD.used_mib


class Workstation:
    """A node with one GPU, whose desktop belongs to no listed process."""

    def __init__(self, node: AgentNode, driver: Driver) -> None:
        self.node = node
        self.cluster = node.cluster
        self._driver = driver

    @property
    def gpu(self) -> Gpu:
        return self.cluster.state.peers["n1"].facts.gpus[0]

    @property
    def is_gpu_available(self) -> bool:
        return not self.node.agent.gpu_monitor.unavailable_gpus

    def use_memory(self, unlisted_mib: int, *processes: GpuProcess) -> None:
        self._driver.plays(*build_nvml_script(replace(CARD, unlisted_mib=unlisted_mib, processes=processes)))

    def place_job(self, work: str, vram_bytes: int = 0) -> Job:
        self.cluster.add_work(work, "t", needs=Needs(gpus=1, vram_bytes=vram_bytes))
        return self.cluster.place_work(work, "n1", gpus=(GPU,))

    async def start_job(self, work: str, vram_bytes: int = 0) -> Job:
        job = self.place_job(work, vram_bytes)
        await self.node.wait_for_output(job.job, "up")
        return job

    async def finish_job(self, job: Job) -> None:
        (self.node.folder(job.job) / "go").touch()
        await wait_until_async(lambda: self.cluster.work(job.work).status is WorkStatus.COMPLETED)
        await wait_until_async(lambda: (job.job, job.fence) not in self.node.agent.runners)

    async def wait_for_new_scan(self) -> None:
        """Wait for a scan that starts after this call. The first scan to finish may have started earlier."""
        monitor = self.node.agent.gpu_monitor
        for _ in range(2):
            await wait_until_async(lambda scan=monitor.last_scan: monitor.last_scan is not scan)


@asynccontextmanager
async def run_workstation(
    tmp_path: Path, driver: Driver, scan_every_s: float = 0.0, scanner: NvmlScanner | None = None
) -> AsyncIterator[Workstation]:
    driver.plays(*build_nvml_script(CARD))
    options = replace(OPTIONS, gpu_scan_every_s=scan_every_s)
    async with run_agent_node(tmp_path / "n", PATIENT, options=options, gpus=scanner) as node:
        station = Workstation(node, driver)
        node.cluster.change_setting("template/t", build_python_template(UNTIL_GO + GAMES))
        node.cluster.change_setting("limits", Limits(tolerated_gpu_bytes=12 * GIB))
        await wait_until_async(lambda: station.gpu.foreign_bytes == 2 * GIB)  # The result of an idle scan.
        yield station


@pytest.mark.parametrize("in_container", [False, True])
async def test_jobs_follow_each_other_and_are_charged_only_their_own_memory(
    tmp_path: Path, driver: Driver, monkeypatch: pytest.MonkeyPatch, in_container: bool
) -> None:
    monkeypatch.setattr(memory_use, "is_in_container", lambda: in_container)
    async with run_workstation(tmp_path, driver) as station:
        for work in ("first", "second"):
            job = await station.start_job(work)
            station.use_memory(DESKTOP_MIB + 8_000)
            await station.wait_for_new_scan()
            (telemetry,) = station.node.agent.gpu_monitor.telemetry
            assert (telemetry.foreign_bytes, telemetry.jobs) == (DESKTOP_MIB * MIB, {job.job: 8_000 * MIB})
            station.use_memory(DESKTOP_MIB)
            await station.finish_job(job)
        await wait_until_async(lambda: station.is_gpu_available)


async def test_a_program_that_started_after_the_last_periodic_scan_is_not_blamed_on_a_job(
    tmp_path: Path, driver: Driver
) -> None:
    async with run_workstation(tmp_path, driver, scan_every_s=60.0) as station:
        station.use_memory(9_000)
        for work in ("first", "second"):
            await station.finish_job(await station.start_job(work))
        await wait_until_async(lambda: station.gpu.foreign_bytes == 9 * GIB)


async def test_a_leak_raises_the_alert_and_frees_the_waiting_job_until_the_fault_expires(
    tmp_path: Path, driver: Driver
) -> None:
    async with run_workstation(tmp_path, driver) as station:
        job = await station.start_job("first")
        station.use_memory(9_000)
        await station.finish_job(job)
        station.place_job("second")
        station.cluster.advance_clock(SETTLE_S)
        await wait_until_async(lambda: station.cluster.work("second").status is WorkStatus.PENDING)
        await wait_until_async(lambda: group_into_alerts(find_gpu_faults(station.cluster.state)))
        assert (station.node.agent.status().started, station.cluster.work("second").attempts) == (1, 0)
        station.cluster.advance_clock(LEAK_FAULT_S)
        await wait_until_async(lambda: (station.gpu.fault, station.gpu.foreign_bytes) == ("", 9 * GIB))
        await wait_until_async(lambda: not station.cluster.state.peers["n1"].facts.not_ready)
        await station.finish_job(await station.start_job("third"))


async def test_the_command_in_the_alert_ends_the_fault_of_a_leftover_process(tmp_path: Path, driver: Driver) -> None:
    async with run_workstation(tmp_path, driver) as station:
        job = await station.start_job("first")
        environment = {"RINGRIFT_JOB_DIR": str(station.node.data_dir / "jobs" / "escaped.1-1")}
        with subprocess.Popen([sys.executable, "-c", "input()"], env=environment, stdin=subprocess.PIPE) as leftover:
            await wait_until_async(lambda: memory_use.find_job_of_process(leftover.pid, station.node.data_dir / "jobs"))
            station.use_memory(DESKTOP_MIB, GpuProcess("python", leftover.pid, 4_000))
            await station.finish_job(job)
            station.cluster.advance_clock(SETTLE_S)
            await wait_until_async(lambda: station.gpu.fault)
            (alert,) = group_into_alerts(find_gpu_faults(station.cluster.state))
            command = re.findall(r"`(.+?)`", alert.sentence)[0]
            assert command.split() == ["kill", "-9", str(leftover.pid)]
            await asyncio.to_thread(subprocess.run, ["/bin/sh", "-c", command], check=True)
            await wait_until_async(lambda: leftover.poll() is not None)
        station.use_memory(DESKTOP_MIB)
        await wait_until_async(lambda: not station.gpu.fault)
        await station.finish_job(await station.start_job("second"))


async def test_a_job_is_not_blamed_for_the_memory_of_a_job_that_was_being_prepared(
    tmp_path: Path, driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    inputs_arrived = asyncio.Event()

    async def download_inputs(runner: job_runner.JobRunner, _: object) -> None:
        if runner.job.work == "second":
            await runner.stop_requests.await_interruptible_step(inputs_arrived.wait())

    monkeypatch.setattr(job_runner, "PRE_RUN_STEPS", (download_inputs, *job_runner.PRE_RUN_STEPS))
    async with run_workstation(tmp_path, driver) as station:
        first = await station.start_job("first", 8 * GIB)
        station.use_memory(9_000)
        second = station.place_job("second", 8 * GIB)
        runners = station.node.agent.runners
        await wait_until_async(lambda: LocalJobPhase.PREPARING in [runner.phase for runner in runners.values()])
        await station.finish_job(first)
        inputs_arrived.set()
        await station.node.wait_for_output(second.job, "up")
        await station.wait_for_new_scan()
        assert station.is_gpu_available
        assert station.node.agent.gpu_monitor.telemetry[0].foreign_bytes == DESKTOP_MIB * MIB


async def test_an_agent_that_restarts_during_a_job_blames_it_for_nothing(tmp_path: Path, driver: Driver) -> None:
    async with run_workstation(tmp_path, driver) as station:
        job = await station.start_job("first")
        station.use_memory(DESKTOP_MIB + 8_000)
        await station.node.crash()
        await station.node.restart_agent()
        await station.node.wait_until_joined()
        await station.wait_for_new_scan()
        assert station.node.agent.gpu_monitor.telemetry[0].foreign_bytes < 8_000 * MIB
        station.use_memory(DESKTOP_MIB)
        await station.finish_job(job)
        station.cluster.advance_clock(SETTLE_S)
        await wait_until_async(lambda: (station.gpu.fault, station.gpu.foreign_bytes) == ("", 2 * GIB))
        await wait_until_async(lambda: not station.cluster.state.peers["n1"].facts.not_ready)
        await station.finish_job(await station.start_job("second"))


class DelayedScanner(NvmlScanner):
    """Reports readings with an age, as the driver of an SSH host does."""

    age_s = 0.0

    def scan(self) -> GpuScanResult:
        return replace(super().scan(), age_s=self.age_s)


async def test_a_reading_from_before_the_timeout_shows_no_leak(tmp_path: Path, driver: Driver) -> None:
    scanner = DelayedScanner()
    async with run_workstation(tmp_path, driver, scanner=scanner) as station:
        job = await station.start_job("first")
        station.use_memory(9_000)
        await station.finish_job(job)
        scanner.age_s = SETTLE_S
        await station.wait_for_new_scan()
        station.cluster.advance_clock(SETTLE_S)
        await station.wait_for_new_scan()
        assert [gpu.fault for gpu in station.node.agent.gpu_monitor.list_gpu_reports()] == [""]
        scanner.age_s = 0.0
        await wait_until_async(lambda: station.gpu.fault)

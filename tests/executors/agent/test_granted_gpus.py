"""An agent with a simulated driver: the GPUs that it offers, gives to jobs and reports as idle."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import structs

from executors.machine.gpu import idle
from executors.machine.gpu.grant import GpuAllowlist
from statemachine.types import Needs
from tests.executors.agents import OPTIONS, build_python_template, run_agent_node, run_async_test
from tests.executors.nvml import Driver
from tests.support.extensions import collect_all_alerts
from tests.support.memory_cluster import QUICK

SHOWS_GPUS = "import os, time; print('sees', os.environ['CUDA_VISIBLE_DEVICES'], flush=True); time.sleep(600)"


def test_a_job_gets_the_granted_gpu_and_raises_an_alert_while_it_leaves_it_idle(
    tmp_path: Path, driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idle, "START_UP_S", 0.0)
    grant = GpuAllowlist.from_setting_and_environment("all", {"CUDA_VISIBLE_DEVICES": "1"})
    options = replace(OPTIONS, gpu_grant=grant, gpu_scan_every_s=0.0)

    async def go() -> None:
        driver.plays("device uuid=GPU-a", "device uuid=GPU-b busy=0")
        async with run_agent_node(tmp_path / "n", options=options) as one:
            cluster = one.cluster
            assert [gpu.uuid for gpu in cluster.state.peers["n1"].facts.gpus] == ["GPU-b"]
            cluster.change_setting("timing", structs.replace(QUICK, gpu_idle_ms=1))
            cluster.change_setting("template/t", build_python_template(SHOWS_GPUS))
            cluster.add_work("w", "t", needs=Needs(gpus=1))
            await one.wait_for_output(cluster.place_work("w", "n1", gpus=("GPU-b",)).job, "sees GPU-b\n")

            def is_alerted() -> bool:
                return any(alarm.kind == "idle_gpus" for alarm in collect_all_alerts(cluster.state))

            await cluster.advance_until(is_alerted)
            driver.plays("device uuid=GPU-a", "device uuid=GPU-b busy=40")
            await cluster.advance_until(lambda: not is_alerted())

    run_async_test(go)

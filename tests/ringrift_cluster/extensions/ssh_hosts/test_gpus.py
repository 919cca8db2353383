"""The GPUs of an SSH host, whose scans have no processes and may be half a minute old."""

from __future__ import annotations

import shlex
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from ringrift_cluster.extensions.ssh_hosts.driver import GPU_POLL_INTERVAL_S
from statemachine.settings import Limits
from statemachine.types import Gpu, Needs
from tests.executors import hosts
from tests.executors.agents import GAMES, build_python_template
from tests.executors.hosts import SshGatewaySite, run_ssh_gateway
from tests.support.gpu_cards import RTX_4090, build_nvidia_smi_fields, format_card_uuid
from tests.support.memory_cluster import PATIENT
from tests.support.nvidia_smi import write_nvidia_smi
from tests.support.sshd import Sshd
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

GIB = 1 << 30
GPU = format_card_uuid(0)


@pytest.fixture
def nvidia_smi(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The program that shows a workstation's card to the host's Python."""
    directory = tmp_path / "driver"
    write_nvidia_smi(directory, [build_nvidia_smi_fields(RTX_4090, GPU)])
    python = directory / "python"
    python.write_text(f'#!/bin/sh\nPATH={shlex.quote(str(directory))}:$PATH exec {shlex.quote(sys.executable)} "$@"\n')
    python.chmod(0o755)
    monkeypatch.setenv("RINGRIFT_TEST_HOST_PYTHON", str(python))
    monkeypatch.setattr(hosts, "OPTIONS", replace(hosts.OPTIONS, gpu_scan_every_s=0.0))
    return directory / "nvidia-smi"


def get_gpu(site: SshGatewaySite) -> Gpu:
    return site.cluster.state.peers["h1"].facts.gpus[0]


@pytest.mark.usefixtures("nvidia_smi")
async def test_jobs_follow_each_other_beside_a_desktop(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path, timing=PATIENT) as site:
        site.cluster.change_setting("limits", Limits(tolerated_gpu_bytes=2 * GIB))
        site.cluster.change_setting("template/t", build_python_template(GAMES))
        await wait_until_async(lambda: get_gpu(site).foreign_bytes == 2 * GIB)
        for work in ("first", "second"):
            site.cluster.add_work(work, "t", needs=Needs(gpus=1))
            site.cluster.place_work(work, "h1", gpus=(GPU,))
            await site.wait_for_work_status(work)
        assert get_gpu(site).fault == ""


async def test_a_gpu_returns_after_nvidia_smi_has_printed_nothing(
    server: Sshd, tmp_path: Path, nvidia_smi: Path
) -> None:
    async with run_ssh_gateway(server, tmp_path, timing=PATIENT) as site:
        nvidia_smi.write_text("#!/bin/sh\n")
        site.cluster.advance_clock(GPU_POLL_INTERVAL_S + 1)
        await site.cluster.advance_until(lambda: get_gpu(site).fault)
        write_nvidia_smi(nvidia_smi.parent, [build_nvidia_smi_fields(RTX_4090, GPU)])
        site.cluster.advance_clock(GPU_POLL_INTERVAL_S + 1)
        await site.cluster.advance_until(lambda: not get_gpu(site).fault)


@pytest.mark.usefixtures("nvidia_smi")
async def test_a_scan_reports_the_age_of_its_readings(server: Sshd, tmp_path: Path) -> None:
    async with run_ssh_gateway(server, tmp_path, timing=PATIENT) as site:
        site.cluster.advance_clock(GPU_POLL_INTERVAL_S / 3)
        assert site.gateway.hosts["h1"].driver.scan().age_s == pytest.approx(GPU_POLL_INTERVAL_S / 3)

"""Tests of the per-job GPU memory usage that the dashboard and the CLI show."""

from __future__ import annotations

import re

import pytest
from click.testing import CliRunner

from executors.machine.gpu.health import GpuTelemetry
from executors.machine.gpu.nvml import GpuReading
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from ringrift_cluster.cli.app import app
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import Gpu, Needs, PeerFacts
from tests.support.http_server import serve_app
from tests.support.memory_replica import MemoryReplica
from tests.system.dashboard.page import Page

GIB = 1 << 30


@pytest.mark.smoke
def test_gpu_memory_usage_is_shown_per_job(page: Page, services: Services, replica: MemoryReplica) -> None:
    node_id = replica.status().node_id
    gpu = Gpu("GPU-7", "L4", 24 * GIB)
    replica.commit_commands(
        JoinPeer(
            node_id,
            1,
            "boot",
            "voter",
            "http://here:1",
            PeerFacts(cpu_slots=4, gpus=(gpu,), feature_level=SUPPORTED_FEATURE_LEVEL),
        ),
        AddWork(work="big", work_type="training", config="hex8_2p", template="selfplay", needs=Needs(gpus=1)),
        PlaceWork("big", node_id, 1, gpus=(gpu.uuid,)),
    )
    services.gpus = lambda: [
        GpuTelemetry(gpu, GpuReading(12 * GIB, 24 * GIB, 93, 71), 2 * GIB, False, {"big.1": 10 * GIB})
    ]
    with serve_app(create_app(services)) as url:
        page.open(f"{url}/#node/{node_id}")
        row = page.wait_for_text("10.0 GiB", "#node tbody tr")
        assert re.search(r"12\.0 GiB.*24\.0 GiB.*training.*hex8_2p.*10\.0 GiB", row, re.DOTALL), row
        result = CliRunner().invoke(app, ["why", node_id], env={"RINGRIFT_API": url, "COLUMNS": "200"})
    assert re.search(r"L4.*12\.0 GiB.*24\.0 GiB.*big\.1.*10\.0 GiB.* 2\.0 GiB", result.output), result.output

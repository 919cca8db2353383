"""A job with a GPU starts only if the project's torch can use it, and a training job reports its build of torch."""

from __future__ import annotations

import contextlib
import shlex
import sys
import venv
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import UNSET

from executors.machine.gpu.grant import GpuAllowlist
from executors.packages import layers
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL, TORCH_PROVENANCE
from statemachine.settings.templates import Template
from statemachine.types import Needs
from tests.executors.agent.test_project_builds import Fleet
from tests.executors.agents import OPTIONS, run_agent_node
from tests.executors.holders import Holder
from tests.executors.nvml import Driver
from tests.support.fake_torch import build_fake_torch
from tests.support.memory_cluster import PATIENT
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

PLAY = "import json, os; json.dump({'metrics': {'a': '1'}}, open(os.environ['RINGRIFT_JOB_DIR'] + '/result.json', 'w'))"


def create_environment(folder: Path, torch_source: str | None, version_source: str = "") -> Path:
    venv.create(folder, symlinks=True)
    if torch_source is not None:
        (packages,) = folder.glob("lib/*/site-packages")
        (packages / "torch-2.13.0.dist-info").mkdir()
        (packages / "torch").mkdir()
        (packages / "torch/__init__.py").write_text(torch_source)
        (packages / "torch/version.py").write_text(version_source)
    return folder


def format_layer_command(base: Path) -> str:
    """Return a build command that creates an environment as `packages` does."""
    script = (
        f"from pathlib import Path; import {layers.__name__} as m; m.create_layer(Path({str(base)!r}), Path('env'))"
    )
    root = Path(layers.__file__).parents[2]
    return shlex.join(["env", f"PYTHONPATH={root}", sys.executable, "-c", script])


@contextlib.asynccontextmanager
async def run_gpu_node(folder: Path, driver: Driver) -> AsyncIterator[Fleet]:
    driver.plays("device uuid=GPU-a", "device uuid=GPU-b")
    options = replace(OPTIONS, gpu_grant=GpuAllowlist.from_setting_and_environment("all", {}), gpu_scan_every_s=0.0)
    holders: list[Holder] = []
    try:
        async with run_agent_node(folder / "node", PATIENT, options=options) as node:
            yield Fleet(node, holders, folder / "builds.log")
    finally:
        for holder in holders:
            holder.close()


def start_job(fleet: Fleet, work: str, *gpus: str) -> None:
    fleet.cluster.add_work(work, "t", needs=Needs(gpus=len(gpus)))
    fleet.cluster.place_work(work, "n1", gpus)


@pytest.mark.parametrize(
    ("source", "cause"),
    [
        (build_fake_torch(cuda=None), "has no CUDA"),
        (build_fake_torch(failing="init", error="driver is too old"), "driver is too old"),
        (build_fake_torch(failing="backward", error="no kernel image"), "no kernel image"),
        (build_fake_torch(failing="crash"), "exit code"),
    ],
    ids=["cpu-build", "old-driver", "old-gpu", "crash"],
)
async def test_a_torch_that_cannot_use_the_gpu_fails_the_build(tmp_path: Path, driver: Driver, source: str, cause: str):
    async with run_gpu_node(tmp_path, driver) as fleet:
        version = fleet.select(format_layer_command(create_environment(tmp_path / "base", source)), play=PLAY)
        start_job(fleet, "on-cpu")
        await fleet.completed("on-cpu")
        start_job(fleet, "on-gpu", "GPU-a")
        assert cause in await fleet.lacks(version)
        assert fleet.one.agent.runtime.started_jobs == 1


@pytest.mark.parametrize(
    "source", [None, build_fake_torch(failing="init", error="CUDA error: out of memory")], ids=bool
)
async def test_a_busy_gpu_and_a_project_without_torch_are_no_failure(
    tmp_path: Path, driver: Driver, source: str | None
):
    async with run_gpu_node(tmp_path, driver) as fleet:
        fleet.select(format_layer_command(create_environment(tmp_path / "base", source)), play=PLAY)
        start_job(fleet, "w", "GPU-a")
        await fleet.completed("w")
        assert not fleet.cluster.state.index.lacking


async def test_versions_with_the_same_packages_test_each_gpu_once(tmp_path: Path, driver: Driver):
    probes = tmp_path / "probes"
    source = f"{build_fake_torch()}\nprint(os.environ['CUDA_VISIBLE_DEVICES'], file=open({str(probes)!r}, 'a'))"
    command = format_layer_command(create_environment(tmp_path / "base", source))
    async with run_gpu_node(tmp_path, driver) as fleet:
        for number, gpu in enumerate(("GPU-a", "GPU-a", "GPU-b"), 1):
            fleet.select(command, number=number, play=PLAY)
            start_job(fleet, f"w{number}", gpu)
            await fleet.completed(f"w{number}")
    assert probes.read_text().split() == ["GPU-a", "GPU-b"]


@pytest.mark.parametrize(
    ("level", "work_type", "version_source", "expected"),
    [
        (SUPPORTED_FEATURE_LEVEL, "training", "__version__ = '2.13.0+cu129'", "2.13.0+cu129"),
        (SUPPORTED_FEATURE_LEVEL, "training", "__version__ = 'x' * 999", UNSET),
        (SUPPORTED_FEATURE_LEVEL, "training", "raise SystemExit(1)", UNSET),
        (SUPPORTED_FEATURE_LEVEL, "task", "__version__ = '2.13.0+cu129'", UNSET),
        (TORCH_PROVENANCE - 1, "training", "__version__ = '2.13.0+cu129'", UNSET),
    ],
)
async def test_a_training_job_reports_the_torch_of_its_own_interpreter(
    tmp_path: Path, level: int, work_type: str, version_source: str, expected: object
):
    python = create_environment(tmp_path / "env", "raise SystemExit(1)", version_source) / "bin/python"
    script, kind = tmp_path / "train.py", "model" if work_type == "training" else "table"
    script.write_text(
        "import json, os; os.chdir(os.environ['RINGRIFT_JOB_DIR']); open('out/m.pt', 'w').write('weights')\n"
        f"json.dump({{'outputs': [{{'path': 'm.pt', 'kind': {kind!r}}}]}}, open('result.json', 'w'))"
    )
    async with run_agent_node(tmp_path / "node", PATIENT, level) as node:
        node.assign_job(Template(("{python}", str(script)), defaults={"python": str(python)}), work_type=work_type)
        await wait_until_async(lambda: node.cluster.jobs_of("w")[0].finished_at_ms)
        (job,) = node.cluster.jobs_of("w")
        assert (job.actual, job.torch) == ("succeeded", expected), job.error

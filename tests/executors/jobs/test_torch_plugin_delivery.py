"""Every job's interpreter finds the PyTorch plugin, and PYTHONPATH changes only in the jobs that need it for that."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from executors.jobs.job_environment_layer import move_job_to_own_layer
from executors.process.program_start import TORCH_PLUGIN_DIR
from executors.process.shim_client import ShimJobSpec

pytestmark = pytest.mark.system

START_PROGRAM = """
import json, sys
from executors.process.program_start import exec_program
order = json.load(sys.stdin)
exec_program(order, order["argv"])
"""
REPORT_PLUGINS = """
import json, os
from importlib.metadata import entry_points
names = [entry.load().__module__ for entry in entry_points(group="torch.backends")]
print(json.dumps([os.environ.get("PYTHONPATH"), names]))
"""


@pytest.mark.parametrize(
    ("has_layer", "variables", "python_path"),
    [
        (True, {}, None),
        (True, {"PYTHONPATH": "src"}, "src"),
        (True, {"CUDA_VISIBLE_DEVICES": "GPU-1"}, TORCH_PLUGIN_DIR),
        (True, {"NODE_RANK": "0", "PYTHONPATH": "src"}, f"src:{TORCH_PLUGIN_DIR}"),
        (False, {}, TORCH_PLUGIN_DIR),
    ],
    ids=["cpu", "own path", "gpu", "gang", "system interpreter"],
)
def test_the_plugin_loads_once(
    tmp_path: Path, has_layer: bool, variables: dict[str, str], python_path: str | None
) -> None:
    python = sys.executable if has_layer else str(Path(sys.executable).resolve())
    env = {"RINGRIFT_JOB_ID": "job.1", "RINGRIFT_PYTHON": python, "CUDA_VISIBLE_DEVICES": "", **variables}
    order = move_job_to_own_layer(tmp_path, ShimJobSpec((python, "-c", REPORT_PLUGINS), env, str(tmp_path)))
    output = subprocess.check_output([sys.executable, "-c", START_PROGRAM], input=msgspec.json.encode(order))
    assert json.loads(output) == [python_path, ["ringrift_store_binding"]]

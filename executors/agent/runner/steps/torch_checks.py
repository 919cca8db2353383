"""Checks that a project's torch can use a job's GPU, and reports the build of torch that has trained a model."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import re
from collections.abc import Mapping
from pathlib import Path

from msgspec.structs import replace

from executors.agent.runner.steps.step import JobContext, JobOutcome
from executors.jobs.environment import PYTHON_VARIABLE, select_inherited_variables
from executors.jobs.project_build import BuildFailed, find_built_python
from executors.machine.torch_probe import TORCH_PROBE, is_busy_error
from executors.process import shim_files
from executors.storage.file_copies import BASE_LINK
from statemachine.feature_levels import TORCH_PROVENANCE
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template

log = logging.getLogger(__name__)

_PROBE_TIMEOUT_S, _VERSION_TIMEOUT_S = 300, 10
#: Importing torch would take seconds, and the metadata of PyPI's wheel does not name its build.
_PRINT_TORCH_VERSION = """
import importlib.util, runpy
if spec := importlib.util.find_spec("torch"):
    print(runpy.run_path(spec.submodule_search_locations[0] + "/version.py")["__version__"])
"""
_TORCH_VERSION = re.compile(r"\d[\w.+-]{0,63}", re.ASCII)


async def verify_torch_can_use_gpu(runner: JobContext, template: Template, version: ProjectVersion, tree: Path) -> None:
    """Raise BuildFailed if a build has installed a torch that cannot use the job's first GPU.

    Most programs would otherwise fall back to the CPU. Code versions that share their packages also share the result.
    """
    if not runner.job.gpus:
        return
    python, installation = await runner.resources.run_in_disk_pool(_find_built_torch, version, tree)
    if not installation:
        return
    gpu, runtime = runner.job.gpus[0], runner.runtime
    async with runtime.torch_probe_lock:
        variables = select_inherited_variables(os.environ) | template.env | {"CUDA_VISIBLE_DEVICES": gpu}
        error = "" if (installation, gpu) in runtime.passed_torch_probes else await _find_gpu_error(python, variables)
        if not error:
            runtime.passed_torch_probes.add((installation, gpu))
    if error and not is_busy_error(error):
        runtime.versions_with_unusable_torch.add(version.digest)
        raise BuildFailed(f"its torch cannot use the GPU: {error}; require a torch that suits this GPU and driver")
    runtime.versions_with_unusable_torch.discard(version.digest)


def _find_built_torch(version: ProjectVersion, tree: Path) -> tuple[str, str]:
    """Return a build's interpreter, and a text that identifies its installation of torch, if it has one. Blocking."""
    if python := find_built_python(version, tree):
        environment = (tree / python).parent.parent
        for folder in (environment, environment / BASE_LINK):
            for record in folder.glob("lib/*/site-packages/torch-*.dist-info"):
                return str(tree / python), f"{record.resolve()} {record.stat().st_mtime_ns}"
    return "", ""


async def _find_gpu_error(python: str, variables: Mapping[str, str]) -> str:
    try:
        probe = json.loads(await _run_script(python, TORCH_PROBE, variables, _PROBE_TIMEOUT_S))
    except (OSError, ValueError) as error:
        return f"its test has failed ({error})"
    return "" if probe.get("computed") else probe.get("error") or f"torch {probe['version']} has no CUDA"


async def record_torch_build(runner: JobContext, outcome: JobOutcome) -> None:
    """Add the version of torch in a training job's environment to its report. A failure is only logged."""
    resources, report, template = runner.resources, outcome.report, runner.assignment.template
    if report is None or template is None or resources.identity.store_peer:
        return
    if runner.job.work_type != "training" and not any(output.kind == "model" for output in report.outputs):
        return
    state = resources.replica.live_state()
    if state is None or not state.cluster.supports(TORCH_PROVENANCE):
        return
    try:
        order = await resources.run_in_disk_pool(shim_files.read_json_record, str(runner.folder.path / "order.json"))
        if order is None:
            return
        python = order["argv"][0] if template.argv[:1] == ("{python}",) else order["env"].get(PYTHON_VARIABLE)
        version = await _run_script(python, _PRINT_TORCH_VERSION, order["env"], _VERSION_TIMEOUT_S) if python else ""
    except OSError as error:
        log.warning("event=torch_build_not_recorded job=%s error=%s", runner.job.job, error)
        return
    if _TORCH_VERSION.fullmatch(version):
        outcome.report = replace(report, torch=version)


async def _run_script(python: str, script: str, variables: Mapping[str, str], timeout_s: float) -> str:
    """Return the last line that a script prints. Raises OSError."""
    null, pipe = asyncio.subprocess.DEVNULL, asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        python, "-c", script, env=variables, cwd="/", stdin=null, stdout=pipe, stderr=null
    )
    try:
        async with asyncio.timeout(timeout_s):
            output, _ = await process.communicate()
    except TimeoutError:
        raise OSError(f"no result within {timeout_s} s") from None
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
    if process.returncode:
        raise OSError(f"exit code {process.returncode}")
    return output.decode(errors="replace").strip().rpartition("\n")[2]

"""Checks `train --gpu` on this machine, and describes the devices on which a config trains."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence
from importlib import metadata

import msgspec

from executors.engines.extras import advise_on_extra
from executors.machine.torch_probe import TORCH_PROBE, is_busy_error
from executors.text.plurals import format_count
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.render.progress import show_progress
from ringrift_cluster.client import Client
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.projects.requirements import list_idle_nodes, read_stage_requirements
from statemachine.errors import UNDECODABLE


def exit_unless_local_gpu_works() -> None:
    """Exit unless a node on this machine would offer a GPU on which torch computes."""
    # Imported here because the checks of `doctor` load slowly, and only --gpu needs them.
    from ringrift_cluster.node.doctor.gpus import scan_allowed_gpus

    scan, _ = scan_allowed_gpus(load_node_settings({}).gpus)
    gpu = next((gpu for gpu in scan.gpus if not gpu.fault), None)
    if gpu is None:
        reason = scan.absent or "; ".join(gpu.fault for gpu in scan.gpus)
        raise fail(
            f"--gpu needs an NVIDIA GPU, but this machine offers none ({reason}); omit --gpu to train on the CPU.",
            EXIT_USAGE,
        )
    with show_progress("checking that torch can use the GPU"):
        problem = _find_torch_problem(gpu.uuid)
    if problem:
        raise fail(
            f"--gpu needs a build of torch that can use the {gpu.name}, but {problem}; "
            f"{advise_on_extra('openspiel')}, and `ringrift-node doctor` if the problem remains.",
            EXIT_USAGE,
        )


def _find_torch_problem(gpu_uuid: str) -> str:
    from ringrift_cluster.node.doctor.gpus import TORCH_TIMEOUT_S, TorchProbeResult

    try:
        probe = subprocess.run(
            [sys.executable, "-P", "-c", TORCH_PROBE],
            env={**os.environ, "CUDA_VISIBLE_DEVICES": gpu_uuid},
            capture_output=True,
            timeout=TORCH_TIMEOUT_S,
            check=True,
        )
        result = msgspec.json.decode(probe.stdout.strip().rpartition(b"\n")[2], type=TorchProbeResult)
    except (subprocess.SubprocessError, *UNDECODABLE):
        return "the test of torch crashed or did not finish"
    # A busy GPU works as soon as the other program has ended.
    if result.computed or is_busy_error(result.error):
        return ""
    if not result.installed:
        return "torch is not installed"
    if result.version and not result.cuda:
        return f"torch {result.version} is a build without CUDA"
    return f"torch fails: {result.error}"


def has_cpu_build_of_torch() -> bool:
    try:
        return metadata.version("torch").endswith("+cpu")
    except metadata.PackageNotFoundError:
        return False


def uses_gpus(client: Client, configs: Sequence[str]) -> bool:
    settings = {row.name: row.value for row in client.settings().settings}
    return any(stage.needs.gpus for stage in read_stage_requirements(settings, configs))


def describe_gpus(client: Client) -> str:
    """Return a text such as `2x L4` for the working GPUs of the nodes that accept jobs, or an empty string."""
    nodes = list_idle_nodes(client.peers().peers)
    counts = Counter(gpu.name for node in nodes for gpu in node.facts.gpus if not gpu.fault)
    return ", ".join(f"{count}x {name}" for name, count in counts.most_common())


def describe_devices(client: Client, configs: Sequence[str]) -> str:
    if uses_gpus(client, configs):
        return f"GPU, {describe_gpus(client) or 'but no node offers one, so the training waits'}"
    core_count = sum(node.facts.cpu_slots for node in list_idle_nodes(client.peers().peers))
    return f"CPU, {format_count(core_count, 'core')}"

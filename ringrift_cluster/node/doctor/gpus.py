"""Checks that torch can compute on a node's GPUs. torch is imported only in a probe subprocess."""

from __future__ import annotations

import asyncio
import contextlib
import os
import platform
import sys
from collections.abc import Iterator, Sequence

import msgspec

from executors.agent.probe_jobs import ProbeError, ProbeRunner
from executors.drivers.local import LocalDriver
from executors.machine import torch_builds
from executors.machine.gpu.grant import AllowedGpuScanner, GpuAllowlist
from executors.machine.gpu.nvml import GpuScannerWithTimeout, GpuScanResult, NvmlScanner
from executors.machine.torch_builds import Capability
from executors.machine.torch_probe import TORCH_PROBE, is_build_error, is_busy_error
from statemachine.conditions import Condition, Severity
from statemachine.errors import UNDECODABLE
from statemachine.types import Gpu, PeerFacts

#: The first import of a CUDA build of torch reads gigabytes from disk.
TORCH_TIMEOUT_S = 120.0
BUSY_FIX = "the GPU is in use; repeat the check when it is idle"
DRIVER_FIX = "check `nvidia-smi` and `dmesg` on the machine; reload the NVIDIA driver or reboot"
LIBRARY_FIX = (
    "in a container, start it with `docker run --gpus all` or `apptainer run --nv`, or on GKE add "
    "/usr/local/nvidia/lib64 to LD_LIBRARY_PATH; elsewhere, install the driver's package for libnvidia-ml.so.1"
)
#: Fixes by the code of a fault. All other faults get DRIVER_FIX.
FAULT_FIXES = {"grant": "correct the gpus setting or CUDA_VISIBLE_DEVICES", "library": LIBRARY_FIX}


class TorchProbeResult(msgspec.Struct, frozen=True):
    """The result of the torch probe on one GPU."""

    python: str
    installed: bool
    version: str = ""
    #: The CUDA version that torch was built for. Empty for a CPU build.
    cuda: str = ""
    capability: Capability | None = None
    computed: bool = False
    error: str = ""
    #: The requirements of the installed torch for NVIDIA's packages.
    nvidia_requirements: tuple[str, ...] = ()


class GpuFinding(msgspec.Struct, frozen=True):
    """The check of one GPU, and the result of its torch probe if that finished."""

    gpu: Gpu
    check: Condition
    probe: TorchProbeResult | None = None


async def check_gpus(facts: PeerFacts, probes: ProbeRunner | None) -> list[Condition]:
    """Check each GPU in `facts`. `probes` is None if no job can start."""
    gpus = [gpu for gpu in facts.gpus if not gpu.uuid.startswith("MPS-")]
    if not gpus:
        return [Condition("gpu", "the node offers no NVIDIA GPU", severity=Severity.SKIPPED)]
    if probes is None:
        checks = [_report_gpu_fault(gpu) for gpu in gpus if gpu.fault]
        return [*checks, Condition("gpu", "torch was not tested, because no job can start", severity=Severity.SKIPPED)]
    return [finding.check for finding in await examine_gpus(gpus, facts, probes)]


async def examine_gpus(gpus: Sequence[Gpu], facts: PeerFacts, probes: ProbeRunner) -> list[GpuFinding]:
    """Return a finding for each GPU. If torch lacks CUDA, only the first GPU without a fault gets a finding."""
    findings = [GpuFinding(gpu, _report_gpu_fault(gpu)) for gpu in gpus if gpu.fault]
    usable = [gpu for gpu in gpus if not gpu.fault]
    results: list[tuple[Gpu, TorchProbeResult]] = []
    # Use one process per GPU, as jobs do, because a process can see only one MIG instance.
    for gpu in usable:
        try:
            line = await probes.run(TORCH_PROBE, TORCH_TIMEOUT_S, {"CUDA_VISIBLE_DEVICES": gpu.uuid})
            result = msgspec.json.decode(line, type=TorchProbeResult)
        except (ProbeError, *UNDECODABLE) as error:
            check = Condition(
                "gpu", f"{_describe_gpu(gpu)}: testing torch: {error}", DRIVER_FIX, severity=Severity.FAILED
            )
            findings.append(GpuFinding(gpu, check))
            continue
        results.append((gpu, result))
        if not result.cuda:
            break  # The other GPUs would give the same result.
    capabilities = {result.capability for _, result in results if result.capability}
    if results and isinstance(probes.driver, LocalDriver):
        capabilities.update(await asyncio.to_thread(_query_compute_capabilities, usable))
    return [*findings, *_evaluate_torch_probes(results, facts, sorted(capabilities))]


def _report_gpu_fault(gpu: Gpu) -> Condition:
    remedy = FAULT_FIXES.get(gpu.fault_code, DRIVER_FIX)
    return Condition("gpu", f"{_describe_gpu(gpu)}: {gpu.fault}", remedy, severity=Severity.FAILED)


def scan_allowed_gpus(gpus_setting: str) -> tuple[GpuScanResult, PeerFacts]:
    """Scan the GPUs that a node with this `gpus` setting would offer, and return the facts for `check_gpus` too."""
    granted = AllowedGpuScanner(NvmlScanner(), GpuAllowlist.from_setting_and_environment(gpus_setting, os.environ))
    with contextlib.closing(GpuScannerWithTimeout(granted)) as scanner:
        scan = scanner.scan()
    machine = f"{sys.platform}-{platform.machine()}"
    return scan, PeerFacts(platform=machine, gpus=scan.gpus, gpu_driver=scan.driver, cuda=scan.cuda)


def _describe_gpu(gpu: Gpu) -> str:
    return f"{gpu.name} ({gpu.uuid})" if gpu.name else gpu.uuid


def _query_compute_capabilities(gpus: Sequence[Gpu]) -> list[Capability]:
    """Query the driver for compute capabilities, which an incompatible torch build cannot report. This call blocks."""
    with contextlib.suppress(torch_builds.DriverQueryError):
        return torch_builds.query_cuda_version_and_capabilities(",".join(gpu.part_of or gpu.uuid for gpu in gpus))[1]
    return []


def _evaluate_torch_probes(
    results: Sequence[tuple[Gpu, TorchProbeResult]], facts: PeerFacts, capabilities: Sequence[Capability]
) -> Iterator[GpuFinding]:
    driver_cuda = _get_driver_cuda_version(facts)
    driver = f"driver {facts.gpu_driver} (CUDA {driver_cuda})"
    for gpu, result in results:
        install = _suggest_torch_install_command(driver_cuda, capabilities, facts.platform.partition("-")[2], result)
        torch = f"torch {result.version} (CUDA {result.cuda})"
        failure = f"{_describe_gpu(gpu)}: {torch} fails with {driver}: {result.error}"
        if result.computed:
            severity, cause, remedy = (
                Severity.OK,
                f"{_describe_gpu(gpu)}: {torch} computes with {driver}",
                "",
            )
        elif not result.installed:
            severity, cause = Severity.WARNING, f"torch is not installed for {result.python}"
            remedy = f"unless all GPU jobs use their own environment, {install}"
        elif not result.version:
            severity, cause, remedy = Severity.FAILED, f"{result.python} cannot import torch: {result.error}", install
        elif not result.cuda:
            cause = f"{result.python} has torch {result.version}, a build without CUDA, so it cannot use any GPU"
            severity, remedy = Severity.FAILED, install
        elif is_busy_error(result.error):
            severity, cause, remedy = Severity.WARNING, failure, BUSY_FIX
        else:
            is_too_new = _parse_major_version(result.cuda) > _parse_major_version(driver_cuda)
            is_wrong_build = is_too_new or is_build_error(result.error)
            severity, cause, remedy = Severity.FAILED, failure, install if is_wrong_build else DRIVER_FIX
        yield GpuFinding(gpu, Condition("gpu", cause, remedy, severity=severity), result)


def _parse_major_version(version: str) -> int:
    major = version.partition(".")[0]
    return int(major) if major.isdecimal() else 0


def _get_driver_cuda_version(facts: PeerFacts) -> str:
    """Return the CUDA version that the driver supports. SSH hosts report only the version of the driver."""
    supported = [
        cuda for cuda, driver in torch_builds.MINIMUM_DRIVER.items() if _parse_major_version(facts.gpu_driver) >= driver
    ]
    return facts.cuda or str(max(supported, default=min(torch_builds.MINIMUM_DRIVER) - 1))


def _suggest_torch_install_command(
    driver_cuda: str, capabilities: Sequence[Capability], architecture: str, probe: TorchProbeResult
) -> str:
    try:
        build = torch_builds.choose_torch_build(driver_cuda, capabilities, architecture)
    except torch_builds.NoTorchBuildError as error:
        return str(error)
    return f"run `{build.install_command(probe.python, probe.nvidia_requirements)}`"

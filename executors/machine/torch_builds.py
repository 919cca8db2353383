"""Chooses the build of torch that matches a machine's NVIDIA driver and GPUs.

This module uses only the standard library, because it runs before any package is installed.
"""

from __future__ import annotations

import platform
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

#: The usual torch release. It must equal the version pinned in constraints.txt.
TORCH_VERSION = "2.16.0"
INDEX_ROOT = "https://download.pytorch.org/whl"
#: The oldest Linux driver for each major CUDA version. That driver also runs programs built for later minor versions.
MINIMUM_DRIVER = {12: 525, 13: 580}
NVIDIA_SMI_TIMEOUT_S = 60
#: WSL 2 does not add this directory to the PATH of SSH sessions and services.
WSL_NVIDIA_SMI = "/usr/lib/wsl/lib/nvidia-smi"

#: A compute capability, such as (8, 6).
Capability = tuple[int, int]
#: The integrated GPUs of Jetson boards, which do not run the kernels of earlier minor versions.
JETSON_CAPABILITIES = frozenset({(5, 3), (6, 2), (7, 2), (8, 7), (10, 1)})


class NoTorchBuildError(Exception):
    """No build of torch can use all GPUs with this driver. The message includes the fix."""


class DriverQueryError(Exception):
    """`nvidia-smi` is installed but does not report the GPUs."""


@dataclass(frozen=True)
class TorchBuild:
    """A published build variant of a torch release, such as the CPU build or a CUDA build."""

    #: The local version label and the last part of the index URL, such as `cu126`.
    name: str
    #: The major CUDA version, or 0 for the CPU build.
    cuda_major: int
    #: The compute capabilities that the build has kernels for, by processor architecture.
    kernels: Mapping[str, tuple[Capability, ...]]
    version: str = TORCH_VERSION
    #: Whether PyPI's `torch` for Linux is this build.
    is_on_pypi: bool = False

    @property
    def index_url(self) -> str:
        return f"{INDEX_ROOT}/{self.name}"

    @property
    def pip_requirement(self) -> str:
        """Return a requirement that no other build satisfies, so that pip replaces an installed one."""
        return f"torch=={self.version}+{self.name}"

    def list_conflicting_packages(self, old_requirements: Iterable[str]) -> list[str]:
        """Return the packages to uninstall when this build replaces a torch that has the given requirements.

        Builds for different CUDA versions depend on packages with different names that install the same files.
        Uninstalling one variant therefore damages this build's variant, if an earlier installation has left it behind.
        """
        packages = set()
        for requirement in old_requirements:
            if match := re.match(r"(nvidia-[\w-]+-cu)\d+", requirement):
                packages.add(match[0])
                if self.cuda_major:
                    packages.add(f"{match[1]}{self.cuda_major}")
        return sorted(packages)

    def install_command(self, python: str = sys.executable, old_requirements: Iterable[str] = ()) -> str:
        """Return the shell command that installs this build and its dependencies for an interpreter.

        `old_requirements` are the requirements of the torch that the interpreter has now.
        """
        pip_install = shlex.join([python, "-m", "pip", "install", self.pip_requirement])
        # pip 23.0 to 23.2 rejects some dependencies on PyTorch's index. The last command finds torch installed, and
        # takes the dependencies from pip's configured index.
        commands = [f"{pip_install} --no-deps --index-url {shlex.quote(self.index_url)}"]
        if packages := self.list_conflicting_packages(old_requirements):
            commands.append(shlex.join([python, "-m", "pip", "uninstall", "--yes", *packages]))
        return " && ".join([*commands, pip_install])

    def can_run_on_gpu(self, capability: Capability, architecture: str) -> bool:
        """Return whether the build runs on a GPU. A kernel also runs on later minor versions of its capability."""
        kernels = self.kernels.get(architecture, ())
        if capability in JETSON_CAPABILITIES:
            return capability in kernels
        return any(major == capability[0] and minor <= capability[1] for major, minor in kernels)


CPU_BUILD = TorchBuild("cpu", 0, {})
#: In order of preference. A test compares the kernels with the tables in the module `torch.cuda`.
CUDA_BUILDS = (
    TorchBuild(
        "cu132",
        13,
        {
            "x86_64": ((7, 5), (8, 0), (8, 6), (9, 0), (10, 0), (12, 0)),
            "aarch64": ((8, 0), (9, 0), (10, 0), (11, 0), (12, 0)),
        },
        is_on_pypi=True,
    ),
    # The last release with a build for CUDA 12. Later ones still list this build in `torch.cuda`, but have no wheel.
    TorchBuild(
        "cu126",
        12,
        {"x86_64": ((5, 0), (6, 0), (7, 0), (7, 5), (8, 0), (8, 6), (9, 0)), "aarch64": ((8, 0), (9, 0))},
        version="2.14.1",
    ),
    # For Blackwell with a CUDA 12 driver, in the last release that has this build. That release also lists it for
    # aarch64, but that wheel is not known to be published. Its cu130 build fails with
    # CUDNN_STATUS_SUBLIBRARY_VERSION_MISMATCH on a machine that has its own cuDNN for CUDA 12.
    TorchBuild("cu129", 12, {"x86_64": ((7, 5), (8, 0), (8, 6), (9, 0), (10, 0), (12, 0))}, version="2.13.0"),
)


def choose_torch_build(driver_cuda: str, capabilities: Iterable[Capability] = (), architecture: str = "") -> TorchBuild:
    """Return the preferred build for a driver and its GPUs. Raises NoTorchBuildError.

    `driver_cuda` is the CUDA version that the driver supports, such as "12.8"; empty means that there is no driver.
    Without `capabilities` only the driver is considered. `architecture` defaults to that of this machine.
    """
    if not driver_cuda:
        return CPU_BUILD
    architecture = architecture or platform.machine()
    gpus = sorted(set(capabilities))
    candidates = [
        build
        for build in CUDA_BUILDS
        if architecture in build.kernels and all(build.can_run_on_gpu(gpu, architecture) for gpu in gpus)
    ]
    if not candidates:
        listed = " and ".join(f"{major}.{minor}" for major, minor in gpus) or "unknown"
        raise NoTorchBuildError(
            f"no build of torch for {architecture} supports GPUs of compute capability {listed}; "
            "use the `gpus` setting to limit the node to GPUs that a single build supports, or to no GPUs "
            "(fleet install --set gpus=none); for a manual installation, use CUDA_VISIBLE_DEVICES"
        )
    driver_major = int(driver_cuda.partition(".")[0])
    for build in candidates:
        if build.cuda_major <= driver_major:
            return build
    needed = min(build.cuda_major for build in candidates)
    raise NoTorchBuildError(
        f"the NVIDIA driver supports CUDA {driver_cuda}, but torch needs CUDA {needed} for these GPUs; "
        f"upgrade the driver to version {MINIMUM_DRIVER[needed]} or later"
    )


def query_cuda_version_and_capabilities(visible_devices: str | None = None) -> tuple[str, list[Capability]]:
    """Query `nvidia-smi` for the CUDA version and compute capabilities. Raises DriverQueryError.

    The result is the input of `choose_torch_build`. `visible_devices` has the format of CUDA_VISIBLE_DEVICES. Only the
    major CUDA version is returned, and it is empty if there is no driver or no visible GPU.
    """
    if visible_devices is not None and visible_devices.strip() in ("", "-1"):
        return "", []
    try:
        try:
            rows = _query_gpus("index,uuid,driver_version,compute_cap")
        except DriverQueryError:
            # Old drivers do not support the compute_cap field.
            rows = _query_gpus("index,uuid,driver_version")
    except FileNotFoundError:
        return "", []
    names = [name.strip() for name in (visible_devices or "").split(",") if name.strip()]
    visible_rows = [row for row in rows if any(name == row[0] or row[1].startswith(name) for name in names)]
    # MIG instances are not listed by name. If no name matches, consider all GPUs.
    rows = visible_rows or rows
    driver = int(rows[0][2].partition(".")[0])
    cuda_major = max((cuda for cuda, minimum in MINIMUM_DRIVER.items() if driver >= minimum), default=11)
    matches = (re.fullmatch(r"(\d+)\.(\d+)", row[-1]) for row in rows if len(row) > 3)
    return str(cuda_major), [(int(match[1]), int(match[2])) for match in matches if match]


def _query_gpus(fields: str) -> list[list[str]]:
    """Return the given fields for each GPU. Raises DriverQueryError, or FileNotFoundError without `nvidia-smi`."""
    program = shutil.which("nvidia-smi") or shutil.which(WSL_NVIDIA_SMI) or "nvidia-smi"
    command = [program, f"--query-gpu={fields}", "--format=csv,noheader"]
    try:
        result = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=NVIDIA_SMI_TIMEOUT_S,
            check=False,
        )
    except (subprocess.TimeoutExpired, PermissionError) as error:
        raise DriverQueryError(f"nvidia-smi failed: {error}") from error
    lines = [line for line in result.stdout.splitlines() if re.match(r"\d+, [^,]+, \d+\.", line)]
    if not lines:
        output = (result.stdout + result.stderr).strip().partition("\n")[0]
        raise DriverQueryError(f"nvidia-smi lists no GPU (exit code {result.returncode}): {output}")
    return [[field.strip() for field in line.split(",")] for line in lines]

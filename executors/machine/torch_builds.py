"""The published builds of torch, and the choice of those that match a machine's NVIDIA driver and GPUs.

This module uses only the standard library, because it runs before any package is installed.
"""

from __future__ import annotations

import platform
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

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
#: The major and minor version of torch, such as (2, 14).
Release = tuple[int, int]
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
    #: The first release that has this build.
    first_release: Release = (0, 0)
    #: The last version that has this build. TORCH_VERSION also stands for later versions.
    version: str = TORCH_VERSION
    #: The first and the last release in which PyPI's `torch` for Linux on x86-64 is this build.
    pypi_releases: tuple[Release, Release] = ((0, 0), (0, 0))

    @property
    def is_on_pypi(self) -> bool:
        """Whether PyPI has this build of `version`."""
        return self.pypi_releases[1] == parse_release(self.version)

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


def parse_release(version: str) -> Release:
    major, minor, *_ = (*re.findall(r"\d+", version), "0")
    return int(major), int(minor)


_TURING_TO_HOPPER = ((7, 5), (8, 0), (8, 6), (9, 0))
_MAXWELL_TO_VOLTA, _BLACKWELL = ((5, 0), (6, 0), (7, 0)), ((10, 0), (12, 0))
_OLD_KERNELS = {"x86_64": (*_MAXWELL_TO_VOLTA, *_TURING_TO_HOPPER)}
_NEW_KERNELS = {"x86_64": (*_TURING_TO_HOPPER, *_BLACKWELL)}
_CU128_KERNELS = {**_NEW_KERNELS, "aarch64": ((8, 0), (9, 0), *_BLACKWELL)}
_CUDA_13_KERNELS = {**_NEW_KERNELS, "aarch64": ((8, 0), (9, 0), (10, 0), (11, 0), (12, 0))}
CPU_BUILD = TorchBuild("cpu", 0, {})
#: In order of preference. A test compares the kernels of current builds with the tables in the module `torch.cuda`.
PUBLISHED_BUILDS = (
    TorchBuild("cu132", 13, _CUDA_13_KERNELS, (2, 12), TORCH_VERSION, ((2, 15), parse_release(TORCH_VERSION))),
    # Its release 2.13 fails with CUDNN_STATUS_SUBLIBRARY_VERSION_MISMATCH beside a machine's own cuDNN for CUDA 12.
    TorchBuild("cu130", 13, _CUDA_13_KERNELS, (2, 9), TORCH_VERSION, ((2, 11), (2, 14))),
    # Later releases still list this build in `torch.cuda`, but have no wheel.
    TorchBuild("cu126", 12, {**_OLD_KERNELS, "aarch64": ((8, 0), (9, 0))}, (2, 6), "2.14.1", ((2, 7), (2, 7))),
    # Its last release also lists this build for aarch64, but that wheel is not known to be published.
    TorchBuild("cu129", 12, _NEW_KERNELS, (2, 8), "2.13.0"),
    TorchBuild("cu128", 12, _CU128_KERNELS, (2, 7), "2.11.0", ((2, 8), (2, 10))),
    # These releases of the same build also have kernels for Volta.
    TorchBuild("cu128", 12, {"x86_64": ((7, 0), *_NEW_KERNELS["x86_64"])}, (2, 8), "2.10.0", ((2, 8), (2, 10))),
    TorchBuild("cu124", 12, _OLD_KERNELS, (2, 4), "2.6.0", ((2, 5), (2, 6))),
    TorchBuild("cu121", 12, _OLD_KERNELS, (2, 1), "2.5.1", ((2, 1), (2, 4))),
    TorchBuild("cu118", 11, _OLD_KERNELS, (2, 0), "2.7.1"),
    TorchBuild("cu117", 11, {"x86_64": _OLD_KERNELS["x86_64"][:-1]}, (1, 13), "2.0.1", ((1, 13), (2, 0))),
)
#: The builds of a node's own torch. Together they serve every supported GPU.
CUDA_BUILDS = tuple(build for build in PUBLISHED_BUILDS if build.name in ("cu132", "cu126", "cu129"))
#: The last releases for some GPUs or drivers: those of `CUDA_BUILDS`, and PyPI's last release for CUDA 12.
FALLBACK_RELEASES = (*(parse_release(build.version) for build in CUDA_BUILDS[1:]), (2, 10))
#: The newest minor version of Python 3 for which the `FALLBACK_RELEASES` have wheels.
FALLBACK_PYTHON_MINOR = 14
#: PyPI's earlier wheels for ARM have no CUDA.
_FIRST_PYPI_RELEASE_WITH_CUDA_ON_ARM = (2, 11)
#: Matches the names of the libraries that a build of torch requires, which differ between builds.
BUILD_LIBRARY = re.compile(
    r"nvidia-(?:cublas|cudnn(?!-frontend)|cuda-(?:cccl|cupti|nvrtc|runtime)|cufft|cufile|curand|cusolver|cusparse|nccl"
    r"|nvjitlink|nvshmem|nvtx)|cuda-(?:bindings|pathfinder|toolkit)$|(?:pytorch-)?triton$"
)


class GpuMachine(NamedTuple):
    """The properties of a Linux machine that decide which builds can use its GPUs."""

    #: The major CUDA version that the driver supports, or 0 without a GPU.
    cuda_major: int
    capabilities: tuple[Capability, ...]
    architecture: str


#: One machine of each supported family. Within a family, the same releases have a build.
GPU_FAMILIES = {
    "drivers older than 580": GpuMachine(12, ((8, 0),), "x86_64"),
    "Maxwell, Pascal and Volta GPUs (GTX 10, V100)": GpuMachine(13, ((6, 0),), "x86_64"),
    "Blackwell GPUs (RTX 50, B200) with a driver older than 580": GpuMachine(12, ((12, 0),), "x86_64"),
    "Blackwell GPUs with a newer driver": GpuMachine(13, ((12, 0),), "x86_64"),
    "GPUs of ARM machines (GH200)": GpuMachine(13, ((9, 0),), "aarch64"),
}


def list_usable_labels(version: str, machine: GpuMachine, *, is_build_named: bool = False) -> list[str]:
    """Return the labels of the builds of a version that suit a machine, best first. PyPI's build has the label "".

    The build of `version` itself comes first if it can use the GPUs, and PyPI's next. On a machine without a GPU, a
    CUDA build comes first only if the user has named it. A build or a release that the table lacks is kept.
    """
    release, own_label = parse_release(version), version.partition("+")[2]
    is_known = own_label in ("", CPU_BUILD.name, *(build.name for build in PUBLISHED_BUILDS))
    if not is_known or release < PUBLISHED_BUILDS[-1].first_release:
        return [own_label]
    if not machine.cuda_major:
        return list(dict.fromkeys([own_label if is_build_named and own_label else "cpu", "cpu", own_label, ""]))
    release, labels = min(release, parse_release(TORCH_VERSION)), []
    has_pypi_cuda = machine.architecture == "x86_64" or release >= _FIRST_PYPI_RELEASE_WITH_CUDA_ON_ARM
    for build in _list_builds_for_machine(machine):
        if build.first_release <= release <= parse_release(build.version):
            is_on_pypi = has_pypi_cuda and build.pypi_releases[0] <= release <= build.pypi_releases[1]
            labels += ["", build.name] if is_on_pypi else [build.name]
    return sorted(dict.fromkeys(labels), key=lambda label: (label != own_label, label != ""))


def list_fallback_constraints(versions: Collection[str], python: str) -> dict[str, list[str]]:
    """Return the constraints of each older release that some GPUs need instead of a project's versions, by name.

    Later releases of torchvision and torchaudio accept an older torch, but lack its builds.
    """
    newest = max(map(parse_release, versions), default=(0, 0))
    return {
        f"torch2{minor}": [f"torch==2.{minor}.*", f"torchaudio<2.{minor + 1}", f"torchvision<0.{minor + 16}"]
        for _, minor in FALLBACK_RELEASES
        if (2, minor) < newest and has_fallback_wheels(python)
    }


def has_fallback_wheels(python: str) -> bool:
    return parse_release(python) <= (3, FALLBACK_PYTHON_MINOR)


def _list_builds_for_machine(machine: GpuMachine) -> list[TorchBuild]:
    return [
        build
        for build in PUBLISHED_BUILDS
        if build.cuda_major <= machine.cuda_major
        and machine.architecture in build.kernels
        and all(build.can_run_on_gpu(gpu, machine.architecture) for gpu in machine.capabilities)
    ]


def _describe_releases(machine: GpuMachine) -> str:
    builds = _list_builds_for_machine(machine)
    first, last = min(build.first_release for build in builds), max(parse_release(build.version) for build in builds)
    has_end = last < parse_release(TORCH_VERSION)
    return f"torch>={first[0]}.{first[1]}" + (f",<{last[0]}.{last[1] + 1}" if has_end else "")


def describe_excluded_gpus(versions: Collection[str]) -> list[str]:
    """Return a note that names the GPUs and drivers that none of a project's versions of torch can use, if any."""
    excluded = [
        f"{name}, which need {_describe_releases(machine)}"
        for name, machine in GPU_FAMILIES.items()
        if versions and not any(list_usable_labels(version, machine) for version in versions)
    ]
    note = (
        f"torch {' or '.join(sorted(versions))} has no build for {'; '.join(excluded)}. Such nodes cannot run this "
        "project. To use them, require a suitable version, or `torch` without a version or a lock file, and allow "
        f"Python 3.{FALLBACK_PYTHON_MINOR} or older"
    )
    return [note] if excluded else []


def explain_missing_build(versions: Collection[str], machine: GpuMachine) -> str:
    """Return the error of a machine that could install none of a project's versions of torch."""
    labels = [label for version in versions for label in list_usable_labels(version, machine) if label]
    if labels:
        return (
            f"this machine needs the build {labels[0]} of torch; make {INDEX_ROOT}/{labels[0]} reachable, or add a "
            "mirror of it to pip's configuration"
        )
    subject = f"torch {' or '.join(sorted(versions))} has no build for this machine's driver and GPUs"
    if _list_builds_for_machine(machine):
        return f"{subject}; require {_describe_releases(machine)}, or `torch` without a version"
    return f"{subject}; upgrade the driver, or limit the node to supported GPUs with the `gpus` setting"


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

"""Installs requirements with the build of torch that suits this machine's driver and GPUs."""

from __future__ import annotations

import contextlib
import os
import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from executors.machine import torch_builds
from executors.machine.torch_builds import DriverQueryError, NoTorchBuildError, TorchBuild
from executors.packages import installation, lock_file
from executors.packages.lock_file import TORCH_PACKAGES, Package, PackageLock
from executors.packages.requirements_file import RequirementsFile
from executors.packages.uv_runner import PackageError, UvRunner

#: Matches a pinned package of the torch family that leaves the choice of its build to the node.
_TORCH_PIN = re.compile(rf"^({'|'.join(TORCH_PACKAGES)})(\[[^\]]*\])?==([^\s+;]+)(?!\S)")
#: The packages that belong to a build of torch.
_CUDA_PACKAGE = re.compile(r"nvidia-(?!ml-py)|cuda-|(?:pytorch-)?triton")


class GpuDriver(NamedTuple):
    """The GPUs that a node's jobs may use."""

    #: The CUDA version that the driver supports. Empty without an NVIDIA GPU.
    cuda: str = ""
    #: The GPUs, in the format of CUDA_VISIBLE_DEVICES.
    devices: str = ""


def choose_build(lines: Sequence[str], driver: GpuDriver | None) -> TorchBuild | None:
    """Return the build to install, or None if there is no choice. `driver` is None outside a node.

    Raises PackageError.
    """
    if sys.platform != "linux" or not any(map(_TORCH_PIN.match, lines)):
        return None
    devices = driver.devices if driver else os.environ.get("CUDA_VISIBLE_DEVICES")
    cuda, capabilities = "", list[torch_builds.Capability]()
    with contextlib.suppress(DriverQueryError):
        cuda, capabilities = torch_builds.query_cuda_version_and_capabilities(devices)
    try:
        return torch_builds.choose_torch_build(driver.cuda if driver else cuda, capabilities)
    except NoTorchBuildError as error:
        raise PackageError(str(error)) from error


def list_pins(lock: PackageLock, packages: Sequence[Package]) -> list[str]:
    """Return the requirements of a lock, without the parts that select a build of torch."""
    packages = [p for p in packages if lock_file.is_from_index(p) and not _CUDA_PACKAGE.match(p["name"])]
    pins = (f"{package['name']}=={package['version']}" for package in packages)
    return [*lock.lines, *(re.sub(r"^(torch\w*==.*)\+(?:cpu|cu\d+)$", r"\1", pin) for pin in pins)]


def install_shared(
    runner: UvRunner,
    environment: Path,
    lock: PackageLock,
    packages: Sequence[Package],
    tree: Path,
    source: RequirementsFile,
    build: TorchBuild | None,
) -> None:
    """Install the packages of a lock that are not the project's own. Raises PackageError and OSError."""
    own_names = [*lock.own_packages, *(package["name"] for package in packages if "directory" in package)]
    omitted = [p for p in packages if build and (p["name"] in TORCH_PACKAGES or _CUDA_PACKAGE.match(p["name"]))]
    exact = [package for package in packages if package not in omitted and "directory" not in package]
    installation.install_packages(runner, environment, exact, tree, source)
    if omitted or lock.lines:
        _install_lines(runner, environment, [*source.options, *list_pins(lock, packages)], own_names, build)


def _install_lines(
    runner: UvRunner, environment: Path, lines: Sequence[str], own_names: Sequence[str], build: TorchBuild | None
) -> None:
    excluded_names = environment / "excluded.txt"
    excluded_names.write_text("\n".join(own_names))

    def install(requirements: Sequence[str], *options: str) -> None:
        options += ("--python", f"{environment}/bin/python", "--excludes", excluded_names.as_uri())
        runner.run("pip", "install", "-r", "-", *options, stdin="\n".join(requirements))

    if build is None:
        install(lines)
        return
    # The machine's own indexes come first, because they may be the only reachable ones.
    with contextlib.suppress(PackageError):
        install([_TORCH_PIN.sub(rf"\g<0>+{build.name}", line) for line in lines])
        return
    if runner.can_use_indexes:
        with contextlib.suppress(PackageError):
            install(lines, "--torch-backend", build.name)
            return
    # PyPI's build runs on any CPU, but not with a driver that is older than its CUDA libraries. With ===, a version
    # does not match other builds.
    too_new = [major for major in torch_builds.MINIMUM_DRIVER if major > build.cuda_major > 0]
    constraints = environment / "constraints.txt"
    constraints.write_text("".join(f"nvidia-cudnn-cu{major}<0\n" for major in too_new))
    try:
        install([_TORCH_PIN.sub(r"\1\2===\3", line) for line in lines], "--constraints", constraints.as_uri())
    except PackageError as error:
        if not re.search("torch|nvidia", str(error)):
            raise
        raise PackageError(
            f"this machine needs the build {build.name} of torch; make {build.index_url} reachable, add a mirror of it "
            f"to pip's configuration, or require a version of torch that has this build. PyPI's build: {error}"
        ) from error

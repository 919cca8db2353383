"""Installs a lock with the newest of its versions of torch that has a build for this machine's driver and GPUs."""

from __future__ import annotations

import contextlib
import os
import platform
import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from executors.machine import torch_builds
from executors.machine.torch_builds import BUILD_LIBRARY, DriverQueryError, GpuMachine
from executors.packages import installation, interpreters, lock_file
from executors.packages.lock_file import TORCH_PACKAGES, Package, PackageLock
from executors.packages.requirements_file import RequirementsFile
from executors.packages.uv_runner import PackageError, UvRunner

#: Matches a pinned package of the torch family, and captures its name and its version without the build's label.
_TORCH_PIN = re.compile(rf"^({'|'.join(TORCH_PACKAGES)})(?:\[[^\]]*\])?==([^\s+;]+)(?:\+\S+)?")


class GpuDriver(NamedTuple):
    """The GPUs that a node's jobs may use."""

    #: The CUDA version that the driver supports. Empty without an NVIDIA GPU.
    cuda: str = ""
    #: The GPUs, in the format of CUDA_VISIBLE_DEVICES.
    devices: str = ""


def describe_machine(lock: PackageLock, driver: GpuDriver | None) -> GpuMachine | None:
    """Return None if the installation of a lock does not depend on the GPUs. `driver` is None outside a node."""
    if sys.platform != "linux" or not (lock_file.list_torch_versions(lock) or any(map(_TORCH_PIN.match, lock.lines))):
        return None
    devices = driver.devices if driver else os.environ.get("CUDA_VISIBLE_DEVICES")
    cuda, capabilities = "", list[torch_builds.Capability]()
    with contextlib.suppress(DriverQueryError):
        cuda, capabilities = torch_builds.query_cuda_version_and_capabilities(devices)
    cuda_major = int(float((driver.cuda if driver else cuda) or 0))
    return GpuMachine(cuda_major, tuple(sorted(set(capabilities))), platform.machine())


class SharedInstaller(NamedTuple):
    """Installs the packages of a lock that are not the project's own. The methods raise PackageError and OSError."""

    runner: UvRunner
    environment: Path
    lock: PackageLock
    tree: Path
    source: RequirementsFile

    def install(self, machine: GpuMachine | None) -> None:
        python, versions, cause = interpreters.read_python_version(self.environment), [], ""
        for name in sorted(self.lock.resolutions, key=lambda name: (not name, name), reverse=True) or [""]:
            packages = installation.select_packages(self.lock.resolutions.get(name, {"packages": []}), python)
            locked = [p for p in packages if p["name"] in TORCH_PACKAGES and lock_file.is_from_index(p)]
            pins = [*filter(_TORCH_PIN.match, self.lock.lines), *(f"{p['name']}=={p['version']}" for p in locked)]
            version = next((pin.split()[0].partition("==")[2] for pin in pins if re.match(r"torch[\[=]", pin)), "")
            if machine is None or not version:
                self._install_others(packages, ())
                return
            versions.append(version)
            is_named = any(package.get("tool") != lock_file.ANY_INDEX for package in locked)
            for label in torch_builds.list_usable_labels(version, machine, is_build_named=is_named):
                is_locked = bool(locked) and label == version.partition("+")[2]
                try:
                    self._install_torch(locked if is_locked else (), pins, label)
                except PackageError as error:
                    cause = cause or f". The installer reports: {error}"
                    continue
                self._install_others([p for p in packages if p not in locked], () if is_locked else pins)
                return
        assert machine is not None
        raise PackageError(torch_builds.explain_missing_build(versions, machine) + cause)

    def _install_torch(self, locked: Sequence[Package], pins: Sequence[str], label: str) -> None:
        """Install one build without its libraries. The machine's own indexes may be the only reachable ones."""
        try:
            if locked:
                installation.install_packages(self.runner, self.environment, locked, self.tree, self.source)
            else:  # With ===, a version without a label matches only PyPI's build.
                self._install_lines([_TORCH_PIN.sub(rf"\1===\2{label and '+'}{label}", p) for p in pins], "--no-deps")
        except PackageError:
            has_own_source = any(package.get("tool") != lock_file.ANY_INDEX for package in locked)
            if has_own_source or not label or not self.runner.can_use_indexes:
                raise
            self._install_lines([_TORCH_PIN.sub(r"\1==\2", pin) for pin in pins], "--no-deps", "--torch-backend", label)

    def _install_others(self, packages: Sequence[Package], replaced_pins: Sequence[str]) -> None:
        """If another build has replaced the locked one, its libraries replace the locked ones too."""
        own_names = [*self.lock.own_packages, *(package["name"] for package in packages if "directory" in package)]
        exact = [p for p in packages if "directory" not in p and not (replaced_pins and BUILD_LIBRARY.match(p["name"]))]
        installation.install_packages(self.runner, self.environment, exact, self.tree, self.source)
        if replaced_pins or self.lock.lines:
            pins = [f"{package['name']}=={package['version']}" for package in exact if lock_file.is_from_index(package)]
            pins += [_TORCH_PIN.sub(r"\1==\2", pin) for pin in replaced_pins]
            pins += [line for line in self.source.lines if re.match(r"triton\b[^-@]*$", line)]
            (excluded := self.environment / "excluded.txt").write_text("\n".join(own_names))
            self._install_lines([*self.lock.lines, *pins], "--excludes", excluded.as_uri())

    def _install_lines(self, lines: Sequence[str], *options: str) -> None:
        arguments = ("pip", "install", "--python", f"{self.environment}/bin/python", "-r", "-", *options)
        self.runner.run(*arguments, stdin="\n".join(dict.fromkeys([*self.source.options, *lines])))

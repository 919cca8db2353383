"""Installs a release's dependencies into a virtual environment: the tested versions and a suitable torch build.

This module is sent to the machine with `on_machine` and uses only the standard library. It can also be run as a
command, which installs into the environment of its own interpreter:

    python -m ringrift_cluster.fleet.libraries extra NAME...           add extras, such as openspiel or workloads
    python -m ringrift_cluster.fleet.libraries install WHEEL [EXTRAS]  install a wheel and its dependencies
    python -m ringrift_cluster.fleet.libraries gpu-torch               install torch if this machine has a GPU
    python -m ringrift_cluster.fleet.libraries check-torch             fail if torch cannot use this machine's GPUs
"""

from __future__ import annotations

import hashlib
import io
import json
import os
import re
import shlex
import shutil
import sys
import zipfile
from collections.abc import Callable, Sequence
from importlib.metadata import Distribution
from pathlib import Path
from typing import Any

from executors.machine.pip_settings import build_pip_variables, remove_foreign_settings
from executors.machine.torch_builds import (
    CPU_BUILD,
    CUDA_BUILDS,
    TORCH_VERSION,
    DriverQueryError,
    NoTorchBuildError,
    TorchBuild,
    choose_torch_build,
    query_cuda_version_and_capabilities,
)
from executors.machine.torch_probe import TORCH_PROBE, is_busy_error
from executors.storage.publishing import publish_directory, write_marker
from ringrift_cluster.fleet.installation_damage import has_content, list_damaged_packages
from ringrift_cluster.fleet.node_service import (
    ServiceFailed,
    report_progress,
    require_free_disk_space,
    run_command,
)

#: Path of the pinned dependency versions inside a wheel.
PINS_FILE = "ringrift_cluster/constraints.txt"
TORCH_EXTRAS = frozenset({"workloads", "demo", "mctx", "openspiel"})
#: The newest minor version of Python 3 for which onnxruntime and OpenSpiel have builds.
MAX_MINOR_OF_TORCH_EXTRAS = 14
#: Free space that an installation needs, including the downloads.
BASE_BYTES, CPU_TORCH_BYTES, CUDA_TORCH_BYTES = 300 * 10**6, 1_700 * 10**6, 9_000 * 10**6
#: Matches a requirement in a package's metadata that belongs to an extra. The first group keeps any other marker.
_EXTRA_REQUIREMENT = re.compile(r"""(.+?)(?:;| and) extra == ['"](.+)['"]""")


class CpuBuildUnavailable(ServiceFailed):
    """Neither pip's configured index nor PyTorch's index has supplied the CPU build of torch."""


def read_wheel_requirements(wheel: zipfile.ZipFile) -> dict[str, object]:
    """Return the properties of a wheel that determine which dependencies are installed."""
    needs = [line for line in _read_metadata(wheel).splitlines() if line.startswith("Requires-Dist:")]
    return {"needs": needs, "pins": hashlib.sha256(_read_pinned_versions(wheel).encode()).hexdigest()}


def is_environment_too_old(environment: Path, wheel_data: bytes) -> bool:
    """Return whether a virtual environment exists, and has an older Python than a release requires."""
    with zipfile.ZipFile(io.BytesIO(wheel_data)) as wheel:
        required = re.search(r"(?m)^Requires-Python:.*>=3\.(\d+)", _read_metadata(wheel))
    return required is not None and any(minor < int(required[1]) for minor in _list_minor_versions(environment))


def _list_minor_versions(environment: Path) -> list[int]:
    return [int(path.suffix[1:]) for path in environment.glob("lib/python3.[0-9][0-9]")]


def _require_python_of_torch_extras(environment: Path) -> None:
    """Without this check, the installation would fail after downloading torch, and blame the package index."""
    if (minor := max(_list_minor_versions(environment), default=0)) > MAX_MINOR_OF_TORCH_EXTRAS:
        raise ServiceFailed(
            f"cannot install the built-in learner in {environment}, because its libraries have no build for Python "
            f"3.{minor}; create the environment with Python 3.{MAX_MINOR_OF_TORCH_EXTRAS}, and install again"
        )


def _read_metadata(wheel: zipfile.ZipFile) -> str:
    return next(wheel.read(name) for name in wheel.namelist() if name.endswith(".dist-info/METADATA")).decode()


def _read_pinned_versions(wheel: zipfile.ZipFile) -> str:
    return wheel.read(PINS_FILE).decode()


def _find_pinned_torch_version(pins: str) -> str:
    pinned_torch = re.search(r"(?m)^torch==(\S+)", pins)
    return pinned_torch[1] if pinned_torch else TORCH_VERSION


def _choose_torch_version(pinned_version: str, build: TorchBuild) -> str:
    """The table of builds does not apply to a release that has pinned another version."""
    return build.version if pinned_version == TORCH_VERSION else pinned_version


def _is_torch_version_suitable(version: str, label: str, pinned_version: str) -> bool:
    """Return whether a release can keep an installed torch, provided that its build suits the machine."""
    if pinned_version != TORCH_VERSION:
        # That release has its own table of builds, which may have chosen a later version than the pin.
        return _parse_version(version) >= _parse_version(pinned_version)
    return version == next((build.version for build in CUDA_BUILDS if build.name == label), TORCH_VERSION)


def _parse_version(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]


class VirtualEnvironment:
    """A virtual environment. Its methods raise ServiceFailed."""

    def __init__(self, path: Path, visible_gpus: str | None, report: Callable[[str], None] = report_progress) -> None:
        """`visible_gpus` has the format of CUDA_VISIBLE_DEVICES; None means all GPUs."""
        self._path = path
        self._record_path = path / "installed.json"
        self._python = str(path / "bin" / "python")
        self._visible_gpus = visible_gpus
        self._report = report

    def install(self, wheel_path: Path, extras: str) -> None:
        """Install a wheel's dependencies unless they are up to date. Empty `extras` keeps the previous extras."""
        record = self._read_record()
        extras = extras or record.get("extras", "")
        with zipfile.ZipFile(wheel_path) as wheel:
            requirements, pins = {**read_wheel_requirements(wheel), "extras": extras}, _read_pinned_versions(wheel)
        version = _find_pinned_torch_version(pins)
        needs_torch = bool(TORCH_EXTRAS & {extra.strip().lower() for extra in extras.split(",")})
        build = self.select_torch_build() if needs_torch else None
        lacks_torch = needs_torch and not self._has_suitable_torch(version, build)
        if lacks_torch or record != requirements:
            torch_bytes = CPU_TORCH_BYTES if build is CPU_BUILD else CUDA_TORCH_BYTES
            require_free_disk_space(self._path.parent, BASE_BYTES + (torch_bytes if lacks_torch else 0))
            self._create_if_missing()
            if needs_torch:
                _require_python_of_torch_extras(self._path)
            self._mark_incomplete(record)
            if lacks_torch and build is not None:
                self._install_torch_or_accept_pypi_build(build, version)
            self._install_pinned_versions(pins, f"{wheel_path}[{extras}]" if extras else str(wheel_path))
            publish_directory(self._path, marker=self._record_path, content=json.dumps(requirements).encode())
        if build is not None:
            self.verify_torch_can_use_gpus(build)

    def install_extras(self, extras: Sequence[str], pins_path: Path) -> None:
        """Add extras to the installed release, with the torch build that suits this machine."""
        requirements = self._list_requirements_of_extras(extras)
        build = None
        if TORCH_EXTRAS.intersection(extras):
            _require_python_of_torch_extras(self._path)
            build = self._install_torch_for_extras(pins_path)
        # This step also installs the dependencies of torch, including the CUDA libraries.
        self._install_pinned_versions(pins_path.read_text(encoding="utf-8"), *requirements)
        if build is not None:
            self.verify_torch_can_use_gpus(build)
        torch_note = f", with torch for {'CPUs' if build is CPU_BUILD else 'GPUs'}" if build else ""
        self._report(f"installed {', '.join(extras)}{torch_note}; restart any node that runs in this environment")

    def install_gpu_torch(self, pins_path: Path) -> None:
        """Install torch and its CUDA libraries if this machine has a GPU. The release need not be installed."""
        build, pins = self.select_torch_build(), pins_path.read_text(encoding="utf-8")
        if build is not None and build is not CPU_BUILD:
            self.install_torch(build)
            self._install_pinned_versions(pins, "torch")
        elif self._has_suitable_torch(TORCH_VERSION, build):
            self._write_constraints(pins)  # A CUDA build is kept, for example while the driver is down.

    def _install_pinned_versions(self, pins: str, *requirements: str) -> None:
        self._report("installing the libraries with pip, which can take several minutes")
        self._pip_install("-c", str(self._write_constraints(pins)), *requirements)

    def _write_constraints(self, pins: str) -> Path:
        """Keep the version of torch that was chosen for this machine. The Makefile reads the resulting file too."""
        version, label = self._read_installed_torch()
        if _is_torch_version_suitable(version, label, _find_pinned_torch_version(pins)):
            pins = re.sub(r"(?m)^torch==\S+", f"torch=={version}", pins)
        constraints = self._path / "constraints.txt"
        constraints.write_text(pins, encoding="utf-8")
        return constraints

    def _list_requirements_of_extras(self, extras: Sequence[str]) -> list[str]:
        """Read the requirements from the installed release, so that pip never looks for the release on an index."""
        release = self._find_installed_package("ringrift_cluster")
        if release is None:
            raise ServiceFailed(
                f"ringrift-cluster is not installed in {self._path}; activate its virtual environment, or run "
                "`pip install .` in the clone first"
            )
        requirements_by_extra: dict[str, list[str]] = {}
        for requirement in release.requires or ():
            if match := _EXTRA_REQUIREMENT.fullmatch(requirement):
                requirements_by_extra.setdefault(match[2], []).append(match[1])
        for extra in extras:
            if extra not in requirements_by_extra:
                raise ServiceFailed(f"unknown extra {extra!r}; specify one of {', '.join(requirements_by_extra)}")
        return [requirement for extra in extras for requirement in requirements_by_extra[extra]]

    def _install_torch_for_extras(self, pins_path: Path) -> TorchBuild | None:
        """Install torch without its dependencies, and return its build. Never fall back to a CUDA build."""
        if sys.platform == "darwin":
            # PyPI's torch for macOS has no CUDA libraries, and is the only build.
            return CPU_BUILD
        version = _find_pinned_torch_version(pins_path.read_text(encoding="utf-8"))
        build = self.select_torch_build()
        if self._has_suitable_torch(version, build):
            return build
        if build is None:
            raise ServiceFailed(
                "cannot choose a build of torch, because nvidia-smi does not report the GPUs; repair the NVIDIA driver "
                "and repeat this command, or repeat it with CUDA_VISIBLE_DEVICES=-1 to install the CPU build"
            )
        torch_bytes = CPU_TORCH_BYTES if build is CPU_BUILD else CUDA_TORCH_BYTES
        require_free_disk_space(self._path, torch_bytes, alternative="use a virtual environment on another disk")
        try:
            self.install_torch(build, version)
        except CpuBuildUnavailable as error:
            pypi_command = shlex.join([self._python, "-m", "pip", "install", "-c", str(pins_path), "torch"])
            raise ServiceFailed(
                f"this machine has no GPU, and the CPU build of torch {version} could not be installed from pip's "
                f"index or from {build.index_url}. PyPI has only the CUDA build, which also runs on CPUs but needs "
                f"{CUDA_TORCH_BYTES // 10**9} GB of disk space. Make that URL reachable, or install PyPI's build with "
                f"the following command. Then repeat this command.\n\n    {pypi_command}"
            ) from error
        return build

    def _install_torch_or_accept_pypi_build(self, build: TorchBuild, version: str) -> None:
        """Leave torch to the installation of the dependencies if no CPU build is available."""
        try:
            self.install_torch(build, version)
        except CpuBuildUnavailable:
            self._report(f"{build.index_url} is not reachable; installing PyPI's torch, which is larger")
            require_free_disk_space(self._path.parent, BASE_BYTES + CUDA_TORCH_BYTES)

    def unregister_damaged_packages(self) -> bool:
        """Make the next `install` replace the packages that have lost data. Return whether anything was damaged."""
        packages = list_damaged_packages(self._path)
        has_lost_configuration = self._record_path.exists() and not has_content(self._path / "pyvenv.cfg")
        if not packages and not has_lost_configuration:
            return False
        self._mark_incomplete(self._read_record())
        (self._path / "bin" / "pip").unlink(missing_ok=True)
        # pip is always replaced, because `venv` writes its script only when it installs the package.
        for package in {*packages, *self._path.glob("lib/python3*/site-packages/pip-*.dist-info")}:
            shutil.rmtree(package)
        names = ", ".join(package.stem for package in packages) or "pyvenv.cfg"
        self._report(f"repairing {self._path}, which has damaged files: {names}")
        return True

    def read_extras(self) -> str:
        return str(self._read_record().get("extras", ""))

    def _read_record(self) -> dict[str, Any]:
        try:
            return dict(json.loads(self._record_path.read_bytes()))
        except FileNotFoundError:
            return {}
        except ValueError:
            self._report(f"{self._record_path} is damaged; if the node had extras, specify them again with --extra")
            return {}

    def _mark_incomplete(self, record: dict[str, Any]) -> None:
        """Keep only the extras of the record, so that an interrupted installation does not look complete."""
        write_marker(self._record_path, json.dumps({"extras": record.get("extras", "")}).encode())

    def select_torch_build(self) -> TorchBuild | None:
        """Return the torch build for this machine, or None if the GPU driver does not respond."""
        try:
            return choose_torch_build(*query_cuda_version_and_capabilities(self._visible_gpus))
        except DriverQueryError as error:
            # Driver failures often end with the next reboot, so they do not justify replacing a CUDA build.
            self._report(f"{error}; skipping the check of the torch build")
            return None
        except NoTorchBuildError as error:
            raise ServiceFailed(str(error)) from error

    def install_torch(self, build: TorchBuild, pinned_version: str = TORCH_VERSION) -> None:
        """Install a build of torch without its dependencies, unless it is installed."""
        if self._has_suitable_torch(pinned_version, build):
            return
        version = _choose_torch_version(pinned_version, build)
        self._report(f"installing torch {version} ({build.name})")
        old_torch = self._find_installed_package("torch")
        old_cuda_packages = build.list_conflicting_packages(old_torch.requires or ()) if old_torch else []
        # With ===, an installed build with a local label such as +cpu does not satisfy the requirement.
        requirement = f"torch==={version}" if build.is_on_pypi else f"torch=={version}+{build.name}"
        try:
            # Try pip's configured index first, because it may be the only reachable one.
            self._pip_install("--no-deps", requirement)
        except ServiceFailed:
            self._report(f"pip's configured index did not supply this build; trying {build.index_url}")
            try:
                from_index = ("--timeout", "20", "--retries", "1", "--index-url", build.index_url)
                self._pip_install("--no-deps", *from_index, f"torch=={version}+{build.name}")
            except ServiceFailed as error:
                if build is CPU_BUILD:
                    raise CpuBuildUnavailable(str(error)) from error
                raise ServiceFailed(
                    f"the GPUs need torch {version}+{build.name}, which could not be installed; make "
                    f"{build.index_url} reachable, or add a mirror of it to pip's configuration: {error}"
                ) from error
        if old_cuda_packages:
            self._run_pip("uninstall", "--yes", *old_cuda_packages)

    def verify_torch_can_use_gpus(self, build: TorchBuild) -> None:
        """Verify that torch can use the GPUs, if the machine has any."""
        if build is CPU_BUILD:
            return
        self._report("checking that torch can use the GPUs")
        error = self._find_gpu_error()
        # A busy GPU works as soon as the other program has ended.
        if error and not is_busy_error(error):
            raise ServiceFailed(
                f"torch cannot use the GPUs of this machine; check that this user may open /dev/nvidia*, and that "
                f"{self._path} has the build {build.name}: {error}"
            )

    def _find_gpu_error(self) -> str:
        """Return why torch fails on the first GPU, or an empty string."""
        variables = {} if self._visible_gpus is None else {"CUDA_VISIBLE_DEVICES": self._visible_gpus}
        try:
            output = run_command(self._python, "-I", "-c", TORCH_PROBE, env={**os.environ, **variables})
            probe = json.loads(output.strip().rpartition("\n")[2])
        except (ServiceFailed, ValueError) as error:
            return str(error)
        return "" if probe.get("computed") else probe.get("error") or f"torch {probe['version']} has no CUDA"

    def _has_suitable_torch(self, pinned_version: str, build: TorchBuild | None) -> bool:
        """Return whether a suitable torch is installed. Without a GPU every build is suitable."""
        version, label = self._read_installed_torch()
        if build is not None and build is not CPU_BUILD and label != build.name and (label or not build.is_on_pypi):
            return False
        return _is_torch_version_suitable(version, label, pinned_version)

    def _read_installed_torch(self) -> tuple[str, str]:
        """Return the version and the local label, such as `cpu`. Both are empty without torch."""
        torch = self._find_installed_package("torch")
        version, _, label = (torch.version if torch else "").partition("+")
        return version, label

    def _find_installed_package(self, name: str) -> Distribution | None:
        return next(map(Distribution.at, self._path.glob(f"lib/python3*/site-packages/{name}-*.dist-info")), None)

    def _create_if_missing(self) -> None:
        if (self._path / "bin" / "pip").exists():
            return
        self._report("creating a virtual environment")
        run_command(sys.executable, "-m", "venv", str(self._path), env=remove_foreign_settings(os.environ))

    def _pip_install(self, *arguments: str) -> None:
        self._run_pip("install", "--progress-bar", "off", *arguments)

    def _run_pip(self, *arguments: str) -> None:
        pip = (self._python, "-m", "pip", "--disable-pip-version-check", "--no-input")
        run_command(*pip, *arguments, env=build_pip_variables(self._python, os.environ, run_command))


def _main(arguments: list[str]) -> None:
    def report(line: str) -> None:
        sys.stderr.write(f"{line}\n")

    environment = VirtualEnvironment(Path(sys.prefix), os.environ.get("CUDA_VISIBLE_DEVICES"), report)
    pins_path = Path(__file__).parents[2] / PINS_FILE
    match arguments:
        case ["extra", *names] if names:
            environment.install_extras(",".join(names).lower().split(","), pins_path)
        case ["install", wheel, *extras]:
            environment.install(Path(wheel), ",".join(extras))
        case ["gpu-torch"]:
            environment.install_gpu_torch(pins_path)
        case ["check-torch"]:
            if build := environment.select_torch_build():
                environment.verify_torch_can_use_gpus(build)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    try:
        _main(sys.argv[1:])
    except (ServiceFailed, OSError) as failure:
        sys.exit(f"error: {failure}")

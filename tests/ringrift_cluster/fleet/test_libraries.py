"""Installation of libraries with the real pip, local indexes of tiny packages, and simulated drivers."""

from __future__ import annotations

import io
import os
import platform
import shlex
import shutil
import subprocess
import sys
import tarfile
import venv
import zipfile
from pathlib import Path
from types import SimpleNamespace

import pip
import pytest
from packaging.requirements import Requirement

from executors.machine import torch_builds
from executors.machine.torch_builds import TORCH_VERSION
from ringrift_cluster.fleet import libraries, private_python, wheel
from ringrift_cluster.fleet.libraries import PINS_FILE, VirtualEnvironment
from ringrift_cluster.fleet.node_service import ServiceFailed
from tests.support import wheels
from tests.support.fake_torch import build_fake_torch
from tests.support.messages import raises_with
from tests.support.nvidia_smi import simulate_nvidia_smi

PINS = (Path(__file__).parents[3] / "constraints.txt").read_text()
PINNED_NUMPY = PINS.partition("\nnumpy==")[2].split()[0]
FAKE_TORCH = build_fake_torch()
CU126_VERSION = torch_builds.choose_torch_build("12.8", architecture="x86_64").version


def publish(index: Path, name: str, version: str, metadata: str = "", files: dict[str, str] | None = None) -> Path:
    """Add a wheel to an index in a directory."""
    stem = f"{name.replace('-', '_')}-{version}"
    path = index / name / f"{stem}-py3-none-any.whl"
    path.parent.mkdir(parents=True, exist_ok=True)
    contents = {
        f"{stem}.dist-info/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{metadata}",
        f"{stem}.dist-info/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{stem}.dist-info/RECORD": "".join(f"{stem}.dist-info/{name},,\n" for name in ("METADATA", "WHEEL", "RECORD")),
        **(files or {}),
    }
    with zipfile.ZipFile(path, "w") as archive:
        for filename, text in contents.items():
            archive.writestr(filename, text)
    links = "".join(f'<a href="{other.name}">{other.name}</a>' for other in path.parent.glob("*.whl"))
    (path.parent / "index.html").write_text(f"<!DOCTYPE html>{links}")
    return path


def lend_pip(env: Path) -> None:
    """Create a virtual environment that uses the pip of the tests, because installing pip takes seconds."""
    venv.create(env, symlinks=True)
    (site,) = env.glob("lib/python3*/site-packages")
    (site / "pip").symlink_to(Path(pip.__file__).parent)
    (env / "bin" / "pip").touch()


@pytest.fixture
def release(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Publish a release that needs torch. The newest versions on the simulated PyPI are not the pinned ones."""
    pypi, torch_files = tmp_path / "pypi", {"torch.py": FAKE_TORCH}
    for version in (TORCH_VERSION, "99.0"):
        publish(pypi, "torch", version, "Requires-Dist: nvidia-cudnn-cu13\n", torch_files)
    publish(tmp_path / "cu126", "torch", f"{CU126_VERSION}+cu126", "Requires-Dist: nvidia-cudnn-cu12\n", torch_files)
    publish(tmp_path / "cpu", "torch", f"{TORCH_VERSION}+cpu", "", torch_files)
    for cuda in ("cu12", "cu13"):
        publish(pypi, f"nvidia-cudnn-{cuda}", "1", files={"libcudnn.so": cuda})
    publish(pypi, "nvidia-ml-py", "1")
    publish(pypi, "nvidia-ml-py", "2")
    for name in [name for name in os.environ if name.startswith("PIP_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
    monkeypatch.setenv("PIP_INDEX_URL", pypi.as_uri())
    monkeypatch.setenv("PATH", f"{tmp_path / 'bin'}:{os.environ['PATH']}")
    monkeypatch.setattr(torch_builds, "INDEX_ROOT", tmp_path.as_uri())
    monkeypatch.setattr(platform, "machine", lambda: "x86_64")
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=10**11))
    needs = "Requires-Dist: nvidia-ml-py\nProvides-Extra: workloads\nRequires-Dist: torch; extra == 'workloads'\n"
    return publish(tmp_path, "release", "1", needs, {PINS_FILE: f"torch=={TORCH_VERSION}\nnvidia-ml-py==1\n"})


@pytest.mark.long("test-slow")
@pytest.mark.parametrize("every_build", [False, True])
def test_torch_follows_the_driver(
    release: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, every_build: bool
) -> None:
    if not every_build:
        lend_pip(tmp_path / "env")

    def install(driver: str, *gpus: str, visible: str | None = None, extras: str = "") -> set[str]:
        simulate_nvidia_smi(tmp_path / "bin", driver, *gpus)
        VirtualEnvironment(tmp_path / "env", visible, lambda line: None).install(release, extras)
        names = {path.stem for path in tmp_path.glob("env/lib/*/site-packages/*.dist-info")}
        assert "nvidia_ml_py-1" in names
        return {name for name in names if name.startswith(("torch", "nvidia_cudnn"))}

    if every_build:
        assert install("580.65", "8.9", visible="", extras="workloads") == {f"torch-{TORCH_VERSION}+cpu"}
    assert install("580.65", "8.9", extras="" if every_build else "workloads") == {
        f"torch-{TORCH_VERSION}",
        "nvidia_cudnn_cu13-1",
    }
    for_cuda_12 = {f"torch-{CU126_VERSION}+cu126", "nvidia_cudnn_cu12-1"}
    assert install("570.148", "8.9") == for_cuda_12
    assert install("570.148") == for_cuda_12, "a driver that is not loaded changes nothing"
    assert install("570.148", "8.9", visible="") == for_cuda_12

    monkeypatch.setenv("TORCH_FAILING_STEP", "backward")
    with pytest.raises(ServiceFailed, match="GPU"):
        install("570.148", "8.9")


@pytest.mark.long("test-slow")
@pytest.mark.parametrize("source", ["variables", "global", "install"])
@pytest.mark.parametrize("is_offline", [False, True])
def test_pip_uses_only_the_package_sources_of_an_image(
    release: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str, is_offline: bool
) -> None:
    pypi, image_prefix, image_pins = tmp_path / "pypi", tmp_path / "image", tmp_path / "pins.txt"
    installer = publish(pypi, *private_python.INSTALLER.split("=="), files={"rattler.py": ""})
    image_pins.write_text("nvidia-ml-py==2\npy-rattler==0.1\n")
    options = {
        **dict.fromkeys(("constraint", "requirement"), str(image_pins)),
        **dict.fromkeys(("target", "prefix", "root"), str(image_prefix)),
        **dict.fromkeys(("user", "require-hashes", "require-virtualenv", "no-deps", "dry-run", "quiet"), "1"),
    }
    if is_offline:
        options |= {"no-index": "1", "find-links": f"{installer.parent}\n  {pypi / 'nvidia-ml-py'}"}
    else:
        options["index-url"] = pypi.as_uri()
    monkeypatch.setenv("PIP_INDEX_URL", "")
    if source == "variables":
        for option, value in options.items():
            monkeypatch.setenv(f"PIP_{option.upper().replace('-', '_')}", value)
    else:
        lines = [f"[{source}]", *(f"{option} = {value}" for option, value in options.items())]
        (tmp_path / "pip.conf").write_text("\n".join(lines))
        monkeypatch.setenv("PIP_CONFIG_FILE", str(tmp_path / "pip.conf"))
    shutil.unpack_archive(publish(pypi, "nvidia-ml-py", "1"), tmp_path / "image-packages", "zip")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "image-packages"))
    monkeypatch.setenv("PYTHONHOME", str(image_prefix))
    original_variables = dict(os.environ)
    lend_pip(tmp_path / "env")

    VirtualEnvironment(tmp_path / "env", None).install(release, "")
    private_python._download_installer({}, str(tmp_path / "scratch"))

    installed = {path.stem for path in tmp_path.glob("env/lib/*/site-packages/*.dist-info")}
    assert installed == {"release-1", "nvidia_ml_py-1"}
    assert (tmp_path / "scratch" / "rattler.py").exists()
    assert not image_prefix.exists()
    assert os.environ == original_variables


@pytest.mark.system
@pytest.mark.usefixtures("release")
def test_the_repair_command_replaces_torch_from_its_index_and_the_dependencies_from_pypi(tmp_path: Path) -> None:
    environment = tmp_path / "my env"
    lend_pip(environment)
    python = str(environment / "bin" / "python")
    # An earlier build has left its variant of the library behind.
    subprocess.run([python, "-m", "pip", "install", "nvidia-cudnn-cu12", f"torch=={TORCH_VERSION}"], check=True)
    command = torch_builds.choose_torch_build("12.8").install_command(python, ["nvidia-cudnn-cu13"])
    subprocess.run(["sh", "-c", command], check=True)
    installed = {path.stem for path in environment.glob("lib/*/site-packages/*.dist-info")}
    assert installed == {f"torch-{CU126_VERSION}+cu126", "nvidia_cudnn_cu12-1"}
    assert [path.read_text() for path in environment.glob("lib/*/site-packages/libcudnn.so")] == ["cu12"]


@pytest.mark.parametrize(
    ("driver", "free_bytes", "message"),
    [("510.108", 10**11, "525"), ("570.148", libraries.CPU_TORCH_BYTES * 2, "9300")],
)
def test_an_old_driver_or_a_small_disk_is_reported_before_any_change(
    release: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, driver: str, free_bytes: int, message: str
) -> None:
    simulate_nvidia_smi(tmp_path / "bin", driver, "8.9")
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=free_bytes))
    with pytest.raises(ServiceFailed, match=message):
        VirtualEnvironment(tmp_path / "env", None).install(release, "workloads")
    assert not (tmp_path / "env").exists()


class UserEnvironment:
    """A virtual environment after `pip install .`, on which a user runs the module as a command."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        lend_pip(directory / "env")
        (self._site,) = directory.glob("env/lib/python3*/site-packages")
        requirements = ("torch>=2; extra == 'openspiel'", "numpy; (python_version > '3') and extra == 'openspiel'")
        metadata = "".join(f"Requires-Dist: {line}\n" for line in (*requirements, "absent; extra == 's3'"))
        self.unpack(publish(directory / "clone", "ringrift-cluster", "1", metadata))

    def unpack(self, wheel_path: Path) -> None:
        shutil.unpack_archive(wheel_path, self._site, "zip")

    def run(self, *arguments: str) -> None:
        with pytest.MonkeyPatch.context() as monkeypatch:
            monkeypatch.setattr(sys, "prefix", str(self._directory / "env"))
            libraries._main(list(arguments))

    def list_libraries(self) -> set[str]:
        return {path.stem for path in self._site.glob("*.dist-info")} - {"ringrift_cluster-1"}


@pytest.fixture
def user_environment(release: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> UserEnvironment:
    for version in (PINNED_NUMPY, "99.0"):
        publish(tmp_path / "pypi", "numpy", version)
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    return UserEnvironment(tmp_path)


@pytest.mark.system
@pytest.mark.parametrize(
    ("driver", "gpu_libraries"),
    [
        ("580.65", {f"torch-{TORCH_VERSION}", "nvidia_cudnn_cu13-1"}),
        ("570.148", {f"torch-{CU126_VERSION}+cu126", "nvidia_cudnn_cu12-1"}),
    ],
)
def test_an_extra_replaces_the_cpu_build_with_a_working_gpu_build(
    user_environment: UserEnvironment,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    driver: str,
    gpu_libraries: set[str],
) -> None:
    simulate_nvidia_smi(tmp_path / "bin", driver, "8.9")
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "-1")
    user_environment.run("extra", "openspiel")
    assert user_environment.list_libraries() == {f"torch-{TORCH_VERSION}+cpu", f"numpy-{PINNED_NUMPY}"}

    monkeypatch.delenv("CUDA_VISIBLE_DEVICES")
    user_environment.run("extra", "openspiel")
    assert user_environment.list_libraries() == {*gpu_libraries, f"numpy-{PINNED_NUMPY}"}

    monkeypatch.setenv("TORCH_FAILING_STEP", "backward")
    with pytest.raises(ServiceFailed, match="GPU"):
        user_environment.run("extra", "openspiel")


@pytest.mark.system
def test_a_cuda_build_of_an_older_torch_release_is_kept_while_the_gpus_are_hidden(
    user_environment: UserEnvironment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    simulate_nvidia_smi(tmp_path / "bin", "570.148", "8.9")
    user_environment.run("extra", "openspiel")

    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "-1")
    user_environment.run("extra", "openspiel")
    assert f"torch-{CU126_VERSION}+cu126" in user_environment.list_libraries()
    (constraints := tmp_path / "env/constraints.txt").write_text(PINS)
    user_environment.run("gpu-torch")
    assert f"torch=={CU126_VERSION}" in constraints.read_text().splitlines()


@pytest.mark.system
@pytest.mark.parametrize(
    ("pinned", "installed", "gpus", "expected"),
    [
        (TORCH_VERSION, f"{CU126_VERSION}+cpu", "", f"{TORCH_VERSION}+cpu"),
        (TORCH_VERSION, CU126_VERSION, None, TORCH_VERSION),
        ("2.13.0", "2.14.1", None, "2.14.1"),  # Release 0.8.0 has chosen this version for a driver with CUDA 13.
        ("99.0", TORCH_VERSION, None, "99.0"),
    ],
)
def test_an_outdated_torch_is_replaced_but_an_earlier_release_keeps_a_newer_one(
    release: Path, tmp_path: Path, pinned: str, installed: str, gpus: str | None, expected: str
) -> None:
    simulate_nvidia_smi(tmp_path / "bin", "580.65", "8.9")
    lend_pip(tmp_path / "env")
    (site,) = tmp_path.glob("env/lib/python3*/site-packages")
    shutil.unpack_archive(publish(tmp_path / "earlier", "torch", installed, "", {"torch.py": FAKE_TORCH}), site, "zip")
    needs = "Provides-Extra: workloads\nRequires-Dist: torch; extra == 'workloads'\n"
    wheel_path = publish(tmp_path, "release", "2", needs, {PINS_FILE: f"torch=={pinned}\n"})
    VirtualEnvironment(tmp_path / "env", gpus, lambda line: None).install(wheel_path, "workloads")
    assert [path.stem for path in site.glob("torch-*")] == [f"torch-{expected}"]


@pytest.mark.system
def test_without_a_gpu_the_cuda_build_is_installed_only_deliberately(
    user_environment: UserEnvironment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "-1")
    shutil.rmtree(tmp_path / "cpu")
    with raises_with(ServiceFailed, libraries.CUDA_TORCH_BYTES // 10**9) as failure:
        user_environment.run("extra", "openspiel")
    assert user_environment.list_libraries() == set()

    suggested_command = str(failure.value).splitlines()[-1]
    subprocess.run(shlex.split(suggested_command), check=True)
    user_environment.run("extra", "openspiel")
    assert user_environment.list_libraries() >= {f"torch-{TORCH_VERSION}", f"numpy-{PINNED_NUMPY}"}


@pytest.mark.system
def test_a_fleet_node_without_a_cpu_build_gets_the_build_of_pypi(release: Path, tmp_path: Path) -> None:
    shutil.rmtree(tmp_path / "cpu")
    lend_pip(tmp_path / "env")
    VirtualEnvironment(tmp_path / "env", "", lambda line: None).install(release, "workloads")
    assert [path.stem for path in tmp_path.glob("env/lib/*/*/torch-*")] == [f"torch-{TORCH_VERSION}"]


@pytest.mark.system
def test_gpu_torch_installs_the_cuda_libraries(user_environment: UserEnvironment, tmp_path: Path) -> None:
    simulate_nvidia_smi(tmp_path / "bin", "570.148", "8.9")
    user_environment.run("gpu-torch")
    assert user_environment.list_libraries() == {f"torch-{CU126_VERSION}+cu126", "nvidia_cudnn_cu12-1"}


@pytest.mark.parametrize(
    ("extra", "gpus", "free_bytes", "value"),
    [
        ("openspeil", ["8.9"], 10**11, "openspeil"),
        ("openspiel", [], 10**11, "nvidia-smi"),
        ("openspiel", ["8.9"], libraries.CPU_TORCH_BYTES, libraries.CUDA_TORCH_BYTES // 10**6),
    ],
)
def test_an_unknown_extra_a_failed_driver_or_a_small_disk_installs_nothing(
    user_environment: UserEnvironment,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    extra: str,
    gpus: list[str],
    free_bytes: int,
    value: object,
) -> None:
    simulate_nvidia_smi(tmp_path / "bin", "580.65", *gpus)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=free_bytes))
    with raises_with(ServiceFailed, value):
        user_environment.run("extra", extra)
    assert user_environment.list_libraries() == set()


def test_the_extras_of_the_real_release_name_only_other_packages() -> None:
    requirements = VirtualEnvironment(Path(sys.prefix), None)._list_requirements_of_extras(["openspiel"])
    names = {Requirement(requirement).name for requirement in requirements}
    assert names >= {"torch", "numba", "onnxruntime", "open-spiel"}
    assert "ringrift-cluster" not in names


@pytest.mark.system
def test_a_release_carries_the_tested_versions() -> None:
    with zipfile.ZipFile(io.BytesIO(wheel.build_wheel_from_running_code().data)) as archive:
        assert archive.read(PINS_FILE) == (Path(__file__).parents[3] / "constraints.txt").read_bytes()


def test_a_credential_in_the_package_is_not_sent_to_machines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "executors").mkdir()
    (tmp_path / "executors/programs.env").write_text("PASSWORD=hunter2")
    monkeypatch.setattr("executors.__file__", str(tmp_path / "executors/__init__.py"))
    with pytest.raises(wheel.WheelUnavailable, match=r"executors/programs\.env"):
        wheel.build_wheel_from_running_code()


def test_the_installer_runs_before_any_library_is_installed(tmp_path: Path) -> None:
    command = [sys.executable, "-S", "-m", libraries.__name__, "gpu-torch"]
    root = Path(__file__).parents[3]
    assert subprocess.run(command, cwd=root, env={"PATH": str(tmp_path)}, check=False).returncode == 0


def test_only_regular_files_inside_an_archive_are_extracted(tmp_path: Path) -> None:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        link = tarfile.TarInfo("link")
        link.type, link.linkname = tarfile.SYMTYPE, ".."
        for member in (link, tarfile.TarInfo("../outside"), tarfile.TarInfo("package/module.py")):
            archive.addfile(member, io.BytesIO())
    wheel._extract_files(packed.getvalue(), tmp_path / "tree")
    assert {path.name for path in tmp_path.rglob("*")} == {"tree", "package", "module.py"}


@pytest.mark.long("test-slow")
def test_an_environment_of_empty_files_is_repaired(release: Path, tmp_path: Path) -> None:
    environment = VirtualEnvironment(tmp_path / "env", "", lambda line: None)
    environment.install(release, "workloads")
    for path in (tmp_path / "env").rglob("*"):
        if path.is_file() and not path.is_symlink():
            path.write_bytes(b"")
    assert environment.unregister_damaged_packages()
    environment.install(release, "workloads")
    assert [path.read_text() for path in tmp_path.glob("env/lib/*/*/torch.py")] == [FAKE_TORCH]
    assert [path.stem for path in tmp_path.glob("env/lib/*/*/nvidia_ml_py*")] == ["nvidia_ml_py-1"]
    assert not environment.unregister_damaged_packages()


def test_only_packages_that_have_lost_data_are_unregistered(tmp_path: Path) -> None:
    site = tmp_path / "lib/python3.11/site-packages"
    records = {"damaged": "emptied,,9", "first": "shared,,9", "second": "shared,,0", "trimmed": "deleted,,9"}
    for name, record in records.items():
        (site / f"{name}.dist-info").mkdir(parents=True)
        (site / f"{name}.dist-info/RECORD").write_text(record)
    (site / "emptied").touch()
    (site / "shared").touch()
    assert VirtualEnvironment(tmp_path, "", lambda line: None).unregister_damaged_packages()
    assert {path.stem for path in site.glob("*.dist-info")} == {"first", "second", "trimmed"}


def test_only_an_unfinished_or_damaged_interpreter_is_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    downloads = []

    def download(files: object, prefix: Path) -> None:
        downloads.append({path.name for path in prefix.iterdir()})
        (prefix / "bin").mkdir()
        (prefix / "bin/python3").write_text("#!/bin/sh\n")
        (prefix / "bin/python3").chmod(0o755)
        if len(downloads) == 1:
            raise ServiceFailed("no network")

    # The interpreter of an earlier release must stay, although this one does not even start.
    earlier = tmp_path / "n" / private_python.EARLIER_DIRECTORY
    earlier.mkdir(parents=True)
    (earlier / private_python.COMPLETE).touch()
    monkeypatch.setattr(private_python, "_download_python", download)
    with pytest.raises(ServiceFailed, match="--python"):
        private_python.ensure_python_installed({}, str(tmp_path), "n")
    for _ in range(2):
        private_python.ensure_python_installed({}, str(tmp_path), "n")
    assert downloads == [{private_python.UNFINISHED}] * 2
    (tmp_path / "n" / private_python.DIRECTORY / "bin/python3").write_text("")
    private_python.ensure_python_installed({}, str(tmp_path), "n")
    assert downloads == [{private_python.UNFINISHED}] * 3
    assert [path.name for path in earlier.iterdir()] == [private_python.COMPLETE]

    foreign = tmp_path / "other" / private_python.DIRECTORY / "notes"
    foreign.parent.mkdir(parents=True)
    foreign.touch()
    with raises_with(ServiceFailed, foreign.parent):
        private_python.ensure_python_installed({}, str(tmp_path), "other")
    assert foreign.exists()


@pytest.mark.system
def test_an_installation_reports_its_steps_and_only_a_failure_shows_pips_output(release: Path, tmp_path: Path) -> None:
    lend_pip(tmp_path / "env")
    steps: list[str] = []
    environment = VirtualEnvironment(tmp_path / "env", "", steps.append)
    environment.install(release, "")
    assert len(steps) == 1
    requirement = "Requires-Dist: unpublished-library\n"
    with pytest.raises(ServiceFailed, match="unpublished-library"):
        environment.install(publish(tmp_path, "release", "2", requirement, {PINS_FILE: ""}), "")
    assert len(steps) == 2


def test_the_learner_is_refused_before_any_download_if_its_libraries_lack_the_python(tmp_path: Path) -> None:
    packages = tmp_path / f"lib/python3.{libraries.MAX_MINOR_OF_TORCH_EXTRAS + 1}/site-packages"
    (release := packages / "ringrift_cluster-1.0.dist-info").mkdir(parents=True)
    (release / "METADATA").write_text("Name: ringrift-cluster\nRequires-Dist: onnx; extra == 'openspiel'\n")
    (pins := tmp_path / "pins.txt").write_text(PINS)
    reports: list[str] = []
    with pytest.raises(ServiceFailed, match=f"Python 3.{libraries.MAX_MINOR_OF_TORCH_EXTRAS}"):
        libraries.VirtualEnvironment(tmp_path, "-1", reports.append).install_extras(["openspiel"], pins)
    assert reports == []


@pytest.mark.parametrize("python", [">=3.14", ">=3.14,<3.16", "<3.16,>=3.14"])
@pytest.mark.parametrize(("minor", "is_too_old"), [(13, True), (14, False)])
def test_the_oldest_python_of_a_release_is_read_from_any_range(
    python: str, minor: int, is_too_old: bool, tmp_path: Path
) -> None:
    (tmp_path / f"lib/python3.{minor}").mkdir(parents=True)
    wheel_data = wheels.write_wheel(tmp_path, "release", "1", python=python).read_bytes()
    assert libraries.is_environment_too_old(tmp_path, wheel_data) == is_too_old

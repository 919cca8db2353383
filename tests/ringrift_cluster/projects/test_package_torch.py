"""Every supported GPU gets a torch that can use it. The indexes imitate the releases that the published ones have."""

from __future__ import annotations

import os
import platform
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from executors.machine import torch_builds
from executors.packages import lock_file, torch_installation
from executors.packages.environment_store import EnvironmentStore
from executors.packages.torch_installation import GpuDriver
from executors.packages.uv_runner import PackageError
from executors.storage import packed_tree
from ringrift_cluster.projects.code_versions import PackedCodeVersion
from tests.executors.packages.trees import run_script
from tests.ringrift_cluster.projects.test_package_resolution import Checkout
from tests.support.selection import UNSUPPORTED
from tests.support.wheels import configure_air_gapped_machine, write_wheel

pytestmark = [pytest.mark.system, pytest.mark.skipif(sys.platform != "linux", reason=f"{UNSUPPORTED}needs Linux")]

PYPI = {"2.10.0": 12, "2.13.0": 13, "2.14.1": 13, "2.16.0": 13}
BUILDS = {"cu126": ("2.10.0", "2.14.1"), "cu129": ("2.13.0",), "cu130": ("2.10.0", "2.16.0"), "cpu": tuple(PYPI)}
#: The CUDA version of the driver, the compute capability and the processor.
MACHINES = {
    "cpu": ("", None, "x86_64"),
    "rtx4090": ("13.0", (8, 9), "x86_64"),
    "rtx4090-570": ("12.8", (8, 9), "x86_64"),
    "rtx5090-570": ("12.8", (12, 0), "x86_64"),
    "v100": ("13.0", (7, 0), "x86_64"),
    "gh200": ("13.0", (9, 0), "aarch64"),
}


def publish_torch(folder: Path, version: str, cuda: int) -> None:
    write_wheel(folder, "torch", version, ["dice", *([f"nvidia-cudnn-cu{cuda}"] if cuda else [])])
    write_wheel(folder, "torchvision", format_torchvision_version(version), ["torch>=2.10"])


def format_torchvision_version(torch_version: str) -> str:
    _, minor, rest = torch_version.split(".")
    return f"0.{int(minor) + 15}.{rest}"


def publish_builds(folder: Path, *labels: str) -> None:
    for label in labels:
        for version in BUILDS[label]:
            publish_torch(folder, f"{version}+{label}", 0 if label == "cpu" else int(label[2:4]))


@pytest.fixture
def checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Checkout:
    """The checkout of a machine that reaches only PyPI."""
    wheels = configure_air_gapped_machine(tmp_path, monkeypatch)
    for version, cuda in PYPI.items():
        publish_torch(wheels, version, cuda)
    for name in ("dice", "nvidia-cudnn-cu12", "nvidia-cudnn-cu13"):
        write_wheel(wheels, name, "1")
    return Checkout(tmp_path, wheels)


def pack(checkout: Checkout, requirements: str) -> PackedCodeVersion:
    checkout.write("requirements.txt", requirements)
    return checkout.pack()


def install(packed: PackedCodeVersion, machine: str) -> dict[str, str]:
    """Return the versions of the packages that a machine installs."""
    cuda, capability, architecture = MACHINES[machine]
    packed_tree.unpack_source_tree(packed.file, tree := packed.file.with_name(machine))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(torch_builds, "query_cuda_version_and_capabilities", lambda _: ("", [capability] * bool(cuda)))
        patch.setattr(torch_installation, "platform", SimpleNamespace(machine=lambda: architecture))
        EnvironmentStore(tree.with_name("store"), GpuDriver(cuda)).install_locked_packages(tree, os.environ)
    records = tree.glob(".venv/base/lib/*/site-packages/*.dist-info")
    versions = dict(path.stem.split("-") for path in records)
    assert run_script(tree, "torch")[0] == versions["torch"]
    return versions


@pytest.mark.parametrize(
    ("machine", "version", "libraries"),
    [
        ("cpu", "2.16.0+cpu", []),
        ("rtx4090", "2.16.0", ["nvidia_cudnn_cu13"]),
        ("gh200", "2.16.0", ["nvidia_cudnn_cu13"]),
        ("rtx4090-570", "2.14.1+cu126", ["nvidia_cudnn_cu12"]),
        ("v100", "2.14.1+cu126", ["nvidia_cudnn_cu12"]),
        ("rtx5090-570", "2.13.0+cu129", ["nvidia_cudnn_cu12"]),
    ],
)
def test_without_a_pin_each_machine_gets_its_newest_torch(
    checkout: Checkout, machine: str, version: str, libraries: list[str]
) -> None:
    packed = pack(checkout, "torchvision\n")
    assert not [note for note in packed.notes if "torch" in note]
    publish_builds(checkout.wheels, *BUILDS)
    write_wheel(checkout.wheels, "dice", "2")
    expected = {"torch": version, "torchvision": format_torchvision_version(version)}
    expected |= dict.fromkeys(["dice", *libraries], "1")
    assert install(packed, machine) == expected


@pytest.mark.parametrize("machine", ["rtx4090-570", "rtx5090-570", "v100"])
def test_a_machine_that_reaches_only_pypi_gets_its_last_release_for_cuda_12(checkout: Checkout, machine: str) -> None:
    assert install(pack(checkout, "torch\n"), machine) == {"torch": "2.10.0", "dice": "1", "nvidia_cudnn_cu12": "1"}


def test_an_edit_keeps_the_other_packages_equal_for_all_versions_of_torch(checkout: Checkout) -> None:
    first = pack(checkout, "torch\n")
    write_wheel(checkout.wheels, "dice", "2")
    checkout.write("requirements.txt", "torch\ndice\n")
    lock = checkout.pack(first.lock).lock
    assert lock_file.list_torch_versions(lock) == set(PYPI)
    packages = [package for resolution in lock.resolutions.values() for package in resolution["packages"]]
    assert {package["version"] for package in packages if package["name"] == "dice"} == {"1"}


@pytest.mark.parametrize("requirement", ["torch==2.16.0", "torch>=2.15", "torchvision==0.31.0"])
def test_a_pin_is_kept_and_the_machines_that_it_excludes_are_named(checkout: Checkout, requirement: str) -> None:
    packed = pack(checkout, requirement)
    assert any("V100" in note and "580" in note and "<2.15" in note for note in packed.notes)
    publish_builds(checkout.wheels, *BUILDS)
    assert install(packed, "rtx4090")["torch"] == "2.16.0"
    with pytest.raises(PackageError, match=r"<2\.15"):
        install(packed, "v100")


@pytest.mark.parametrize(
    ("machine", "version"),
    [
        ("gh200", "2.10.0+cu130"),
        ("rtx4090", "2.10.0+cu130"),
        ("cpu", "2.10.0+cu130"),
        ("rtx4090-570", "2.10.0"),
        ("v100", "2.10.0"),
    ],
)
def test_a_named_build_is_kept_wherever_it_can_run(checkout: Checkout, machine: str, version: str) -> None:
    publish_builds(index := checkout.wheels.with_name("cu130"), "cu130")
    packed = pack(checkout, f"--find-links {index}\ntorch==2.10.0+cu130\n")
    publish_builds(checkout.wheels, "cpu", "cu126")
    assert install(packed, machine)["torch"] == version


@pytest.mark.parametrize("requirement", ["torch==2.10.0", "torch==2.10.0+cpu"])
def test_a_gpu_never_gets_a_build_without_cuda(checkout: Checkout, requirement: str) -> None:
    publish_builds(checkout.wheels, "cpu")
    packed = pack(checkout, requirement)
    assert install(packed, "rtx4090") == {"torch": "2.10.0", "dice": "1", "nvidia_cudnn_cu12": "1"}
    with pytest.raises(PackageError, match="cu130"):  # PyPI's wheel of this release for ARM has no CUDA.
        install(packed, "gh200")


def test_a_lock_of_the_user_pins_torch(checkout: Checkout) -> None:
    resolution = pack(checkout, "torch\n").lock.resolutions[""]
    wheels = {package["name"]: package["wheels"][0] for package in resolution["packages"]}
    tables = (
        f"[[packages]]\nname = {name!r}\nversion = {wheel['path'].split('-')[1]!r}\n"
        f"wheels = [{{ url = {(checkout.wheels / wheel['path']).as_uri()!r}, hashes = {{}} }}]\n"
        for name, wheel in wheels.items()
    )
    checkout.write("pylock.toml", 'lock-version = "1.0"\ncreated-by = "uv"\n' + "".join(tables))
    checkout.use("pylock.toml")
    packed = checkout.pack()
    assert list(packed.lock.resolutions) == [""]
    assert any("V100" in note for note in packed.notes)


@pytest.mark.parametrize(("requirement", "python"), [("torch", "3.14"), ("torch==2.16.0", "3.15")])
def test_the_chosen_python_has_wheels_of_every_version_of_torch(
    checkout: Checkout, requirement: str, python: str
) -> None:
    (empty_index := checkout.wheels.with_name("index")).mkdir()
    Path(os.environ["PIP_CONFIG_FILE"]).write_text(
        f"[global]\nindex-url = {empty_index.as_uri()}\nfind-links = {checkout.wheels}\n"
    )
    for wheel in checkout.wheels.glob("torch-2.1[034]*"):
        wheel.rename(wheel.with_name(wheel.name.replace("py3-none-any", f"cp314-cp314-linux_{platform.machine()}")))
    assert pack(checkout, requirement).lock.python.startswith(f">={python}.")

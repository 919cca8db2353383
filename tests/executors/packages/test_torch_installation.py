"""Each node installs the locked version of torch in the build that its driver can run."""

from __future__ import annotations

import platform
import subprocess
import sys
from pathlib import Path

import pytest

from executors.machine import torch_builds
from executors.packages.environment_store import EnvironmentStore
from executors.packages.torch_installation import GpuDriver
from executors.packages.uv_runner import PackageError, UvRunner
from tests.executors.packages.trees import install_tree, run_script
from tests.support.selection import UNSUPPORTED
from tests.support.wheels import write_wheel

pytestmark = [pytest.mark.system, pytest.mark.skipif(sys.platform != "linux", reason=f"{UNSUPPORTED}needs Linux")]

NO_GPU, OLD_DRIVER, NEW_DRIVER = GpuDriver(), GpuDriver("12.4", "GPU-1"), GpuDriver("13.0", "GPU-1")
LOCK = ("torch==2.14 ; sys_platform == 'linux'", "torchvision==0.9")


@pytest.fixture(autouse=True)
def capabilities(monkeypatch: pytest.MonkeyPatch) -> list[tuple[int, int]]:
    gpus = [(8, 0)]
    monkeypatch.setattr(torch_builds, "query_cuda_version_and_capabilities", lambda _: ("", gpus))
    return gpus


def publish_builds(wheels: Path, *labels: str) -> None:
    """The label `` is PyPI's build, which needs CUDA 13."""
    for label in labels:
        libraries = {"+cpu": [], "+cu126": ["nvidia-cudnn-cu12==9"]}.get(label, ["nvidia-cudnn-cu13==9"])
        write_wheel(wheels, "torch", f"2.14{label}", libraries)
        write_wheel(wheels, "torchvision", f"0.9{label}", ["torch==2.14"])
    for cuda in (12, 13):
        write_wheel(wheels, f"nvidia-cudnn-cu{cuda}", "9")


def install_and_read_builds(folder: Path, driver: GpuDriver) -> tuple[str, str]:
    tree = install_tree(EnvironmentStore(folder / "environments", driver), f"tree{driver.cuda}", *LOCK)
    return run_script(tree, "torch")[0], run_script(tree, "torchvision")[0]


def test_one_lock_gives_each_driver_its_build(wheels: Path, tmp_path: Path) -> None:
    publish_builds(wheels, "", "+cpu", "+cu126")
    assert install_and_read_builds(tmp_path, NO_GPU) == ("2.14+cpu", "0.9+cpu")
    assert install_and_read_builds(tmp_path, OLD_DRIVER) == ("2.14+cu126", "0.9+cu126")
    assert install_and_read_builds(tmp_path, NEW_DRIVER) == ("2.14", "0.9")


@pytest.mark.skipif(platform.machine() != "x86_64", reason=f"{UNSUPPORTED}the builds for Arm have no such GPU")
def test_an_old_gpu_gets_a_build_that_has_its_kernels(
    wheels: Path, tmp_path: Path, capabilities: list[tuple[int, int]]
) -> None:
    publish_builds(wheels, "", "+cu126", "+cu132")
    capabilities[:] = [(7, 0)]
    assert install_and_read_builds(tmp_path, NEW_DRIVER)[0] == "2.14+cu126"


def test_pypis_build_serves_a_cpu_but_not_an_old_driver(wheels: Path, tmp_path: Path) -> None:
    publish_builds(wheels, "")
    assert install_and_read_builds(tmp_path, NO_GPU) == ("2.14", "0.9")
    with pytest.raises(PackageError, match="cu126"):
        install_and_read_builds(tmp_path, OLD_DRIVER)


def test_a_gpu_never_gets_the_cpu_build(wheels: Path, tmp_path: Path) -> None:
    publish_builds(wheels, "+cpu")
    with pytest.raises(PackageError, match="cu132"):
        install_and_read_builds(tmp_path, NEW_DRIVER)


def test_a_build_for_other_hardware_is_kept(wheels: Path, tmp_path: Path) -> None:
    publish_builds(wheels, "+cpu", "+rocm7")
    tree = install_tree(EnvironmentStore(tmp_path / "environments", NO_GPU), "tree", "torch==2.14+rocm7")
    assert run_script(tree, "torch")[0] == "2.14+rocm7"


def test_pytorchs_index_is_asked_for_a_build_that_the_mirror_lacks(
    wheels: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    publish_builds(wheels, "")
    publish_builds(tmp_path / "cu126", "+cu126")
    (tmp_path / "empty").mkdir()
    (tmp_path / "pip.conf").write_text(
        f"[global]\nindex-url = {(tmp_path / 'empty').as_uri()}\nfind-links = {wheels}\n"
    )
    run_uv = UvRunner.run

    def run_with_local_backend(runner: UvRunner, *arguments: str, stdin: str = "") -> str:
        if "--torch-backend" in arguments:
            subprocess.run([sys.executable, "-m", "uv", *arguments, "--help"], check=True, stdout=subprocess.DEVNULL)
            position = arguments.index("--torch-backend")
            backend_dir = str(tmp_path / arguments[position + 1])
            arguments = (*arguments[:position], "--find-links", backend_dir, *arguments[position + 2 :])
        return run_uv(runner, *arguments, stdin=stdin)

    monkeypatch.setattr(UvRunner, "run", run_with_local_backend)
    assert install_and_read_builds(tmp_path, OLD_DRIVER)[0] == "2.14+cu126"

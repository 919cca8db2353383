"""A node that has a GPU's device file but cannot load NVML reports a fault."""

from __future__ import annotations

import os
from pathlib import Path

import pynvml
import pytest

from executors.machine.gpu import device_files
from executors.machine.gpu.device_files import MISSING_LIBRARY_FAULT
from executors.machine.gpu.grant import AllowedGpuScanner, GpuAllowlist
from executors.machine.gpu.nvml import NvmlScanner
from ringrift_cluster.node.doctor import gpus
from statemachine.conditions import Severity
from statemachine.types import Gpu, PeerFacts
from tests.executors.nvml import Driver
from tests.support.gpu_cards import L4, build_nvml_script

FAULTY_PLACEHOLDER = (Gpu("unseen", fault=MISSING_LIBRARY_FAULT),)


def fail_to_load_library() -> None:
    raise pynvml.NVMLError(pynvml.NVML_ERROR_LIBRARY_NOT_FOUND)


@pytest.fixture
def devices(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The empty /dev of a machine without the NVML library."""
    directory = tmp_path / "dev"
    directory.mkdir()
    monkeypatch.setattr(device_files, "DEVICE_DIRECTORY", directory)
    monkeypatch.setattr(pynvml, "nvmlInit", fail_to_load_library)
    return directory


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        (["nvidia0", "nvidiactl"], FAULTY_PLACEHOLDER),
        (["nvidia13"], FAULTY_PLACEHOLDER),
        (["nvidiactl", "nvidia-uvm", "nvidia-modeset", "nvidia-nvswitch0"], ()),
        ([], ()),
    ],
)
def test_a_missing_library_is_a_fault_only_beside_a_gpu(
    devices: Path, names: list[str], expected: tuple[Gpu, ...]
) -> None:
    for name in names:
        (devices / name).touch()
    assert NvmlScanner().scan().gpus == expected


def test_a_device_that_is_denied_to_the_node_is_no_fault(devices: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (devices / "nvidia0").touch()
    monkeypatch.setattr(os, "access", lambda path, mode: False)  # File permissions would not stop root.
    assert NvmlScanner().scan().gpus == ()


@pytest.mark.parametrize(
    ("setting", "visible", "expected"),
    [
        ("none", None, ()),
        ("all", "", ()),
        ("all", "-1", ()),
        ("all", "NoDevFiles", ()),
        ("all", "0", FAULTY_PLACEHOLDER),
        ("1", None, FAULTY_PLACEHOLDER),
    ],
)
def test_a_node_that_was_told_to_use_no_gpu_reports_no_fault(
    devices: Path, setting: str, visible: str | None, expected: tuple[Gpu, ...]
) -> None:
    (devices / "nvidia0").touch()
    environment = {} if visible is None else {"CUDA_VISIBLE_DEVICES": visible}
    scanner = AllowedGpuScanner(NvmlScanner(), GpuAllowlist.from_setting_and_environment(setting, environment))
    assert scanner.scan().gpus == expected


def test_the_fault_ends_when_the_library_appears(
    devices: Path, driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    (devices / "nvidia0").touch()
    scanner = NvmlScanner()
    assert scanner.scan().gpus == FAULTY_PLACEHOLDER
    driver.plays(*build_nvml_script(L4))
    monkeypatch.setattr(pynvml, "nvmlInit", lambda: pynvml.nvmlInitWithFlags(0))
    assert [(gpu.name, gpu.fault) for gpu in scanner.scan().gpus] == [(L4.name, "")]
    scanner.close()


async def test_doctor_fails_with_the_fix_for_a_missing_library() -> None:
    check, *_ = await gpus.check_gpus(PeerFacts(gpus=FAULTY_PLACEHOLDER), None)
    assert (check.severity, check.remedy) == (Severity.FAILED, gpus.LIBRARY_FIX)

"""The choice of a torch build, with simulated drivers."""

from __future__ import annotations

import importlib.metadata
from pathlib import Path

import pytest

from executors.machine import torch_builds
from executors.machine.torch_builds import (
    DriverQueryError,
    NoTorchBuildError,
    choose_torch_build,
    query_cuda_version_and_capabilities,
)
from tests.support.nvidia_smi import simulate_nvidia_smi
from tests.support.selection import UNSUPPORTED


@pytest.mark.parametrize(
    ("cuda", "capabilities", "architecture", "build"),
    [
        ("", [], "x86_64", "cpu"),
        ("13.0", [(8, 9)], "x86_64", "cu132"),
        ("13.2", [(12, 0), (7, 5)], "x86_64", "cu132"),
        ("14.0", [(12, 1)], "x86_64", "cu132"),
        ("12.8", [(8, 9)], "x86_64", "cu126"),
        ("12.0", [], "x86_64", "cu126"),
        ("13.0", [(7, 0)], "x86_64", "cu126"),
        ("13.0", [(6, 1), (8, 6)], "x86_64", "cu126"),
        ("12.9", [(12, 0)], "x86_64", "cu129"),
        ("12.8", [(10, 0), (8, 9)], "x86_64", "cu129"),
        ("13.0", [(11, 0)], "aarch64", "cu132"),
        ("12.4", [(9, 0)], "aarch64", "cu126"),
        ("13.0", [(9, 0)], "aarch64", "cu132"),
    ],
)
def test_the_build_matches_driver_and_gpus(cuda, capabilities, architecture, build):
    assert choose_torch_build(cuda, capabilities, architecture).name == build


@pytest.mark.parametrize(
    ("cuda", "capabilities", "architecture", "fix"),
    [
        ("11.8", [(8, 0)], "x86_64", "525"),
        ("12.8", [(10, 0)], "aarch64", "580"),
        ("12.6", [(8, 7)], "aarch64", "CUDA_VISIBLE_DEVICES"),
        ("13.0", [(6, 1), (12, 0)], "x86_64", "CUDA_VISIBLE_DEVICES"),
        ("14.0", [(13, 0)], "x86_64", "CUDA_VISIBLE_DEVICES"),
        ("11.4", [(3, 7)], "x86_64", "CUDA_VISIBLE_DEVICES"),
        ("13.0", [(7, 5)], "aarch64", "CUDA_VISIBLE_DEVICES"),
        ("12.4", [], "ppc64le", "CUDA_VISIBLE_DEVICES"),
    ],
)
def test_a_machine_without_a_build_is_told_the_fix(cuda, capabilities, architecture, fix):
    with pytest.raises(NoTorchBuildError, match=fix):
        choose_torch_build(cuda, capabilities, architecture)


@pytest.mark.parametrize(
    ("version", "machine", "labels"),
    [
        ("2.16.0", (13, ((8, 9),), "x86_64"), ["", "cu132", "cu130"]),
        ("2.99.0", (13, ((8, 9),), "x86_64"), ["", "cu132", "cu130"]),
        ("2.16.0", (12, ((8, 9),), "x86_64"), []),
        ("2.16.0+cpu", (13, ((7, 0),), "x86_64"), []),
        ("2.14.1", (13, ((7, 0),), "x86_64"), ["cu126"]),
        ("2.13.0", (12, ((12, 0),), "x86_64"), ["cu129"]),
        ("2.10.0", (13, ((7, 0),), "x86_64"), ["", "cu126", "cu128"]),
        ("2.11.0+cu128", (13, ((7, 0),), "x86_64"), ["cu126"]),
        ("2.10.0", (13, ((9, 0),), "aarch64"), ["cu130", "cu126", "cu128"]),
        ("2.10.0+cu126", (13, ((9, 0),), "aarch64"), ["cu126", "cu130", "cu128"]),
        ("2.11.0", (13, ((9, 0),), "aarch64"), ["", "cu130", "cu126", "cu128"]),
        ("2.5.1+cu121", (13, ((8, 6),), "x86_64"), ["cu121", "", "cu124", "cu118"]),
        ("2.5.1+cu121", (13, ((12, 0),), "x86_64"), []),
        ("2.16.0+rocm7", (13, ((8, 9),), "x86_64"), ["rocm7"]),
        ("1.12.1", (13, ((7, 0),), "x86_64"), [""]),
        ("2.16.0", (0, (), "x86_64"), ["cpu", ""]),
        ("2.16.0+cu130", (0, (), "x86_64"), ["cpu", "cu130", ""]),
    ],
)
def test_the_usable_builds_depend_on_the_release(version, machine, labels):
    assert torch_builds.list_usable_labels(version, torch_builds.GpuMachine(*machine)) == labels


@pytest.mark.parametrize("machine", torch_builds.GPU_FAMILIES.values(), ids=torch_builds.GPU_FAMILIES)
def test_the_build_of_a_node_is_usable_by_a_project(machine):
    build = choose_torch_build(str(machine.cuda_major), machine.capabilities, machine.architecture)
    assert build.name in torch_builds.list_usable_labels(build.version, machine)


@pytest.mark.parametrize(
    ("versions", "named", "omitted"),
    [
        (["2.16.0"], ["580", "V100", "B200", "<2.15", "<2.14"], ["GH200"]),
        (["2.14.1+cu126"], ["B200", "<2.14"], ["V100"]),
        (["2.5.1"], ["B200", "GH200", ">=2.7"], ["V100"]),
    ],
)
def test_the_gpus_that_a_pin_excludes_are_named_with_their_versions(versions, named, omitted):
    (note,) = torch_builds.describe_excluded_gpus(versions)
    assert [word for word in (*named, *omitted) if word in note] == named


@pytest.mark.parametrize("versions", [[], ["2.13.0"], ["2.16.0", "2.14.1", "2.13.0"], ["2.16.0+rocm7"]])
def test_versions_that_serve_every_gpu_get_no_note(versions):
    assert not torch_builds.describe_excluded_gpus(versions)


def test_the_table_describes_the_pinned_release():
    pins = (Path(__file__).parents[3] / "constraints.txt").read_text().splitlines()
    assert f"torch=={torch_builds.TORCH_VERSION}" in pins


def test_the_build_for_pypi_is_the_one_that_pypi_supplies():
    import torch

    if importlib.metadata.version("torch") != torch_builds.TORCH_VERSION or not torch.version.cuda:
        pytest.skip(f"{UNSUPPORTED}the installed torch is not PyPI's CUDA build of the pinned release")
    assert [build.pip_requirement for build in torch_builds.CUDA_BUILDS if build.is_on_pypi] == [
        f"torch=={torch.__version__}"
    ]


# The pinned release no longer lists cu129, whose kernels for x86-64 are those of cu130.
@pytest.mark.parametrize(("name", "cuda"), [("cu132", "13.2"), ("cu126", "12.6"), ("cu129", "13.0")])
def test_a_build_runs_on_the_gpus_that_torch_lists_for_it(name, cuda):
    import torch

    if torch.__version__.partition("+")[0] != torch_builds.TORCH_VERSION:
        pytest.skip("the installed torch is not the pinned release")
    (build,) = (build for build in torch_builds.CUDA_BUILDS if build.name == name)
    listed = torch.cuda.PYTORCH_RELEASES_CODE_CC[cuda]
    for architecture, kernels in build.kernels.items():
        assert set(kernels) == {divmod(code, 10) for code in listed[architecture]}
        # Only a CUDA 12 driver reports 10.1 for the GPU that later drivers call 11.0, and no GPU has 11.1.
        for device in set(range(30, 140)) - {101, *range(111, 120)}:
            is_supported = any(device in torch.cuda.DEVICE_REQUIREMENT[code] for code in listed[architecture])
            assert build.can_run_on_gpu(divmod(device, 10), architecture) == is_supported, (architecture, device)


@pytest.mark.parametrize(
    ("driver", "visible", "expected"),
    [
        ("580.65.06", None, ("13", [(6, 1), (12, 0)])),
        ("570.148.08", "1", ("12", [(12, 0)])),
        ("525.60.13", "GPU-0a", ("12", [(6, 1)])),
        ("580.65.06", "MIG-1234", ("13", [(6, 1), (12, 0)])),
        ("580.65.06", "", ("", [])),
        ("470.256.02", None, ("11", [])),
    ],
)
def test_the_driver_is_read_from_nvidia_smi(tmp_path, monkeypatch, driver, visible, expected):
    monkeypatch.setenv("PATH", str(simulate_nvidia_smi(tmp_path, driver, "6.1", "12.0")))
    assert query_cuda_version_and_capabilities(visible) == expected


def test_a_missing_driver_differs_from_a_broken_one(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(torch_builds, "WSL_NVIDIA_SMI", str(tmp_path / "absent"))
    assert query_cuda_version_and_capabilities() == ("", [])
    simulate_nvidia_smi(tmp_path, "580.65.06")
    with pytest.raises(DriverQueryError):
        query_cuda_version_and_capabilities()


def test_nvidia_smi_of_wsl_is_used_if_the_path_has_none(tmp_path, monkeypatch):
    wsl_directory = simulate_nvidia_smi(tmp_path / "wsl", "580.65.06", "8.9")
    monkeypatch.setattr(torch_builds, "WSL_NVIDIA_SMI", str(wsl_directory / "nvidia-smi"))
    monkeypatch.setenv("PATH", str(tmp_path))
    assert query_cuda_version_and_capabilities() == ("13", [(8, 9)])
    simulate_nvidia_smi(tmp_path, "570.148.08", "9.0")
    assert query_cuda_version_and_capabilities() == ("12", [(9, 0)])

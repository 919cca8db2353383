"""Which GPUs a node offers under CUDA_VISIBLE_DEVICES and its `gpus` setting, with a simulated driver."""

from __future__ import annotations

import random
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from executors.machine.gpu.grant import (
    AllowedGpuScanner,
    GpuAllowlist,
    parse_gpus_setting,
    query_gpu_uuids_in_cuda_order,
)
from executors.machine.gpu.nvml import PLACEHOLDER_UUID, NvmlScanner
from tests.executors.nvml import COMPILER, Driver

A, B, C, D = "GPU-aa11", "GPU-aa22", "GPU-cc33", "GPU-dd44"
EQUAL = tuple(f"device uuid={uuid}" for uuid in (A, B, C, D))
MIXED = (f"device uuid={A} name=T400", f"device uuid={B} name=H100")
DIVIDED = (f"device uuid={A} mig=1", f"part uuid=MIG-11 of={A}", f"part uuid=MIG-22 of={A}", f"device uuid={C}")

Granted = Callable[..., AllowedGpuScanner]


@pytest.fixture
def granted(driver: Driver) -> Iterator[Granted]:
    scanner = NvmlScanner()

    def make(
        visible: str | None, setting: str = "all", order: str = "", cuda: tuple[str, ...] = ()
    ) -> AllowedGpuScanner:
        environment = {"CUDA_DEVICE_ORDER": order} | ({} if visible is None else {"CUDA_VISIBLE_DEVICES": visible})
        return AllowedGpuScanner(
            scanner, GpuAllowlist.from_setting_and_environment(setting, environment), lambda: list(cuda)
        )

    yield make
    scanner.close()


def offered(scanner: AllowedGpuScanner) -> list[str]:
    scan = scanner.scan()
    assert set(scan.readings or ()) <= {gpu.uuid for gpu in scan.gpus}
    return [gpu.uuid for gpu in scan.gpus]


@pytest.mark.parametrize(
    ("visible", "expected"),
    [
        (None, [A, B, C, D]),
        ("0", [A]),
        ("3, 1,", [B, D]),
        ("1,1", [B]),
        (f"{C},0", [A, C]),
        ("GPU-d,GPU-AA2", [B, D]),
        ("0,2,-1,1", [A, C]),
        ("1,9,2", [B]),
        ("1,,2", [B]),
        ("2,GPU-aa,3", [C]),
        *((visible, []) for visible in ("", " ", "-1", "NoDevFiles", "all", "4", "GPU-", "GPU-ff", "²", "9" * 5000)),
    ],
    ids=lambda value: str(value)[:20],
)
def test_the_variable_is_read_as_cuda_reads_it(
    driver: Driver, granted: Granted, visible: str | None, expected: list[str]
) -> None:
    driver.plays(*EQUAL)
    assert offered(granted(visible)) == expected


@pytest.mark.parametrize(
    ("visible", "expected"),
    [
        ("MIG-22", ["MIG-22"]),
        ("MIG-1", ["MIG-11"]),
        (f"MIG-{A}/2/0", ["MIG-22"]),
        (f"MIG-{A}/7/0", []),
        (A, ["MIG-11", "MIG-22"]),
        ("0", ["MIG-11", "MIG-22"]),
        ("1", [C]),
    ],
)
def test_mig_instances_are_granted_by_name_or_with_their_device(
    driver: Driver, granted: Granted, visible: str, expected: list[str]
) -> None:
    driver.plays(*DIVIDED)
    assert offered(granted(visible)) == expected


def test_indexes_of_different_models_follow_cudas_order_and_are_never_guessed(driver: Driver, granted: Granted) -> None:
    driver.plays(*MIXED)
    assert offered(granted("0", cuda=(B, A))) == [B]
    assert offered(granted("0", order="PCI_BUS_ID", cuda=(B, A))) == [A]
    assert offered(granted(None, "0", cuda=(B, A))) == [A]
    assert offered(granted(B)) == [B]
    (placeholder,) = granted("0").scan().gpus
    assert (placeholder.uuid, "CUDA_DEVICE_ORDER" in placeholder.fault) == (PLACEHOLDER_UUID, True)


def test_indexes_count_only_devices_that_the_control_group_allows(driver: Driver, granted: Granted) -> None:
    driver.plays(f"device uuid={A} denied=1", f"device uuid={B}", f"device uuid={C}")
    assert offered(granted("0")) == [B]


def test_the_index_of_a_lost_device_does_not_pass_to_another(driver: Driver, granted: Granted) -> None:
    driver.plays(*EQUAL)
    scanner = granted("0")
    assert offered(scanner) == [A]
    driver.plays(*EQUAL[1:])
    assert [(gpu.uuid, bool(gpu.fault)) for gpu in scanner.scan().gpus] == [(A, True)]


@pytest.mark.parametrize(
    ("setting", "visible", "expected"),
    [
        ("1 3", None, [B, D]),
        (f"GPU-c,{A}", None, [A, C]),
        ("1,2", "2,3", [C]),
        ("1", "0", []),
        ("None", None, []),
        ("", "0", []),
        ("7,1", None, [B, PLACEHOLDER_UUID]),
    ],
)
def test_the_setting_narrows_the_grant_and_an_entry_without_a_device_is_a_fault(
    driver: Driver, granted: Granted, setting: str, visible: str | None, expected: list[str]
) -> None:
    driver.plays(*EQUAL)
    assert offered(granted(visible, setting)) == expected


def test_a_broken_driver_is_reported_unless_no_gpu_was_granted(driver: Driver, granted: Granted) -> None:
    driver.plays("driver gone")
    assert (offered(granted("0")), offered(granted(""))) == ([PLACEHOLDER_UUID], [])


@pytest.mark.parametrize("text", ["-1", "0-3", "cuda:0", "all,1", "1.0", "GPU-"])
def test_a_malformed_setting_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="nvidia-smi"):
        parse_gpus_setting(text)


def test_a_longer_variable_never_grants_less_and_each_entry_at_most_one_device(
    driver: Driver, granted: Granted
) -> None:
    driver.plays(*EQUAL)
    rng, words = random.Random(1), ("0", "1", "3", "8", "-1", "", " ", "x", "GPU-a", "GPU-c", B, "MIG-")
    for _ in range(100):
        entries = rng.choices(words, k=rng.randint(1, 5))
        shorter, longer = (set(offered(granted(",".join(part)))) for part in (entries[:-1], entries))
        assert shorter <= longer
        assert len(longer - shorter) <= 1


FAKE_CUDA = """
#include <stdlib.h>
#include <string.h>
int cuInit(unsigned flags) { return getenv("CUDA_VISIBLE_DEVICES") || getenv("FAKE_CUDA_FAILS") ? 100 : 0; }
int cuDeviceGetCount(int *count) { *count = 2; return 0; }
int cuDeviceGet(int *device, int index) { *device = 1 - index; return 0; }
int cuDeviceGetUuid(char *uuid, int device) { memset(uuid, 0x11 * device, 16); return 0; }
"""


@pytest.mark.skipif(COMPILER is None, reason="the simulated CUDA library needs a C compiler")
def test_cuda_is_asked_for_its_order_of_all_devices(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    command = [str(COMPILER), "-shared", "-fPIC", "-x", "c", "-o", str(tmp_path / "libcuda.so.1"), "-"]
    subprocess.run(command, input=FAKE_CUDA, text=True, check=True)
    monkeypatch.setenv("LD_LIBRARY_PATH", str(tmp_path))
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "1")
    assert query_gpu_uuids_in_cuda_order() == [
        "GPU-11111111-1111-1111-1111-111111111111",
        "GPU-00000000-0000-0000-0000-000000000000",
    ]
    monkeypatch.setenv("FAKE_CUDA_FAILS", "1")
    assert query_gpu_uuids_in_cuda_order() == []

"""The simulated cards, as the real NVML binding, the scanner and an SSH host see them."""

from __future__ import annotations

import contextlib
import io
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pynvml
import pytest

from executors.machine.gpu.nvml import NvmlScanner
from ringrift_cluster.extensions.ssh_hosts.nvidia_smi import parse_nvidia_smi
from ringrift_cluster.extensions.ssh_hosts.remote.server import HostServer
from tests.executors.nvml import Driver
from tests.support.gpu_cards import (
    CARDS,
    L4,
    MIB,
    Card,
    ComputeMode,
    build_nvml_script,
    format_card_uuid,
    simulate_gpu_machine,
)


@pytest.mark.parametrize("card", CARDS, ids=lambda card: card.label)
def test_the_binding_reads_each_card_exactly(driver: Driver, card: Card) -> None:
    driver.plays(*build_nvml_script(card))
    pynvml.nvmlInit()
    try:
        handle = pynvml.nvmlDeviceGetHandleByIndex(0)
        memory = pynvml.nvmlDeviceGetMemoryInfo(handle, version=pynvml.nvmlMemory_v2)
        assert pynvml.nvmlDeviceGetName(handle) == card.name
        assert (memory.total, memory.reserved) == (card.total_mib * MIB, card.reserved_mib * MIB)
        assert (memory.used, memory.free) == (card.used_mib * MIB, card.free_mib * MIB)
        assert pynvml.nvmlDeviceGetComputeMode(handle) == getattr(pynvml, f"NVML_COMPUTEMODE_{card.compute_mode.name}")
        assert pynvml.nvmlDeviceGetCudaComputeCapability(handle) == card.capability
        for kind, list_processes in (
            ("C", pynvml.nvmlDeviceGetComputeRunningProcesses),
            ("G", pynvml.nvmlDeviceGetGraphicsRunningProcesses),
        ):
            expected = {process.pid: process.used_mib * MIB for process in card.processes if kind in process.kind}
            assert {process.pid: process.usedGpuMemory for process in list_processes(handle)} == expected
    finally:
        pynvml.nvmlShutdown()


@pytest.mark.parametrize("card", CARDS, ids=lambda card: card.label)
def test_an_ssh_host_and_a_node_report_the_same_cards(
    driver: Driver, library: Path, card: Card, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shutil.copy(library, tmp_path)  # This saves compiling it again.
    for name, value in simulate_gpu_machine(tmp_path, card, card).items():
        monkeypatch.setenv(name, value)
    with contextlib.closing(NvmlScanner()) as scanner:
        node_scan = scanner.scan()
    output = HostServer(str(tmp_path / "root"), io.BytesIO()).query_gpus()["gpus"]
    host_scan = parse_nvidia_smi(output, card.host_ram_mib * MIB)
    expected = [(format_card_uuid(index), card.name, card.total_mib * MIB, "") for index in range(2)]
    for scan in (node_scan, host_scan):
        assert [(gpu.uuid, gpu.name, gpu.memory_bytes, gpu.fault) for gpu in scan.gpus] == expected
        assert scan.readings is not None
        exclusive = card.compute_mode is ComputeMode.EXCLUSIVE_PROCESS
        assert [reading.single_process for reading in scan.readings.values()] == [exclusive, exclusive]


@pytest.mark.system
def test_another_process_finds_the_cards_of_a_simulated_machine(tmp_path: Path) -> None:
    environment = os.environ | simulate_gpu_machine(tmp_path, L4, L4, machine=7)
    code = "from executors.machine.gpu.nvml import NvmlScanner; print(*(gpu.uuid for gpu in NvmlScanner().scan().gpus))"
    output = subprocess.check_output([sys.executable, "-c", code], env=environment, text=True, timeout=60)
    assert output.split() == [format_card_uuid(0, machine=7), format_card_uuid(1, machine=7)]

"""An agent on real cards: what the cluster learns about desktops and compute modes, and which jobs start."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from executors.agent.reconcile import ActionKind, StartCapacity, plan_job_actions
from executors.machine.gpu.nvml import NvmlScanner
from ringrift_cluster.extensions.ssh_hosts.nvidia_smi import parse_nvidia_smi
from statemachine.types import GpuSharing, Needs
from statemachine.work.eligibility import free_gpus
from tests.executors.agents import OPTIONS, AgentNode, run_agent_node, run_async_test
from tests.executors.nvml import Driver
from tests.support.gpu_cards import (
    DESKTOP,
    H100,
    RTX_4090,
    ComputeMode,
    GpuProcess,
    build_nvml_script,
    format_card_uuid,
)
from tests.support.memory_cluster import MemoryCluster
from tests.support.state_machine import add_work, assign_work, define_template, given, join_node
from tests.support.waiting import wait_until_async

GIB = 1 << 30
SCANNING_OPTIONS = replace(OPTIONS, gpu_scan_every_s=0.0)
FIRST_GPU = format_card_uuid(0)


def test_a_workstation_trains_beside_its_desktop_but_not_beside_a_notebook(tmp_path: Path, driver: Driver) -> None:
    async def go() -> None:
        driver.plays(*build_nvml_script(RTX_4090))
        async with run_agent_node(tmp_path / "n", options=SCANNING_OPTIONS) as node:
            cluster = node.cluster

            def can_train() -> bool:
                peer = cluster.state.peers["n1"]
                return bool(free_gpus(peer, "training", Needs(gpus=1), (), cluster.state.limits))

            await wait_until_async(lambda: cluster.state.peers["n1"].facts.gpus[0].foreign_bytes)
            await wait_until_async(can_train)
            assert cluster.state.peers["n1"].gpu_sharing == {FIRST_GPU: GpuSharing(2 * GIB)}
            notebook = GpuProcess("python", 5_000_009, 900)
            driver.plays(*build_nvml_script(replace(RTX_4090, processes=(*DESKTOP, notebook))))
            await wait_until_async(lambda: not can_train())
            driver.plays(*build_nvml_script(RTX_4090))
            await wait_until_async(can_train)

    run_async_test(go)


def test_the_cluster_knows_the_compute_mode_as_soon_as_the_node_joins(tmp_path: Path, driver: Driver) -> None:
    async def go() -> None:
        driver.plays(*build_nvml_script(H100))
        cluster = MemoryCluster()
        options = replace(SCANNING_OPTIONS, upkeep_every_s=3_600.0)
        node = AgentNode(cluster, tmp_path / "n", options=options)
        await node.wait_until_joined()
        gpu_sharing = cluster.state.peers["n1"].gpu_sharing
        await node.agent.stop()
        await node.task
        assert gpu_sharing == {FIRST_GPU: GpuSharing(single_process=True)}

    run_async_test(go)


@pytest.mark.parametrize(("single_process_gpus", "start_count"), [(frozenset(), 3), (frozenset({"gpu0"}), 1)])
def test_an_agent_starts_one_job_on_a_gpu_in_exclusive_mode_whatever_it_was_assigned(
    single_process_gpus: frozenset[str], start_count: int
) -> None:
    cluster = given(define_template(), join_node("a", gpus=1))
    for name in "xyz":
        cluster.when(add_work(name, needs=Needs(gpus=1, vram_bytes=GIB)), assign_work(name, "a", ("gpu0",)))
    jobs = [cluster.job(name) for name in "xyz"]
    actions = plan_job_actions(jobs, [], 0.0, StartCapacity(single_process_gpus=single_process_gpus))
    assert [action.kind for action in actions] == [ActionKind.START] * start_count


@pytest.mark.parametrize(("closed_gpus", "kinds"), [(frozenset(), []), (frozenset({"gpu0"}), [ActionKind.RELEASE])])
def test_a_job_waits_for_the_memory_of_its_gpu_only_while_the_gpu_is_in_service(
    closed_gpus: frozenset[str], kinds: list[ActionKind]
) -> None:
    cluster = given(define_template(), join_node("a", gpus=1))
    cluster.when(add_work("x", needs=Needs(gpus=1)), assign_work("x", "a", ("gpu0",)))
    capacity = StartCapacity(unsettled_gpus=frozenset({"gpu0"}), closed_gpus=closed_gpus)
    assert [action.kind for action in plan_job_actions([cluster.job("x")], [], 0.0, capacity)] == kinds


@pytest.mark.parametrize(
    ("mode", "smi_mode", "is_single_process", "is_faulty"),
    [
        (ComputeMode.DEFAULT, "Default", False, False),
        (ComputeMode.EXCLUSIVE_PROCESS, "Exclusive_Process", True, False),
        (ComputeMode.PROHIBITED, "Prohibited", False, True),
    ],
)
def test_the_compute_mode_is_read_locally_and_on_ssh_hosts(
    driver: Driver, mode: ComputeMode, smi_mode: str, is_single_process: bool, is_faulty: bool
) -> None:
    driver.plays(*build_nvml_script(replace(H100, compute_mode=mode)))
    scanner = NvmlScanner()
    local_scan = scanner.scan()
    scanner.close()
    remote_scan = parse_nvidia_smi(f"{FIRST_GPU}, {H100.name}, 81559, 0, 0, 40, 580.95.05, {smi_mode}", GIB)
    for scan in (local_scan, remote_scan):
        assert bool(scan.gpus[0].fault) == is_faulty
        assert any(reading.single_process for reading in (scan.readings or {}).values()) == is_single_process

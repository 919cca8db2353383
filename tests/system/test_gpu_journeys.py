"""A project that calls `.cuda()` reaches a promotion with the manual's commands and default settings.

The nodes and the commands are real processes. NVML and CUDA are simulated. Each journey also covers a driver that lists
no foreign processes, for which the manual has one more setting.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.deploy.providers import local
from tests.support.gpu_cards import L4, RTX_4090, Card, format_card_uuid, hide_processes
from tests.support.messages import mentions
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.simulated_cuda import read_cuda_usage, simulate_cuda_machine
from tests.support.waiting import wait_until

STAGES = {"initial", "selfplay", "training", "evaluation"}
#: A card in a container, whose driver does not list a program that runs outside the container.
SHARED_L4 = replace(L4, unlisted_mib=1_434)
#: The local provider, with one machine type whose nodes have a simulated L4.
PROVIDER = """
import os, sys
os.environ.update({variables!r})
from ringrift_cluster.deploy.providers import local
local.TYPES[:] = [dict(type="l4", price_per_hour=0.7, cpu_slots=2, ram_gb=2, gpus=1, gpu_memory_gb=22)]
local.main(sys.argv[1])
"""


@pytest.fixture
def project(tmp_path: Path) -> str:
    return str(shutil.copytree(Path(__file__).with_name("gpu_project"), tmp_path / "digits"))


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[TestCluster]:
    """A voter `v1` and a follower `f1`, which each test starts when it needs them."""
    nodes = TestCluster(tmp_path, voters=1, followers=1)
    nodes.configure_nodes()
    for node in nodes.nodes.values():
        node.cpu_slots = 2
        node.preloaded = False  # The loader reads LD_LIBRARY_PATH only when a process starts.
    yield nodes
    nodes.stop()


def start_voter(cluster: TestCluster, environment: Mapping[str, str]) -> NodeProcess:
    cluster.nodes["v1"].environment = environment
    cluster.nodes["v1"].start()
    voter = cluster.leader()
    wait_until(lambda: voter.get("/peers")["alive"], "the voter to join")
    return voter


def run_command(voter: NodeProcess, *words: str, code: int = 0) -> str:
    """Run `ringrift-node` on the voter's machine, and return its output."""
    environment = {**os.environ, **voter.environment, "RINGRIFT_API": voter.url, "TMPDIR": str(voter.folder.parent)}
    command = [sys.executable, "-m", "ringrift_cluster", *words]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=600, check=False)
    output = result.stderr + result.stdout
    print(output)
    assert result.returncode == code
    return output


def tolerate_unlisted_memory(voter: NodeProcess) -> None:
    run_command(voter, "settings", "change", "limits", "tolerated_gpu_bytes=2GiB")


def wait_for_promotion_on_gpu(voter: NodeProcess, gpu_directory: Path, stages: set[str]) -> None:
    """Wait for a trained champion, and check that every job of these stages computed on the simulated GPU."""

    def list_jobs() -> list[dict[str, Any]]:
        page = voter.get("/jobs?ended=true&limit=1000")
        return [*page["active_jobs"], *page["ended_jobs"]]

    def has_trained_champion() -> bool:
        assert not [job["error"] for job in list_jobs() if job["actual"] == "failed"]
        return any(model["parent"] for model in voter.get("/models?status=champion")["models"])

    wait_until(has_trained_champion, "a promotion", 600)
    jobs = list_jobs()
    assert {job["work_type"] for job in jobs} == stages
    assert {tuple(job["gpus"]) for job in jobs} == {(format_card_uuid(0),)}
    # A trial's paths are in the temporary directory of `workload adopt`.
    programs = [usage for usage in read_cuda_usage(gpu_directory) if "ringrift-adopt-" not in " ".join(usage.command)]
    assert {usage.command[2] for usage in programs if usage.operators} == stages
    (view,) = voter.get("/gpus")["gpus"]
    assert (view["gpu"].get("fault", ""), view["gpu"]["foreign_bytes"]) == ("", 2 << 30)


@pytest.mark.long("test-gpu-variants")
@pytest.mark.parametrize("card", [RTX_4090, hide_processes(RTX_4090)], ids=["listed", "unlisted"])
def test_a_workstation_with_a_desktop(cluster: TestCluster, project: str, tmp_path: Path, card: Card) -> None:
    voter = start_voter(cluster, simulate_cuda_machine(tmp_path / "gpu", card))
    if not card.processes:
        tolerate_unlisted_memory(voter)
    run_command(voter, "projects", "add", project)
    assert {usage.command[2] for usage in read_cuda_usage(tmp_path / "gpu")} == STAGES
    # The model of the trial is the first champion.
    wait_for_promotion_on_gpu(voter, tmp_path / "gpu", STAGES - {"initial"})


@pytest.mark.long("test-gpu-variants")
def test_a_gpu_node_that_joins_later(cluster: TestCluster, project: str, tmp_path: Path) -> None:
    voter = start_voter(cluster, {})
    tolerate_unlisted_memory(voter)
    assert mentions(run_command(voter, "projects", "add", project, code=1), "--no-try")
    run_command(voter, "projects", "add", project, "--no-try")
    cluster.nodes["f1"].environment = simulate_cuda_machine(tmp_path / "gpu", SHARED_L4)
    cluster.nodes["f1"].start()
    wait_for_promotion_on_gpu(voter, tmp_path / "gpu", STAGES)


@pytest.mark.long("test-gpu")
def test_an_autoscaled_node(
    cluster: TestCluster, project: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(local, "ROOT", tmp_path / "machines")
    variables = simulate_cuda_machine(tmp_path / "gpu", SHARED_L4) | {"RINGRIFT_LOCAL_MACHINES": str(local.ROOT)}
    (tmp_path / "provider.py").write_text(PROVIDER.format(variables=variables))
    setting = {"enabled": True, "budget_cents": 500, "provider": ["{python}", str(tmp_path / "provider.py")]}
    voter = start_voter(cluster, {})
    tolerate_unlisted_memory(voter)
    try:
        run_command(voter, "settings", "set", "autoscaling", json.dumps(setting))
        run_command(voter, "projects", "add", project, "--no-try")
        wait_for_promotion_on_gpu(voter, tmp_path / "gpu", STAGES)
        assert len(list(local.ROOT.iterdir())) == 1
    finally:
        voter.kill()  # Otherwise the autoscaler would replace the machine.
        for machine in local.ROOT.glob("*"):
            local.destroy_machine({"name": machine.name})

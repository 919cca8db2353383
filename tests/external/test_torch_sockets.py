"""A job that trains with several processes of the real PyTorch on one node listens only on loopback."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import psutil
import pytest

from executors.workloads import selfplay
from executors.workloads.contract import EXIT_OK, StopSignal
from statemachine.settings.templates import Template
from tests.executors.agents import list_job_pids, run_agent_node, wait_until_start_reported
from tests.executors.workloads import programs
from tests.support.node_processes import free_ports
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.anyio

TRAINER = """
import os, sys, time
import torch, torch.distributed as dist

def train(rank=-1):
    dist.init_process_group("gloo", rank=rank, world_size=2)
    dist.all_reduce(torch.ones(1), group=dist.new_group())
    if dist.get_rank() == 0:
        print("connected", flush=True)
    time.sleep(600)  # Keeps the sockets open until the test has listed them and kills the job.

if __name__ == "__main__":
    if sys.argv[1:]:
        os.environ.update(MASTER_ADDR="localhost", MASTER_PORT=sys.argv[1])
        torch.multiprocessing.spawn(train, nprocs=2)
    else:
        train()
"""
TORCHRUN = ("{python}", "-m", "torch.distributed.run", "--nproc-per-node=2")
MANUAL = (
    *TORCHRUN,
    "--nnodes={nodes}",
    "--node-rank={rank}",
    "--master-addr={master_addr}",
    "--master-port={master_port}",
)
SLOW = pytest.mark.long("test-slow")


def list_listening_addresses(pids: list[int]) -> list[tuple[str, int]]:
    """Return the addresses on which processes and their descendants listen."""
    roots = [psutil.Process(pid) for pid in pids]
    processes = {*roots, *(child for root in roots for child in root.children(recursive=True))}
    sockets = (entry for process in processes for entry in process.net_connections("tcp"))
    return sorted({(entry.laddr[0], entry.laddr[1]) for entry in sockets if entry.status == psutil.CONN_LISTEN})


@pytest.mark.parametrize(
    "argv",
    [
        pytest.param((*MANUAL, "SCRIPT"), id="manual", marks=pytest.mark.system),
        pytest.param((*TORCHRUN, "--standalone", "SCRIPT"), id="standalone", marks=SLOW),
        pytest.param((*TORCHRUN, "SCRIPT"), id="no options", marks=SLOW),
        pytest.param(("{python}", "SCRIPT", "{master_port}"), id="spawn", marks=SLOW),
    ],
)
async def test_a_users_trainer_listens_only_on_loopback(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, argv: tuple[str, ...]
) -> None:
    # A machine's own setting, as from a module of a university cluster, must not move one node's job to the network.
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "no-such-interface")
    script = tmp_path / "train.py"
    script.write_text(TRAINER)
    words = tuple(str(script) if word == "SCRIPT" else word for word in argv)
    async with run_agent_node(tmp_path / "node") as node:
        job = node.assign_job(Template(argv=words, env={"PYTHONPATH": "{job_dir}"}))
        await node.wait_for_output(job.job, "connected")
        addresses = list_listening_addresses(list_job_pids(tmp_path / "node"))
    assert len(addresses) >= 3  # The store, and Gloo in each process.
    assert {host for host, _ in addresses} == {"127.0.0.1"}


@SLOW
async def test_the_built_in_trainer_has_no_rendezvous_port(tmp_path: Path) -> None:
    game = ["--config", "connect4_2p"]
    assert selfplay.main([*game, "--games=20", "--engine=heuristic", f"--job-dir={tmp_path}"], StopSignal()) == EXIT_OK
    spec = {"nodes": 1, "rank": 0, "nproc": 2, "master_addr": "127.0.0.1", "master_port": free_ports(1)[0]}
    (tmp_path / "spec.json").write_text(json.dumps(spec))
    trainer = (sys.executable, "-m", "executors.workloads.training", *game, "--channels=8", "--steps=100000")
    # Without GPUs, a job has one process, so the command replaces the job's specification.
    argv = ("env", f"RINGRIFT_SPEC={tmp_path}/spec.json", *trainer, f"--data={tmp_path}/out/games-00000.npz")
    async with run_agent_node(tmp_path / "node") as node:
        job = node.assign_job(Template(argv=argv))
        await wait_until_start_reported(node.cluster, job.job)
        await wait_until_async(lambda: bool(programs.progress(node.folder(job.job))), "the first training steps")
        addresses = list_listening_addresses(list_job_pids(tmp_path / "node"))
    assert [host for host, _ in addresses] == ["127.0.0.1"] * 2  # Gloo in each process.

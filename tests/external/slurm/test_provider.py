"""The provider's view of a pilot agrees with real Slurm daemons: its resources, and whether it can start."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from ringrift_cluster.deploy.providers import slurm as provider
from tests.external.slurm.daemons import Slurm
from tests.support.selection import UNSUPPORTED
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.long("test-slurm"),
    pytest.mark.skipif(not os.environ.get("SLURM_TESTS_ISOLATED"), reason=f"{UNSUPPORTED}run `make test-slurm`"),
]

NAME = "rented-c-1"


@pytest.fixture(scope="module")
def daemons(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Slurm]:
    slurm = Slurm(tmp_path_factory.mktemp("slurm"))
    try:
        slurm.start()
        yield slurm
    finally:
        slurm.stop()


@pytest.fixture
def slurm(daemons: Slurm, monkeypatch: pytest.MonkeyPatch) -> Iterator[Slurm]:
    monkeypatch.setenv("SLURM_CONF", str(daemons.config))
    yield daemons
    daemons.run("scancel", "--user=root")
    wait_until(lambda: not daemons.run("squeue", "-h"), "the jobs to end", 60.0)


def submit_pilot(folder: Path, options: str) -> str:
    """Submit a pilot that records its GPUs and then waits instead of starting a node. Return its job ID."""
    setup = [f'echo "[$CUDA_VISIBLE_DEVICES]" > {folder}/gpus', "exec sleep 600"]
    fields = f'time = "30m"\nsbatch = {json.dumps([options])}\nsetup = {json.dumps(setup)}'
    (folder / "slurm.toml").write_text(f'log_dir = "logs"\n[types.t]\n{fields}')
    return provider.submit_worker_batch_job(folder / "slurm.toml", {"name": NAME, "type": "t", "cluster": []})["id"]


def wait_for_reason(reason: str) -> dict[str, str]:
    def find_pilot() -> dict[str, str] | None:
        return next((pilot for pilot in provider.list_worker_batch_jobs() if reason in pilot["reason"]), None)

    return wait_until(find_pilot, f"the reason {reason}", 60.0)


@pytest.mark.parametrize(
    "options",
    [
        "--gres=gpu:2 -c3 --mem=5G",
        "--ntasks=4 --gpus-per-task=1 --cpus-per-task=2",
        "--tasks-per-node=2 --gpus-per-task=2 --mem-per-gpu=3G",
        "--gpus=2 --gpus-per-task=1 -c3",
        "--ntasks-per-node=4 --gpus-per-node=3",
        "-G2 --ntasks-per-gpu=3",
        "-n4 --ntasks-per-gpu=2",
        "-G3 --cpus-per-gpu=2 --mem-per-cpu=512",
        "--gpus-per-socket=2 --sockets-per-node=1",
        "--mincpus=5 --gres=gpu",
        "-On6 -c2",
        "--gres=gpu:4 --gres=gres:gpu:1",
        "--gpus-per-n=2 --cpus-per-t=3 --mem-per-c=1GB --part main",
    ],
)
def test_slurm_grants_the_resources_that_the_provider_offers(slurm: Slurm, tmp_path: Path, options: str):
    job = submit_pilot(tmp_path, options)
    gpus = wait_until(lambda: (tmp_path / "gpus").exists() and (tmp_path / "gpus").read_text(), "the pilot to start")
    details = slurm.run("scontrol", "show", "job", "--details", job)
    ((cpus,), (megabytes,)) = re.findall(r"NumCPUs=(\d+)", details), re.findall(r" Mem=(\d+)", details)
    types, _ = provider.load_config(tmp_path / "slurm.toml")
    offer = provider.build_machine_type_entry("t", types["t"])
    granted = (int(cpus), len(re.findall(r"\d+", gpus)), int(megabytes) / 1024)
    assert (offer["cpu_slots"], offer["gpus"], offer["ram_gb"]) == granted


@pytest.mark.parametrize(
    ("options", "command", "reason", "blocked"),
    [
        ("--partition=short", "", "PartitionTimeLimit", "failed"),
        ("--hold", "", "JobHeldUser", "held"),
        ("--begin=now+1hour", "hold", "JobHeldAdmin", "held"),
        ("--begin=now+1hour", "", "BeginTime", None),
        ("--gres=gpu:1", "", "Resources", None),
    ],
)
def test_the_reasons_of_a_pending_pilot(slurm: Slurm, tmp_path: Path, options, command, reason, blocked):
    slurm.run("sbatch", "--job-name=other", "--gres=gpu:4", "--wrap=sleep 600")
    job = submit_pilot(tmp_path, options)
    if command:
        slurm.run("scontrol", command, job)
    pilot = wait_for_reason(reason)
    assert (pilot["state"], pilot.get("blocked")) == ("queued", blocked)


def test_a_pilot_that_a_person_requeues_on_hold_is_held(slurm: Slurm, tmp_path: Path):
    job = submit_pilot(tmp_path, "-c1")
    wait_until((tmp_path / "gpus").exists, "the pilot to start")
    slurm.run("scontrol", "requeuehold", job)
    wait_until(lambda: provider.list_worker_batch_jobs()[0]["state"] == "queued", "the requeue", 60.0)
    assert provider.list_worker_batch_jobs()[0]["blocked"] == "held"


def test_a_pilot_that_a_compute_node_fails_to_launch_has_failed_and_can_be_cancelled(slurm: Slurm, tmp_path: Path):
    (slurm.folder / "broken").touch()
    try:
        job = submit_pilot(tmp_path, "-c1")
        wait_for_reason("launch failed")
        wait_until(lambda: provider.list_worker_batch_jobs()[0].get("blocked") == "failed", "the failure", 60.0)
        provider.cancel_worker_batch_job({"name": NAME, "id": job})
        wait_until(lambda: not provider.list_worker_batch_jobs(), "the cancellation")
    finally:
        (slurm.folder / "broken").unlink()
        slurm.run("scontrol", "update", "node=localhost", "state=resume")

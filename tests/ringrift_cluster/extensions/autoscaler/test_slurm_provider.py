"""The Slurm provider's configuration and guards, with stand-ins for Slurm's commands. See also `make test-slurm`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.config.node_settings import Settings
from ringrift_cluster.deploy.providers import slurm

REQUEST = {"name": "rented-c-1", "type": "t", "cluster": ["a=127.0.0.1:1/2"], "join_token": "s3cret", "tls_ca": "A\nB"}


@pytest.fixture
def commands(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Install commands that record their calls in NAME.calls, print NAME.out, and fail if NAME.error exists."""
    for name in ("sbatch", "squeue", "scancel"):
        script = (
            'echo "$@" >> "$0.calls"; env > "$0.env"; cat > "$0.input"; cat "$0.out"; ! cat "$0.error" >&2 2>/dev/null'
        )
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
        (tmp_path / f"{name}.out").write_text("7;main\n" if name == "sbatch" else "")
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.defpath}")
    return tmp_path


def config(folder: Path, **fields: Any) -> Path:
    lines = (f"{name} = {json.dumps(value)}" for name, value in {"time": "1h", **fields}.items())
    (folder / "slurm.toml").write_text("\n".join(['log_dir = "logs"', "[types.t]", *lines]))
    return folder / "slurm.toml"


@pytest.mark.parametrize(
    ("sbatch", "resources"),
    [
        ([], (1, 2, 0)),
        (["--gres=gpu:1", "--cpus-per-task=8", "--mem=32G"], (8, 32, 1)),
        (["--gres gpu:a100:2,tmp:100", "-c", "4", "--mem-per-cpu=512"], (4, 2, 2)),
        (["-p gpu -c4 --gres=gpu --comment='a b'"], (4, 8, 1)),
        (["--gpus=a100:4", "--cpus-per-gpu=3", "--mem-per-gpu=1t", "-Cnvlink"], (12, 4096, 4)),
        (["--ntasks=4", "--gpus-per-task=1", "--cpus-per-task=8"], (32, 64, 4)),
        (["--tasks-per-node 2 --gpus-per-task=a100:2 --cpus-per-gpu=3 --mem-per-gpu=2G"], (12, 8, 4)),
        (["-n2 --ntasks-per-node=8"], (2, 4, 0)),
        (["-G2 --ntasks-per-gpu=3 -c2"], (12, 24, 2)),
        (["-n4 --ntasks-per-gpu=2"], (4, 8, 2)),
        (["--gpus-per-socket=2 --sockets-per-node=2 --mincpus=6"], (6, 12, 4)),
        (["-n2 --tres-per-task=cpu=4,gres/gpu:a100=1"], (8, 16, 2)),
        (["--gres=gres:gpu:2,gpumem:10 --gres-flags=enforce-binding --mem-bind=local"], (1, 2, 2)),
        (["--gres=gpu:4 --gres=none -HOn8 -c2 -Hpgpu"], (2, 4, 0)),
        (["--gpus-per-n=2 --cpus-per-t=3 --mem-per-c=1GB --time-min=5 --part gpu"], (3, 3, 2)),
    ],
)
def test_resources_follow_from_the_sbatch_options(sbatch, resources):
    described = slurm.build_machine_type_entry("t", slurm.SlurmMachineTypeConfig("1h", tuple(sbatch)))
    assert (described["cpu_slots"], described["ram_gb"], described["gpus"]) == resources


@pytest.mark.parametrize(("text", "seconds"), [("8h", 28_800), ("1H 30m", 5_400), ("1.5m", 90), ("1-00:00:05", 86_405)])
def test_durations(text, seconds):
    assert slurm.parse_duration("time", text) == seconds


@pytest.mark.parametrize(
    ("fields", "named"),
    [
        *(({"time": time}, "time") for time in (8, "8", "8:00", "0h", "-1h", "1,5h", "")),
        ({"handover": "40m"}, "handover"),
        ({"idle": "soon"}, "idle"),
        ({"max_queued": 0}, "max_queued"),
        ({"max_runing": 1}, "max_runing"),
        ({"sbatch": ["-J", "mine"]}, "--job-name"),
        ({"sbatch": ["--time=5"]}, "--time"),
        ({"sbatch": ["--array=1-9"]}, "--array"),
        ({"sbatch": ["-N2"]}, "--nodes"),
        ({"sbatch": ["--mem=lots"]}, "--mem"),
        ({"sbatch": ["-c", "many"]}, "many"),
        ({"sbatch": ["--job=mine"]}, "--job-name"),
        ({"sbatch": ["--ntasks=-2"]}, "--ntasks"),
        ({"sbatch": ["--gpus=0.5"]}, "--gpus"),
        ({"sbatch": ["#SBATCH --gres=gpu:1"]}, "#SBATCH"),
        ({"sbatch": ["--mem=1G", "gres=gpu:1"]}, "gres"),
    ],
)
def test_an_invalid_configuration_names_its_type_and_field_and_submits_nothing(commands, fields, named):
    with pytest.raises(slurm.SlurmError, match=rf"types\.t.*{named}"):
        slurm.submit_worker_batch_job(config(commands, **fields), REQUEST)
    assert not (commands / "sbatch.calls").exists()


def test_the_example_configuration_is_valid(capsys):
    slurm.main([str(Path(slurm.__file__).with_suffix(".toml")), "types"])
    assert [(entry["type"], entry["gpus"]) for entry in json.loads(capsys.readouterr().out)] == [
        ("a100", 1),
        ("cpu", 0),
    ]


def test_secrets_reach_neither_the_arguments_nor_the_environment_of_sbatch(commands, monkeypatch):
    monkeypatch.setenv("RINGRIFT_AUTH_TOKEN", "root-s3cret")
    assert slurm.submit_worker_batch_job(config(commands), REQUEST)["id"] == "7"
    assert "s3cret" not in (commands / "sbatch.calls").read_text() + (commands / "sbatch.env").read_text()


@pytest.mark.parametrize("grant", [None, "2"])
def test_the_script_passes_on_the_grant_even_if_the_setup_changes_it(commands, monkeypatch, grant):
    node = commands / "python with spaces"
    node.write_text('#!/bin/sh\necho "[$CUDA_VISIBLE_DEVICES] $RINGRIFT_JOIN_TOKEN $TMPDIR"; echo "$@"')
    node.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(node))
    pilot = slurm.SlurmMachineTypeConfig("1h", setup=("export CUDA_VISIBLE_DEVICES=0,1,2", "set -x"), scratch="~/a b")
    variables = {"HOME": str(commands), "SLURM_JOB_END_TIME": "99"} | ({"CUDA_VISIBLE_DEVICES": grant} if grant else {})
    script = slurm.build_batch_script(pilot, REQUEST)
    result = subprocess.run(["bash", "-c", script], env=variables, capture_output=True, text=True, check=True)
    environment, arguments = result.stdout.splitlines()[-2:]
    assert environment == f"[{grant or ''}] s3cret {commands}/a b"
    assert "--ends-at 99 " in arguments
    assert "s3cret" not in arguments + result.stderr


@pytest.mark.parametrize(
    ("grant", "ram_gb", "offered_mib"),
    [
        ({"SLURM_MEM_PER_NODE": "2048"}, None, 2048),
        ({"SLURM_MEM_PER_CPU": "500", "SLURM_CPUS_ON_NODE": "4"}, None, 2000),
        ({"SLURM_MEM_PER_GPU": "1000", "SLURM_GPUS_ON_NODE": "3"}, None, 3000),
        ({"SLURM_MEM_PER_NODE": "2048"}, 1.5, 1536),
        ({"SLURM_MEM_PER_NODE": "0"}, None, 0),
        ({}, None, 0),
    ],
)
def test_the_script_passes_on_the_granted_memory(commands, monkeypatch, grant, ram_gb, offered_mib):
    monkeypatch.setattr(sys, "executable", "/bin/echo")
    script = slurm.build_batch_script(slurm.SlurmMachineTypeConfig("1h", ram_gb=ram_gb), REQUEST)
    variables = {"SLURM_JOB_END_TIME": "99", **grant}
    words = subprocess.check_output(["bash", "-c", script], env=variables, text=True).split()
    assert Settings(ram_bytes=words[words.index("--ram-bytes") + 1]).ram_bytes == offered_mib * 2**20


def test_only_an_explicit_refusal_is_reported_as_sold_out(commands):
    (commands / "sbatch.error").write_text("QOSMaxSubmitJobPerUserLimit\nJob violates accounting/QOS policy")
    assert "QOSMaxSubmitJobPerUserLimit" in slurm.submit_worker_batch_job(config(commands), REQUEST)["sold_out"]
    (commands / "sbatch.error").write_text("Socket timed out on send/recv operation")
    with pytest.raises(slurm.SlurmError):
        slurm.submit_worker_batch_job(config(commands), REQUEST)


def test_the_listing_has_the_unfinished_pilots_of_this_user(commands, monkeypatch):
    monkeypatch.setenv("SQUEUE_PARTITION", "other")
    states = ("PENDING", "RUNNING", "COMPLETING", "SUSPENDED", "NEW_STATE", "TIMEOUT")
    rows = [f"{number}|{state}|None|gpu|rented-c-{number}" for number, state in enumerate(states)]
    (commands / "squeue.out").write_text("\n".join(["Welcome", *rows, "9|RUNNING|None|gpu|thesis|rented-"]))
    assert [pilot["state"] for pilot in slurm.list_worker_batch_jobs()] == ["queued", *["running"] * 4]
    assert f"--user={os.getuid()}" in (commands / "squeue.calls").read_text()
    assert "SQUEUE_PARTITION" not in (commands / "squeue.env").read_text()


FAILED = """launch_failed_requeued_held user_env_retrieval_failed_requeued_held JobHoldMaxRequeue ReservationDeleted
DependencyNeverSatisfied"""
IMPOSSIBLE = """PartitionTimeLimit PartitionConfig BadConstraints MaxMemPerLimit InvalidQOS QOSNotAllowed
AccountNotAllowed QOSMaxWallDurationPerJobLimit AssocMaxGRESPerJob QOSMaxMemoryPerNode QOSMinGRES"""
HELD = "JobHeldUser JobHeldAdmin job_requeued_in_held_state"
DOUBTFUL = "InvalidAccount PartitionInactive PartitionNodeLimit AssocGrpBillingMinutes QOSGrpCPUMinutesLimit"
WAITING = """None Priority Resources BeginTime Dependency Licenses Reservation PartitionDown NodeDown Prolog Cleaning
ReqNodeNotAvail,_Reserved_for_maintenance QOSMaxJobsPerUserLimit QOSMaxGRESPerUser QOSMaxNodePerUserLimit QOSGrpGRES
AssocMaxJobsLimit AssocGrpCPURunMinutesLimit QOSGrpGRESRunMinutes MaxGRESPerAccount ReasonOfALaterVersion"""


@pytest.mark.parametrize(
    ("state", "reasons", "partitions", "blocked"),
    [
        ("PENDING", f"{FAILED} {IMPOSSIBLE}", "gpu", "failed"),
        ("PENDING", FAILED, "gpu,long", "failed"),
        ("RESV_DEL_HOLD", "None", "gpu", "failed"),
        ("PENDING", f"{HELD} {DOUBTFUL}", "gpu", "held"),
        ("SPECIAL_EXIT", "None", "gpu", "held"),
        ("PENDING", WAITING, "gpu", None),
        ("PENDING", f"{IMPOSSIBLE} {DOUBTFUL}", "gpu,long", None),
        ("CONFIGURING", FAILED, "gpu", None),
        ("RUNNING", f"{FAILED} {HELD}", "gpu", None),
    ],
)
def test_only_pilots_that_waiting_cannot_start_are_listed_as_blocked(commands, state, reasons, partitions, blocked):
    spellings = {spelling for reason in reasons.split() for spelling in (reason, reason.replace("_", " "))}
    (commands / "squeue.out").write_text("".join(f"1|{state}|{text}|{partitions}|rented-c-1\n" for text in spellings))
    listed = {pilot["reason"]: pilot.get("blocked") for pilot in slurm.list_worker_batch_jobs()}
    assert listed == dict.fromkeys(spellings, blocked)


def test_a_failed_squeue_is_not_an_empty_listing(commands):
    (commands / "squeue.error").write_text("Unable to contact slurm controller")
    with pytest.raises(SystemExit, match="controller"):
        slurm.main(["unused", "list"])


@pytest.mark.parametrize(
    ("name", "job_id", "cancelled"),
    [
        ("rented-c-1", "1", ["1"]),
        ("rented-c-1", "", ["1"]),
        ("rented-c-1", "2", []),
        ("rented-c-9", "1", []),
        ("rented-c", "", []),
        ("thesis", "2", []),
        ("rented-c-3", "3", []),
    ],
)
def test_destroy_cancels_only_an_unfinished_pilot_with_that_name_and_id(commands, name, job_id, cancelled):
    (commands / "squeue.out").write_text("1|RUNNING|||rented-c-1\n2|RUNNING|||thesis\n3|COMPLETED|||rented-c-3\n")
    (commands / "scancel.calls").touch()
    slurm.cancel_worker_batch_job({"name": name, "id": job_id})
    assert [line.split()[-1] for line in (commands / "scancel.calls").read_text().splitlines()] == cancelled

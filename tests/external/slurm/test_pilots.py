"""The autoscaler and the Slurm provider with real Slurm daemons, real nodes, TLS and tokens. The GPUs are simulated."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from statemachine import settings as st
from statemachine.commands.work import AddWork, CancelWork
from statemachine.settings.templates import Template
from statemachine.types import Needs
from tests.executors import nvml
from tests.external.slurm.daemons import Slurm
from tests.support.node_processes import TestCluster
from tests.support.selection import UNSUPPORTED
from tests.support.sshd import Sshd
from tests.support.state_machine import change_setting
from tests.support.waiting import wait_until
from tests.system.nemesis.credentials import Credentials

pytestmark = [
    pytest.mark.long("test-slurm"),
    pytest.mark.skipif(not os.environ.get("SLURM_TESTS_ISOLATED"), reason=f"{UNSUPPORTED}run `make test-slurm`"),
]

PROVIDER = (sys.executable, "-m", "ringrift_cluster.deploy.providers.slurm")
#: Saves every step until the file `finish` exists. It records where it resumed, and what it saved on SIGTERM.
TRAINER = """
import json, os, pathlib, signal, sys, time
saved, folder = pathlib.Path("checkpoint/step"), pathlib.Path(sys.argv[1])
trace = open(folder / "trace", "a", buffering=1)
step = int(saved.read_text()) if saved.exists() else 0
stopping = []
signal.signal(signal.SIGTERM, lambda *_: stopping.append(True))
print("resumed", step, os.environ["CUDA_VISIBLE_DEVICES"], file=trace)
while not stopping:
    if (folder / "finish").exists():
        pathlib.Path("out").mkdir(exist_ok=True)
        pathlib.Path("out/model").write_text(str(step))
        pathlib.Path("result.json").write_text(json.dumps(dict(outputs=[dict(path="model", kind="model")])))
        sys.exit(0)
    step += 1
    pathlib.Path("next").write_text(str(step))
    os.replace("next", saved)
    time.sleep(0.4)
print("saved", step, file=trace)
sys.exit(143)
"""
TIMING = st.Timing(heartbeat_ms=1_000, suspect_after_ms=5_000, dead_after_ms=30_000, lease_ms={"default": 3_600_000})


class Site:
    """One voter whose autoscaler submits pilots with one GPU each."""

    def __init__(self, slurm: Slurm, folder: Path) -> None:
        self.slurm, self.folder, self.config = slurm, folder, folder / "slurm.toml"
        self.policy = st.Autoscaling(up_pause_ms=1, down_pause_ms=1)
        credentials = Credentials(folder)
        self.cluster = TestCluster(folder, voters=1, followers=0)
        self.cluster.configure_nodes()
        self.voter = voter = self.cluster.nodes["v1"]
        voter.flags = (*credentials.flags("v1", voter.host, votes=True), "--disk-floor-percent", "0")
        voter.token, voter.trust = credentials.token, credentials.context
        voter.environment = {"SLURM_CONF": str(slurm.config)}
        nvml.compile_fake_library(folder)
        devices = (f"device uuid=GPU-{index} name=Fake_9000 total=80 used=0" for index in range(4))
        (folder / "nvml").write_text("\n".join(["driver version=550.54 cuda=12040", *devices, ""]))

    def configure(self, *sbatch: str, time: str = "30m") -> None:
        fields = {
            "time": time,
            "sbatch": ["--gres=gpu:1", *sbatch],
            "idle": "15s",
            "handover": "20s",
            "scratch": f"{self.folder}/scratch",
            "setup": [f"export LD_LIBRARY_PATH={self.folder} FAKE_NVML={self.folder}/nvml"],
            "serve": ["--disk-floor-percent 0"],
        }
        lines = (f"{name} = {json.dumps(value)}" for name, value in fields.items())
        self.config.write_text("\n".join(['log_dir = "logs"', "[types.gpu]", *lines]))

    def start_training(self, *launcher: str) -> None:
        self.voter.propose(
            change_setting("timing", TIMING),
            change_setting("template/train", Template(argv=("{python}", "-c", TRAINER, str(self.folder)))),
            AddWork("train", "training", config="game", template="train", needs=Needs(gpus=1), max_attempts=1),
        )
        self.change_policy(enabled=True, provider=(*launcher, *PROVIDER, str(self.config)))

    def change_policy(self, **fields: Any) -> None:
        self.policy = replace(self.policy, **fields)
        self.voter.propose(change_setting("autoscaling", self.policy))

    def trace(self, word: str) -> list[list[str]]:
        path = self.folder / "trace"
        rows = map(str.split, path.read_text().splitlines() if path.exists() else [])
        return [row[1:] for row in rows if row[0] == word]

    def steps(self, word: str) -> list[int]:
        return [int(row[0]) for row in self.trace(word)]

    def wait_for_attempt(self, count: int) -> str:
        """Wait until the job has started `count` times, and return the job ID of its pilot."""
        wait_until(lambda: len(self.trace("resumed")) == count, f"attempt {count} of the job", 180.0)
        node = self.running_job()["peer"]
        return self.slurm.run("squeue", "-h", f"--name={node}", "-o", "%i")

    def running_job(self) -> dict[str, Any]:
        return dict(max(self.table("jobs").values(), key=lambda job: job["fence"]))

    def table(self, name: str) -> dict[str, Any]:
        return dict(self.voter.get("/state/dump")["tables"][name])

    def has_valid_pilot_tokens(self) -> bool:
        return any("rented-" in name and not token.get("ended") for name, token in self.table("tokens").items())


@pytest.fixture(scope="module")
def slurm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Slurm]:
    daemons = Slurm(tmp_path_factory.mktemp("slurm"))
    try:
        daemons.start()
        daemons.run("sbatch", "--job-name=other", "--gres=gpu:2", "--wrap=sleep 3600")
        yield daemons
    finally:
        daemons.stop()


@pytest.fixture
def site(slurm: Slurm, tmp_path: Path) -> Iterator[Site]:
    site = Site(slurm, tmp_path)
    try:
        site.cluster.start_nodes()
        yield site
    finally:
        site.cluster.stop()
        for pilot in slurm.pilots():
            slurm.run("scancel", pilot)
        wait_until(lambda: not slurm.pilots(), "the remaining pilots to end", 60.0)


def test_a_training_job_outlives_three_pilots_and_a_requeue(site: Site):
    slurm = site.slurm
    site.configure(time="1m")
    site.start_training()
    first = site.wait_for_attempt(1)
    site.configure()

    # The first pilot hands over before its time limit. The second one is requeued, rejoins, and then gets a notice.
    second = site.wait_for_attempt(2)
    assert slurm.pilots("COMPLETED") == [first]
    site.change_policy(up_pause_ms=3_600_000)  # Otherwise a replacement could race with the requeued pilot.
    slurm.run("scontrol", "requeue", second)
    wait_until(lambda: second in slurm.pilots("PENDING"), "the requeue", 60.0)
    # Slurm refuses to start a job in the same second in which the requeue has revoked its credential.
    slurm.run("scontrol", "update", f"job={second}", "StartTime=now+2seconds")
    assert site.wait_for_attempt(3) == second
    site.change_policy(up_pause_ms=1)
    slurm.run("scancel", "--batch", "--signal=USR1", second)
    third = site.wait_for_attempt(4)
    assert site.steps("resumed") == [0, *site.steps("saved")]

    # The third pilot is killed without notice. Its job's lease would last for an hour.
    site.voter.propose(change_setting("timing", replace(TIMING, checkpoint_ms=1_000)))
    job = site.running_job()["job"]
    wait_until(
        lambda: any(row["job"] == job and "v1" in row["holders"] for row in site.table("artifacts").values()),
        "a periodic checkpoint on the voter",
        90.0,
    )
    slurm.kill_processes(third)
    fourth = site.wait_for_attempt(5)
    assert site.steps("resumed")[4] > site.steps("resumed")[3] > 0
    assert len(site.steps("saved")) == 3
    assert len({first, second, third, fourth}) == 4

    (site.folder / "finish").touch()
    wait_until(lambda: site.table("work")["train"]["status"] == "completed", "the job to complete")
    wait_until(lambda: fourth in slurm.pilots("COMPLETED"), "the idle pilot to release its allocation", 60.0)
    assert {row[1] for row in site.trace("resumed")} == {"GPU-2"}, "the other job holds GPUs 0 and 1"
    wait_until(lambda: not site.has_valid_pilot_tokens(), "the tokens to end", 120.0)
    assert (slurm.pilots(), site.voter.get("/fleet")["machines"]) == ([], [])
    assert site.voter.get("/settings/rentals")["value"]["failures"] == {"gpu": 0}


def test_over_ssh_a_queued_pilot_is_cancelled_when_its_work_is_cancelled(site: Site):
    sshd = Sshd("openssh", site.folder / "sshd", home=site.folder)
    known_hosts = site.folder / "known_hosts"
    known_hosts.write_text(f"[{sshd.address}]:{sshd.port} {sshd.host_key}\n")
    ssh = ("ssh", "-F", os.devnull, "-i", str(sshd.key_file), "-p", str(sshd.port), "-o", "BatchMode=yes")
    ssh += ("-o", f"UserKnownHostsFile={known_hosts}", sshd.address, "env", f"SLURM_CONF={site.slurm.config}")
    try:
        site.configure("--hold")
        site.start_training(*ssh)
        (pilot,) = wait_until(lambda: site.slurm.pilots("PENDING"), "a queued pilot", 60.0)
        wait_until(lambda: "JobHeld" in site.voter.get("/autoscale/recommendations")["does"], "the reason", 60.0)
        assert site.has_valid_pilot_tokens()
        site.voter.propose(CancelWork("train"))
        wait_until(lambda: pilot in site.slurm.pilots("CANCELLED"), "the pilot to be cancelled", 90.0)
        assert site.slurm.run("squeue", "-h", "-o", "%j %T") == "other RUNNING"
    finally:
        sshd.kill()


def test_a_pilot_that_slurm_holds_after_a_failed_launch_is_replaced(site: Site):
    slurm = site.slurm
    (slurm.folder / "broken").touch()
    try:
        site.configure()
        site.start_training()
        wait_until(lambda: "launch failed" in slurm.run("squeue", "-h", "-o", "%r"), "the failed launch", 90.0)
    finally:
        (slurm.folder / "broken").unlink()
    (held,) = slurm.pilots()
    slurm.run("scontrol", "update", "node=localhost", "state=resume")
    reasons = wait_until(lambda: read_ending_reasons(site), "the end of the grace period", 420.0, interval_s=3.0)
    assert "launch failed" in reasons
    assert site.wait_for_attempt(1) != held
    assert held in slurm.pilots("CANCELLED")


def read_ending_reasons(site: Site) -> str:
    rentals = site.voter.get("/settings/rentals")["value"]["machines"].values()
    return " ".join(rental["blocked"] for rental in rentals if rental.get("ending_ms"))

"""A model and its training state survive the loss of their machine right after the job completes. Real processes."""

from __future__ import annotations

import shutil
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from ringrift_cluster.client import Client
from statemachine.commands.work import AddWork
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.settings import Artifacts, Timing
from statemachine.settings.templates import OutputRule, Template
from statemachine.types import Needs
from tests.support.node_commands import cli, status_of
from tests.support.node_processes import NodeProcess, TestCluster, free_ports
from tests.support.state_machine import change_setting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster

SCRIPT = 'printf weights > "$1/model.pt"; printf momentum > "$2/optimizer"'
TEMPLATE = Template(("sh", "-c", SCRIPT, "sh", "{out}", "{state}"), state=True, outputs=(OutputRule("*.pt", "model"),))


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[TestCluster]:
    """A voter and a permanent follower that accepts no connections from other nodes."""
    cluster = TestCluster(tmp_path, voters=1, token="a token that is long enough for a cluster")
    cluster.configure_nodes()
    voter, follower = cluster.nodes["v1"], cluster.nodes["f1"]
    voter.cpu_slots = follower.cpu_slots
    (closed_port,) = free_ports(1)
    follower.flags += ("--advertise", f"127.0.0.1:{closed_port}")
    try:
        cluster.start_nodes()
        # Periodic replication must not create the second copies, however late the trainer is killed.
        voter.propose(change_setting("artifacts", Artifacts(collect_ms=86_400_000)))
        wait_until(lambda: status_of(voter, "v1") == status_of(voter, "f1") == "alive", "both nodes to join", 60.0)
        yield cluster
    finally:
        cluster.stop()


def run_training_job(voter: NodeProcess, trainer: NodeProcess) -> dict[str, str]:
    """Wait until a training job has completed on `trainer`, and return the digests of its outputs by kind."""
    item = AddWork("train", "training", config="square8_2p", template="train", needs=Needs(peers=(trainer.name,)))
    voter.propose(change_setting("template/train", TEMPLATE), item)
    wait_until(lambda: voter.get("/work/train")["work"]["status"] == "completed", "the training job", 60.0)
    artifacts = voter.get("/state/dump?table=artifacts")["tables"]["artifacts"]
    return {artifact["kind"]: digest for digest, artifact in artifacts.items()}


def retire_follower(cluster: TestCluster) -> None:
    voter = cluster.nodes["v1"]
    voter.propose(change_setting("timing", Timing(heartbeat_ms=500, suspect_after_ms=2_000, dead_after_ms=3_000)))
    wait_until(lambda: status_of(voter, "f1") == "dead", "the follower to be declared dead", 90.0)
    cli("nodes", "retire", "f1", "--api", voter.url, "--token-file", str(cluster.folder / "token"))


@pytest.mark.parametrize("trainer_role", ["follower", "voter"])
def test_the_model_and_the_state_survive_the_loss_of_the_trainer(
    cluster: TestCluster, tmp_path: Path, trainer_role: str
) -> None:
    voter, follower = cluster.nodes["v1"], cluster.nodes["f1"]
    trainer = voter if trainer_role == "voter" else follower
    digests = run_training_job(voter, trainer)
    trainer.kill()
    shutil.rmtree(trainer.folder)

    if trainer is follower:
        retire_follower(cluster)
        paths = {kind: tmp_path / kind for kind in digests}
        with Client(voter.url, token=cluster.token) as client:
            for kind, digest in digests.items():
                client.download(digest, paths[kind])
    else:
        paths = {kind: follower.folder / "artifacts" / digest[:2] / digest for kind, digest in digests.items()}

    assert paths["model"].read_bytes() == b"weights"
    with tarfile.open(paths[TRAINING_STATE]) as archive:
        optimizer_file = archive.extractfile("optimizer")
        assert optimizer_file is not None
        assert optimizer_file.read() == b"momentum"

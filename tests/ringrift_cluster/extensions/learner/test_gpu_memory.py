"""A config on GPUs reserves no more RAM than a node has."""

from __future__ import annotations

import pytest

from ringrift_cluster.client import Client
from ringrift_cluster.extensions.learner.gpu_switch import move_config_to_gpus
from ringrift_cluster.projects.requirements import count_concurrent_jobs
from statemachine.commands.peers import JoinPeer
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import Gpu, PeerFacts
from tests.ringrift_cluster.operations import test_learner_values
from tests.ringrift_cluster.operations.test_learner_values import HEX, Cluster

cluster = test_learner_values.cluster

GIB = 1 << 30


def add_gpu_node(cluster: Cluster, name: str, ram_gib: float) -> None:
    gpus = (Gpu(f"GPU-{name}", "T4", 15 * GIB),)
    facts = PeerFacts(cpu_slots=4, ram_bytes=int(ram_gib * GIB), gpus=gpus, feature_level=SUPPORTED_FEATURE_LEVEL)
    cluster.voter.commit_commands(JoinPeer(name, 1, "boot", "follower", "http://127.0.0.1:1", facts))


@pytest.mark.parametrize("is_moved", [False, True])
@pytest.mark.parametrize(
    ("ram_gib", "training_gib", "selfplay_gib"), [(6.9, 4, 4), (7.6, 5, 5), (12.7, 10, 7), (32, 14, 7)]
)
def test_every_stage_fits_on_the_node_with_the_gpu(
    cluster: Cluster, is_moved: bool, ram_gib: float, training_gib: int, selfplay_gib: int
) -> None:
    add_gpu_node(cluster, "laptop", ram_gib)
    if is_moved:
        with Client(cluster.url) as client:
            move_config_to_gpus(client, "hex")
    else:
        cluster.run("configs", "create", "new", *HEX, "--gpu")
    stages = cluster.get_config("hex" if is_moved else "new").stages
    assert [stages[name].needs.ram_bytes // GIB for name in ("training", "selfplay")] == [training_gib, selfplay_gib]
    nodes = cluster.voter.machine.state.peers.values()
    assert all(count_concurrent_jobs(nodes, name, stage.needs) for name, stage in stages.items())


def test_the_command_can_be_repeated_after_the_nodes_have_changed(cluster: Cluster) -> None:
    for name, ram_gib in (("none", 0), ("small", 7.6), ("large", 64)):
        if ram_gib:
            add_gpu_node(cluster, name, ram_gib)
        assert cluster.run("configs", "create", name, *HEX, "--gpu")["created"]
    for name, training_gib in (("none", 14), ("small", 5), ("large", 14)):
        assert not cluster.run("configs", "create", name, *HEX, "--gpu")["created"]
        assert cluster.get_config(name).training.stage.needs.ram_bytes == training_gib * GIB


def test_the_move_to_gpus_names_the_experiment_that_it_changes(
    cluster: Cluster, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster.run("branch", "start", "hex", "small", "channels=16")
    with Client(cluster.url) as client:
        move_config_to_gpus(client, "hex")
    assert "hex.small" in capsys.readouterr().err

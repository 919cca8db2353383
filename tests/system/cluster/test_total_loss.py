"""Every machine is lost, and a new one continues from a backup. Real processes."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.client import Client
from ringrift_cluster.projects import manifest
from statemachine.schema.artifacts import LOSS_CURVES
from tests.support.checkouts import write
from tests.support.node_commands import cli, status_of
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster

#: A model file lists its training runs, and whether each run started with a training state.
PROGRAMS = {
    "init.py": "import sys; open(sys.argv[1], 'w').write('first')",
    "play.py": "import sys, uuid; open(sys.argv[2], 'w').writelines(f'{uuid.uuid4()}\\n' for _ in range(3))",
    "train.py": """import pathlib, sys, uuid
init, _, model, optimizer = map(pathlib.Path, sys.argv[1:])
start = "resumed" if optimizer.exists() else "fresh"
model.write_text(f"{init.read_text()} {start}:{uuid.uuid4()}")
print("step 1 loss 0.5")
optimizer.write_text(model.read_text())""",
    "match.py": """import os, sys
a, b, games = *map(os.path.getsize, sys.argv[1:3]), int(sys.argv[3])
wins = games // 2 if a == b else games * (a > b)
print(wins, "won,", games - wins, "lost")""",
    manifest.FILE: """
configs = ["hex8_2p"]
[initial]
run = "python -S init.py {out}/model.pt"
outputs = [{ glob = "*.pt", kind = "model" }]
[selfplay]
run = "python -S play.py {model} {out}/games.txt"
outputs = [{ glob = "*.txt", kind = "games", count = "lines", unit = "games" }]
[training]
run = "python -S train.py {init} {inputs:games} {out}/model.pt {state}/optimizer"
outputs = [{ glob = "*.pt", kind = "model" }]
[evaluation]
run = "python -S match.py {a} {b} {games}"
seats_a = 1
summary = "(?P<wins>[0-9]+) won, (?P<losses>[0-9]+) lost"
[loop.selfplay]
games_per_job = 3
job_ms = 0
stock = 1
ahead_games = 3
[loop.training]
games_between = 3
[loop.gate]
baselines = []
floor_games = 20
groups_per_job = 20
watch_games = 0
rating_games = 0
""",
}


@pytest.fixture
def clusters(tmp_path: Path) -> Iterator[tuple[TestCluster, TestCluster]]:
    """A running cluster of a voter and a worker, and the addresses for its successor."""
    old, new = TestCluster(tmp_path / "old", voters=1), TestCluster(tmp_path / "new", voters=1)
    try:
        old.start()
        old.apply_test_settings()
        new.configure_nodes()
        yield old, new
    finally:
        old.stop()
        new.stop()


def table(node: NodeProcess, name: str) -> list[dict[str, Any]]:
    return list(node.get(f"/state/dump?table={name}")["tables"][name].values())


def champion(node: NodeProcess) -> str:
    return next((row["digest"] for row in table(node, "models") if row["status"] == "champion"), "")


def read_losses_by_run(node: NodeProcess) -> dict[str, Any]:
    runs = json.loads(cli("losses", "hex8_2p", "--last", "200", "--json", "--api", node.url))
    return {run["run"]: run["losses"] for run in runs if run["state"] == "succeeded"}


def test_training_continues_from_the_champion_after_every_machine_is_lost(
    clusters: tuple[TestCluster, TestCluster], tmp_path: Path
) -> None:
    (old, new), checkout, file = clusters, tmp_path / "othello", tmp_path / "cluster.backup"
    for name, text in PROGRAMS.items():
        write(checkout, name, text=text)
    voter = old.nodes["v1"]
    api = ("--api", voter.url)
    cli("projects", "add", str(checkout), "--no-gpus", "--no-try", "--json", *api)
    wait_until(lambda: any(row["status"] == "former" for row in table(voter, "models")), "a promotion", 90.0)

    # Self-play is waiting for a training job, whose games only the backup will have.
    def is_training() -> bool:
        specs = [row["spec"] for row in table(voter, "work") if row["status"] == "pending"]
        return any(spec["work_type"] == "training" and spec.get("needs", {}).get("cpu_slots") == 3 for spec in specs)

    cli("settings", "change", "config/hex8_2p", "training.stage.needs.cpu_slots=3", *api)
    wait_until(is_training, "a training that no node is large enough for", 120.0)
    wait_until(
        lambda: all("v1" in row["holders"] for row in table(voter, "artifacts") if row["kind"] == LOSS_CURVES),
        "copies of the loss curves",
        60.0,
    )
    taken = json.loads(cli("cluster", "backup", str(file), "--json", *api))
    games = {entry["digest"] for entry in taken["files"] if entry["role"] == "games of hex8_2p"}
    assert games
    (saved,) = (entry["digest"] for entry in taken["files"] if entry["role"] == "champion of hex8_2p")
    weights = (voter.folder / "artifacts" / saved[:2] / saved).read_text()
    losses = read_losses_by_run(voter)
    assert losses["g1"] == {"loss": [0.5, 0.5]}
    old.nodes["f1"].kill()
    assert read_losses_by_run(voter) == losses
    old.stop()
    shutil.rmtree(old.folder)
    shutil.rmtree(checkout)

    voter, worker = new.nodes["v1"], new.nodes["f1"]
    api = ("--api", voter.url)
    cli("cluster", "restore", str(file), "--data-dir", str(voter.folder), "--cluster", voter.cluster)
    worker.name, worker.cpu_slots = "f2", 3
    voter.start()
    worker.start()
    wait_until(lambda: status_of(voter, "f1") == "dead", "the lost worker to be declared dead", 90.0)
    with Client(voter.url) as client:
        for digest in (*games, saved):
            client.download(digest, tmp_path / "restored")
    assert (tmp_path / "restored").read_text() == weights
    assert read_losses_by_run(voter) == losses
    known = {row["digest"] for row in table(voter, "models")}
    cli("nodes", "retire", "f1", *api)
    successor = wait_until(lambda: {champion(voter)} - known, "a new champion", 120.0).pop()
    successor_weights = (worker.folder / "artifacts" / successor[:2] / successor).read_text()
    assert successor_weights.startswith(f"{weights} ")
    later_runs = successor_weights.removeprefix(weights).split()
    assert {run.partition(":")[0] for run in later_runs} == {"resumed"}

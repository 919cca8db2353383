"""A real multi-process cluster tunes the heuristic of a built-in game, and selfplay uses the tuned weights."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.config import settings_profiles
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.state_machine import change_setting
from tests.support.waiting import wait_until

KEY = "square8_2p"


def with_heuristic_selfplay() -> list[Any]:
    """Return the demo settings with one config whose selfplay uses the heuristic."""
    found = settings_profiles.demo_profile()
    config = found[f"config/{KEY}"]
    stage = replace(config.selfplay.stage, params={"engine": "heuristic"})
    selfplay = replace(config.selfplay, stage=stage, games_per_job=20, ahead_games=0, stock=1)
    # Automatic sizes would lengthen the jobs that are queued before the new weights.
    training = replace(config.training, games_between=10**9, fixed_sizes=("games_per_job", "stock"))
    gate = replace(config.gate, baselines=(), groups_per_job=20)
    shown = {name: value for name, value in found.items() if not name.startswith("config/")}
    shown[f"config/{KEY}"] = replace(config, selfplay=selfplay, training=training, gate=gate)
    return [change_setting(name, value) for name, value in shown.items()]


@pytest.mark.cluster
@pytest.mark.long("test-learning")
def test_tuned_weights_pass_evaluation_and_are_used_in_selfplay(tmp_path: Path) -> None:
    cluster = TestCluster(tmp_path, voters=1, followers=2, cpu_slots=1)
    try:
        cluster.start()
        node = cluster.leader()
        node.propose(*with_heuristic_selfplay())
        # The games are seeded from the item names, so the search finds the same weights in every run.
        game = {"board_type": "square8", "num_players": 2, "search_id": "tune"}
        started = node.post("/cmaes/start", {**game, "generations": 1, "population_size": 4, "games_per_eval": 4})
        assert started.status_code == 200, started.text
        found = wait_until(lambda: ended(node, "tune"), "the search to end", 120)
        assert (found["status"], found["evaluations"]) == ("completed", 4), found
        test = wait_until(lambda: over(node, found["test_id"]), "the test of the weights", 120)
        assert test["winner"] == test["a"], test
        weights = wait_until(lambda: played_with(node), "selfplay with the new weights", 60)
        assert test["a"] == f"{weights}@heuristic"
    finally:
        cluster.stop()


def ended(node: NodeProcess, name: str) -> Any:
    (row,) = node.get(f"/cmaes/status?job_id={name}")["searches"]
    return row if row["status"] != "running" else None


def over(node: NodeProcess, name: str) -> Any:
    row = node.get(f"/abtest/status?test_id={name}")
    return row if row["status"] != "running" else None


def played_with(node: NodeProcess) -> str:
    """Return the weights that a successful selfplay job used."""
    for row in node.get("/work?status=completed&work_type=selfplay")["items"]:
        for one in row["spec"]["inputs"]:
            if one["name"] == "weights":
                return one["digest"]
    return ""

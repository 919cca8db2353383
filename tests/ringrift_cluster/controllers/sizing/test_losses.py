"""Self-play jobs are shortened only if several machines have been lost with their games."""

from __future__ import annotations

import math

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.sizing.choices import MIN_JOB_TO_START_RATIO
from ringrift_cluster.controllers.sizing.losses import estimate_run_ms_per_loss
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from tests.simulation.scheduling.throughput import ProgramCosts, ThroughputSimulation
from tests.support.state_machine import StateMachineCluster, add_work, assign_work, given, join_node, start_job

LIFETIME_MS = 100_000


def lose_nodes(node_count: int, jobs_per_node: int) -> StateMachineCluster:
    nodes = [f"node-{number}" for number in range(node_count)]
    cluster = given(*map(join_node, nodes)).advance_time(2_000)
    for number, node in enumerate(nodes * jobs_per_node):
        name = f"games-{number}"
        cluster.apply_steps(add_work(name), assign_work(name, node), start_job(name))
    cluster.advance_time(LIFETIME_MS, beating=nodes)
    return cluster.advance_time(cluster.state.timing.lease_duration_ms("selfplay") + 2_000)


@pytest.mark.parametrize("jobs_per_node", [1, 4])
def test_the_estimate_is_the_lifetime_of_machines_of_any_size(jobs_per_node: int) -> None:
    state = lose_nodes(3, jobs_per_node).state
    assert estimate_run_ms_per_loss(state) == pytest.approx(LIFETIME_MS, rel=0.04)


@pytest.mark.parametrize("node_count", [0, 2])
def test_the_loss_of_a_few_nodes_sets_no_limit(node_count: int) -> None:
    assert estimate_run_ms_per_loss(lose_nodes(node_count, 4).state) == math.inf


@pytest.mark.system
@pytest.mark.parametrize("is_automatic", [True, False])
def test_only_automatic_jobs_shrink_on_short_lived_machines(is_automatic: bool) -> None:
    selfplay = Selfplay(Stage("selfplay"), games_per_job=80, job_ms=1_800_000, ahead_games=0)
    training = Training(Stage("training"), 10**6, 10**6, pacing="independent")
    if not is_automatic:
        training = replace(training, fixed_sizes=("games_per_job",))
    simulation = ThroughputSimulation(ProgramCosts(start_s=20, selfplay_game_s=1, match_game_s=0), step_s=20)
    simulation.add_nodes(3)
    simulation.set_config("game", GameConfig(Stage("initial"), selfplay, training, Gate(Stage("evaluation"))))
    simulation.run(600)
    assert simulation.state.configs()["game"].selfplay.job_ms == selfplay.job_ms
    simulation.names.clear()
    simulation.add_nodes(3)
    simulation.run(900)
    job_ms = simulation.state.configs()["game"].selfplay.job_ms
    assert (job_ms < 600_000) == is_automatic
    assert job_ms >= MIN_JOB_TO_START_RATIO * 20_000 or not is_automatic

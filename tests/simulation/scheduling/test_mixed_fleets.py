"""Sizes, limits and the placement of training follow machines whose speeds differ tenfold, in virtual time."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.simulation.generations.simulation import MAX_STEP_S
from tests.simulation.generations.workloads import KEY, WORKLOADS, Workload, build_othello, build_project
from tests.simulation.scheduling.mixed_fleet import FAST_SPEED, SLOW_SPEED, Measurement, MixedFleet

pytestmark = pytest.mark.system

START_S = 10
#: A config reaches its full job length within the first time, and new machines are measured within the second.
MATURING_S, SETTLING_S = 4_000, 600


@pytest.fixture(autouse=True)
def allow_long_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachine.cluster.control.MAX_STEP_MS", MAX_STEP_S * 1_000)


def measure_busy_fleet(fleet: MixedFleet, seconds: int) -> Measurement:
    fleet.run(SETTLING_S)
    measurement = fleet.measure(seconds)
    assert 0.9 <= measurement.share_of_possible <= 1
    assert fleet.find_bottleneck(KEY).kind == "selfplay"
    assert fleet.refused == []
    return measurement


@pytest.mark.long("simulate-scheduling")
@pytest.mark.parametrize(
    ("workload", "kind", "slow_count", "seconds"),
    [("project", "gpu types", 28, 1_500), ("project", "cpu", 3, 5_000), ("othello", "one gpu type", 3, 5_000)],
)
def test_fast_machines_join_and_leave_a_slow_fleet(workload: str, kind: str, slow_count: int, seconds: int) -> None:
    fleet = MixedFleet(WORKLOADS[workload](3, START_S), kind)
    fleet.add_machines(slow_count, SLOW_SPEED)
    fleet.run(MATURING_S)
    slow_rate = measure_busy_fleet(fleet, seconds).games_per_s
    fast_nodes = fleet.add_machines(2, FAST_SPEED)
    assert measure_busy_fleet(fleet, seconds).games_per_s > slow_rate
    assert fleet.training_nodes[-1] in fast_nodes
    fleet.remove_nodes(fast_nodes)
    measure_busy_fleet(fleet, seconds)


@pytest.mark.long("simulate-scheduling")
@pytest.mark.parametrize(("workload", "kind"), [("project", "cpu"), ("othello", "gpu types")])
def test_slow_machines_raise_the_rate_and_do_not_attract_training(workload: str, kind: str) -> None:
    fleet = MixedFleet(WORKLOADS[workload](3, START_S), kind)
    fleet.add_machines(3, FAST_SPEED)
    fleet.run(MATURING_S)
    fast_rate = measure_busy_fleet(fleet, 6_000).games_per_s
    (training_node,) = set(fleet.training_nodes)
    fleet.add_machines(4, SLOW_SPEED)
    assert measure_busy_fleet(fleet, 6_000).games_per_s > fast_rate
    assert set(fleet.training_nodes) == {training_node}


@pytest.mark.long("simulate-scheduling")
def test_the_fixed_work_of_a_trainer_does_not_lengthen_generations() -> None:
    games_between, training_percent = {}, {}
    for work_s in (1, 100):
        project = build_project(2, start_s=2)
        fleet = MixedFleet(replace(project, costs=replace(project.costs, read_game_s=0, save_s=work_s)), "cpu")
        fleet.add_machines(2, FAST_SPEED)
        fleet.run(6_000)
        games_between[work_s] = fleet.state.config(KEY).training.games_between
        training_percent[work_s] = fleet.find_bottleneck(KEY).machine_time.training
    assert games_between[100] < 1.5 * games_between[1]
    assert training_percent[1] <= 1 < 10 <= training_percent[100]


@pytest.mark.long("simulate-scheduling")
def test_generations_grow_to_hide_the_loading_of_a_large_window() -> None:
    fleet = MixedFleet(build_othello(3, START_S), "gpu types")
    fleet.add_machines(3, FAST_SPEED)
    fleet.run(30_000)
    training = fleet.state.timings[KEY].training.recent[-1]
    selfplay_s = fleet.state.config(KEY).training.games_between * fleet.costs.selfplay_game_s
    assert 100 < training.load_ms / 1_000 < 0.06 * selfplay_s


def build_trainer_near_its_limit() -> Workload:
    """With this duration of a step, the trainer can just use the games of 28 slow machines."""
    workload = build_othello(3, START_S)
    return replace(workload, costs=replace(workload.costs, step_s=0.005, gpu_step=None))


@pytest.mark.long("simulate-scheduling")
def test_a_trainer_that_barely_keeps_up_leaves_no_machine_idle() -> None:
    fleet = MixedFleet(build_trainer_near_its_limit(), "gpu types")
    fleet.add_machines(28, SLOW_SPEED)
    fleet.run(MATURING_S)
    measure_busy_fleet(fleet, 8_000)


@pytest.mark.long("simulate-scheduling")
def test_a_trainer_that_falls_slightly_behind_is_the_bottleneck() -> None:
    fleet = MixedFleet(replace(build_trainer_near_its_limit(), max_training_games=150_000), "gpu types")
    fleet.add_machines(27, SLOW_SPEED)
    fleet.run(2 * MATURING_S)
    for _ in range(4):
        fleet.run(SETTLING_S)
        assert fleet.find_bottleneck(KEY).kind == "training"


@pytest.mark.long("simulate-scheduling")
def test_training_stays_on_one_of_several_equal_busy_machines() -> None:
    fleet = MixedFleet(build_othello(3, START_S), "gpu types")
    fleet.add_machines(6, FAST_SPEED)
    fleet.run(MATURING_S)
    measurement = fleet.measure(5_000)
    assert measurement.training_jobs >= 5
    assert measurement.training_moves == 0

"""A new config keeps a large or distant fleet busy."""

from __future__ import annotations

from collections import defaultdict

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.sizing.controller import resize_configs
from ringrift_cluster.diagnostics.bottlenecks import BottleneckFinder
from ringrift_cluster.extensions.autoscaler.demand import SelfplayDemand
from statemachine.schema.peers import PeerStatus
from statemachine.settings import Autoscaling
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from tests.simulation.scheduling.throughput import ProgramCosts, ThroughputSimulation

KEY = "game"


def start(slots: int, training_s: int = 140, **training: object) -> ThroughputSimulation:
    simulation = ThroughputSimulation(ProgramCosts(10, selfplay_game_s=0.3, match_game_s=0.3), step_s=4)
    simulation.add_nodes(1, slots=slots)
    config = GameConfig(
        Stage("initial"),
        Selfplay(Stage("selfplay"), games_per_job=200, ahead_games=800),
        Training(Stage("training"), 400, 2_000, **{"pacing": "independent", **training}),
        Gate(Stage("evaluation")),
    )
    simulation.set_config(KEY, config)
    simulation.run_until(lambda: count_selfplay_jobs(simulation))
    simulation.costs = ProgramCosts(10, selfplay_game_s=0.3, match_game_s=0.3, save_s=training_s)
    return simulation


def count_selfplay_jobs(simulation: ThroughputSimulation) -> int:
    while simulation.run_policies(step_ms=0):
        pass
    return simulation.state.index.count_live_jobs("selfplay", KEY)


def resize_after_uploads(simulation: ThroughputSimulation, usual_s: int, last_s: int, promotions: int) -> None:
    state = simulation.state
    timing = state.timings[KEY].training
    timing = replace(timing, recent=(replace(timing.smallest, prepare_ms=1000 * usual_s),))
    state.timings[KEY] = replace(state.timings[KEY], training=timing, training_upload_ms=1000 * last_s)
    state.totals[KEY] = replace(state.totals[KEY], promotions=promotions)
    simulation.apply(*resize_configs(state))


@pytest.mark.system
def test_no_slot_is_idle_from_the_first_model_to_the_second() -> None:
    simulation = start(slots=25)
    while len(simulation.state.models) < 2:
        assert count_selfplay_jobs(simulation) >= 23
        assert len(simulation.list_live_jobs()) == 25
        simulation.step()
    assert simulation.refused == []


@pytest.mark.parametrize(
    "training", [{"fixed_sizes": ("ahead_games",)}, {"pacing": "lockstep"}, {"steps_per_thousand_games": 500}]
)
def test_the_first_round_keeps_a_lead_that_is_fixed_or_would_lengthen_training(training: dict[str, object]) -> None:
    assert start(slots=25, **training).state.config(KEY).selfplay.ahead_games == 800


@pytest.mark.system
def test_the_lead_rents_few_machines_while_the_limit_of_the_trainer_is_unknown() -> None:
    simulation = start(slots=10)
    demands_by_model_count = defaultdict(set)
    while len(simulation.state.models) < 3:
        assert count_selfplay_jobs(simulation)
        demand = SelfplayDemand(simulation.state, Autoscaling(fill_budget=True), simulation.state.peers.values(), ())
        demands_by_model_count[len(simulation.state.models)].add(sum(demand.jobs.values()))
        simulation.step()
    assert max(demands_by_model_count[1]) <= 5 < max(demands_by_model_count[2]) <= 10


def test_new_machines_justify_no_further_machines_before_the_next_training_job_ends() -> None:
    simulation = start(slots=10)
    state = simulation.state
    simulation.run_until(lambda: len(state.models) == 2)
    simulation.add_nodes(1, slots=10)
    simulation.run_until(lambda: count_selfplay_jobs(simulation) > 14)
    assert len(state.models) == 2
    assert SelfplayDemand(state, Autoscaling(fill_budget=True), state.peers.values(), ()).jobs == {}


@pytest.mark.system
@pytest.mark.parametrize("departure", [{"draining": True}, {"status": PeerStatus.DEAD}])
def test_the_jobs_of_a_departing_node_do_not_enlarge_the_fleet(departure: dict[str, object]) -> None:
    simulation = start(slots=10)
    state = simulation.state
    simulation.run_until(lambda: len(state.models) == 2)
    simulation.add_nodes(3, slots=10)
    simulation.run_until(lambda: count_selfplay_jobs(simulation) > 34)
    *staying_nodes, departing_node = state.peers.values()
    state.peers[departing_node.peer] = replace(departing_node, **departure)
    assert len(state.models) == 2
    assert SelfplayDemand(state, Autoscaling(fill_budget=True), staying_nodes, ()).jobs == {}


@pytest.mark.system
def test_selfplay_stops_if_the_first_training_job_never_ends() -> None:
    simulation = start(slots=10, training_s=10**6)
    simulation.run_until(lambda: not count_selfplay_jobs(simulation), max_s=1_200)
    assert len(simulation.state.models) == 1


@pytest.mark.system
@pytest.mark.parametrize(
    ("usual_s", "last_s", "promotions", "is_enlarged"),
    [(80, 80, 1, True), (80, 80, 0, False), (9, 9, 1, False), (2, 600, 1, False), (80, 2, 1, False)],
)
def test_only_uploads_that_are_always_slow_enlarge_a_young_generation(
    usual_s: int, last_s: int, promotions: int, is_enlarged: bool
) -> None:
    simulation = start(slots=2, training_s=60)
    state = simulation.state
    simulation.run_until(lambda: state.totals.get(KEY) and state.totals[KEY].training_jobs)
    resize_after_uploads(simulation, usual_s, last_s, promotions)
    # A slot plays 200 games in 70 seconds, and so about 4,600 games in the time of twenty uploads.
    assert state.config(KEY).training.games_between == pytest.approx(4_600 if is_enlarged else 400, rel=0.15)


@pytest.mark.parametrize(("usual_s", "last_s", "is_shown"), [(83, 83, True), (37, 37, False), (2, 600, False)])
def test_the_advice_gives_the_upload_time_if_it_exceeds_the_training(usual_s: int, last_s: int, is_shown: bool) -> None:
    simulation = start(slots=2, training_s=60)
    state = simulation.state
    simulation.run_until(lambda: state.totals.get(KEY) and state.totals[KEY].training_jobs)
    resize_after_uploads(simulation, usual_s, last_s, promotions=1)
    assert (str(last_s) in BottleneckFinder(state).find_bottleneck(KEY, state.config(KEY)).advice) is is_shown

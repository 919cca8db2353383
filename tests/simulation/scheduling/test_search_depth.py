"""The search depth follows the machines that a config has, in virtual time."""

from __future__ import annotations

from itertools import groupby

import pytest
from msgspec.structs import replace

from executors.game_rules.openspiel_rules import measure_game_properties
from ringrift_cluster.extensions.learner import openspiel_settings
from ringrift_cluster.extensions.learner.growth_limits import enable_growth
from ringrift_cluster.extensions.learner.mature_batch import schedule_mature_batch
from statemachine.schema.jobs import Job
from statemachine.settings.search_depth import read_config_depth, read_depth
from tests.bench.fleet_scaling import OthelloFleet
from tests.simulation.scheduling.throughput import H100, ProgramCosts, ThroughputSimulation

pytestmark = pytest.mark.system

KEY, LOWEST_DEPTH = "othello", 64
#: At the lowest depth, the trainer can read the games of about one GPU.
COSTS = ProgramCosts(start_s=10, selfplay_game_s=0.02, match_game_s=0.06, step_s=0.04, simulations=LOWEST_DEPTH)


class SearchingFleet(ThroughputSimulation):
    """As in the real search, each position costs more in a deeper tree. The timings do not assume that."""

    def _compute_work_s(self, job: Job) -> float:
        depth = read_depth(self.state.work[job.work].spec.params) if job.work_type == "selfplay" else LOWEST_DEPTH
        return super()._compute_work_s(job) * (depth / LOWEST_DEPTH) ** 0.3


def record_depths(fleet: ThroughputSimulation, minutes: int) -> list[int]:
    depths = []
    for _ in range(60 * minutes // fleet.step_s):
        depths.append(read_config_depth(fleet.state.config(KEY)))
        fleet.step()
    assert fleet.refused == []
    return [depth for depth, _ in groupby(depths)]


@pytest.fixture
def fleet() -> ThroughputSimulation:
    facts = measure_game_properties(KEY)
    sizes = openspiel_settings.choose_default_hyperparameters(facts, gpu=True)
    fleet = SearchingFleet(COSTS, step_s=6, templates=openspiel_settings.build_openspiel_job_templates())
    fleet.add_nodes(6, gpu=H100)
    fleet.set_config(KEY, openspiel_settings.build_openspiel_game_config(facts, sizes, gpu=True))
    depths = record_depths(fleet, 30)
    # The first estimate at a new depth can be one step too high.
    assert depths[:-1] == sorted(depths[:-1])
    assert max(depths) <= 1.5 * depths[-1]
    assert depths[-1] >= 4 * LOWEST_DEPTH
    return fleet


def test_the_depth_settles_and_falls_when_machines_leave(fleet: ThroughputSimulation) -> None:
    earlier_s = fleet.spent.work_s["selfplay"]
    assert len(record_depths(fleet, 40)) == 1
    assert fleet.spent.work_s["selfplay"] - earlier_s > 0.8 * 20 * 40 * 60
    assert list(fleet.state.timings[KEY].selfplay) == [H100]
    fleet.remove_nodes(fleet.names[1:])
    assert record_depths(fleet, 10)[-1] == LOWEST_DEPTH


def test_the_depth_falls_when_other_configs_take_their_share(fleet: ThroughputSimulation) -> None:
    for key in ("second", "third"):
        fleet.set_config(key, fleet.state.stored_configs[KEY])
    depths = record_depths(fleet, 10)
    assert depths == sorted(depths, reverse=True)
    assert 2 * depths[-1] <= depths[0]


@pytest.mark.long("simulate-scheduling")
def test_the_waiting_games_of_a_shallow_search_do_not_stop_a_deeper_search() -> None:
    facts = measure_game_properties(KEY)
    sizes = openspiel_settings.choose_default_hyperparameters(facts, gpu=True)
    config = openspiel_settings.build_openspiel_game_config(facts, sizes, gpu=True, has_fixed_depth=True)
    fleet = OthelloFleet(1)
    fleet.step_s = 10
    fleet.add_nodes(12, gpu=H100)
    fleet.set_config(KEY, config)
    fleet.run(3_600)
    stage = replace(config.selfplay.stage, params=config.selfplay.stage.params | {"simulations": "1024"})
    fleet.set_config(KEY, replace(config, selfplay=replace(config.selfplay, stage=stage)))
    fleet.run(300)
    assert fleet.state.sizes[KEY].sizes.steps_percent < 50, "more steps would delay the waiting games"
    fleet.run(900)
    assert sum(job.work_type == "selfplay" for job in fleet.list_live_jobs()) >= 36
    generation_count = len(fleet.history)
    fleet.run(1_800)
    assert len(fleet.history) > generation_count


class CpuFleet(ThroughputSimulation):
    """A step on a CPU takes longer with a larger batch, but less than proportionally."""

    def _compute_work_s(self, job: Job) -> float:
        batch_size = int(self.state.work[job.work].spec.params.get("batch_size", 64))
        return super()._compute_work_s(job) * (batch_size / 64) ** 0.8


def test_the_depth_does_not_dip_when_the_batch_grows() -> None:
    facts = measure_game_properties(KEY)
    sizes = openspiel_settings.choose_default_hyperparameters(facts)
    config = enable_growth(openspiel_settings.build_openspiel_game_config(facts, sizes), sizes, facts.cells)
    costs = ProgramCosts(start_s=4, selfplay_game_s=0.1, match_game_s=0.05, step_s=0.04, simulations=sizes.simulations)
    fleet = CpuFleet(costs, step_s=5, templates=openspiel_settings.build_openspiel_job_templates())
    fleet.add_nodes(6, slots=8)
    fleet.set_config(KEY, schedule_mature_batch(config, facts))
    depths = record_depths(fleet, 25)
    assert fleet.state.timings[KEY].training_setup.batch_size == "256"
    assert depths == sorted(depths)

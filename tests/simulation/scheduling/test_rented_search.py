"""Rented machines deepen the search up to its cap, and only `fill_budget` rents machines for a deeper search."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.demand import SelfplayDemand
from ringrift_cluster.extensions.autoscaler.offers import MachineOffer, build_peer_facts
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.search_depth import read_config_depth
from tests.simulation.scheduling.rented_fleet import RentedFleet
from tests.simulation.scheduling.throughput import ProgramCosts

pytestmark = pytest.mark.system

KEY, LOWEST_DEPTH, HOUR_S = "connect4_2p", 64, 3_600
OFFER = MachineOffer("small", 100, build_peer_facts(cpu_slots=1, ram_gb=16))
#: At the lowest depth, the trainer can read the games of about two machines.
COSTS = ProgramCosts(start_s=10, selfplay_game_s=1, match_game_s=0.1, step_s=2, simulations=LOWEST_DEPTH)


def build_config(max_depth: int) -> GameConfig:
    search = Stage("selfplay", {"engine": "gumbel-mcts", "simulations": str(LOWEST_DEPTH)})
    trainer = Stage("training", {"batch_size": "256"}, priority=100)
    return GameConfig(
        Stage("initial"),
        Selfplay(search, games_per_job=25, ahead_games=150, max_simulations=max_depth),
        Training(trainer, 50, 1_000, steps_per_thousand_games=1_000, pacing="independent"),
        Gate(Stage("evaluation"), promote="always", baselines=(), watch_games=0, rating_games=0),
    )


def start_fleet(machine_count: int, max_depth: int, **policy: object) -> RentedFleet:
    # The search needs about ten minutes to occupy all machines.
    fleet = RentedFleet(COSTS, [OFFER], idle_ms=900_000, down_pause_ms=60_000, **policy)
    fleet.add_rented_machines(machine_count, OFFER)
    fleet.set_config(KEY, build_config(max_depth))
    return fleet


def read_depth(fleet: RentedFleet) -> int:
    return read_config_depth(fleet.state.configs()[KEY])


def lose_machines(fleet: RentedFleet, count: int) -> None:
    names = fleet.names[-count:]
    fleet.remove_nodes(names)
    for name in names:
        del fleet.cloud.machines[name]


def test_rented_machines_deepen_the_search_and_are_returned_at_the_cap() -> None:
    fleet = start_fleet(14, 2_048)
    fleet.run(HOUR_S)
    assert read_depth(fleet) >= 4 * LOWEST_DEPTH
    assert len(fleet.cloud.machines) == 14
    fleet.set_config(KEY, build_config(2 * LOWEST_DEPTH))
    fleet.run(HOUR_S)
    assert read_depth(fleet) == 2 * LOWEST_DEPTH
    assert len(fleet.cloud.machines) <= 9
    assert fleet.cloud.created == []


def test_a_deep_search_without_any_node_gets_one_machine() -> None:
    fleet = start_fleet(14, 2_048, pending_per_node=3)
    fleet.run(HOUR_S / 2)
    lose_machines(fleet, 14)
    fleet.run(HOUR_S / 2)
    assert len(fleet.cloud.created) == 1


@pytest.mark.long("simulate-scheduling")
def test_the_budget_is_used_and_lost_machines_are_replaced() -> None:
    fleet = start_fleet(1, 2_048, fill_budget=True, budget_cents=20 * OFFER.cents)
    fleet.run(1.5 * HOUR_S)
    assert (len(fleet.cloud.machines), len(fleet.cloud.created)) == (20, 19)
    lose_machines(fleet, 6)
    fleet.run(HOUR_S)
    assert (len(fleet.cloud.machines), len(fleet.cloud.created)) == (20, 25)
    assert read_depth(fleet) >= 6 * LOWEST_DEPTH


def test_launches_end_at_the_cap() -> None:
    fleet = start_fleet(1, 3 * LOWEST_DEPTH, fill_budget=True)
    fleet.run(HOUR_S)
    launch_count = len(fleet.cloud.created)
    fleet.run(1.5 * HOUR_S)
    assert len(fleet.cloud.created) == launch_count < 12
    assert read_depth(fleet) == 3 * LOWEST_DEPTH


def test_only_a_config_that_keeps_an_unused_share_stops_rentals_for_a_deeper_search() -> None:
    fleet = start_fleet(1, 2_048, fill_budget=True, max_nodes=3)
    fleet.run(HOUR_S / 4)

    def count_wanted_jobs() -> float:
        return sum(SelfplayDemand(fleet.state, fleet.state.autoscaling, (), ()).jobs.values())

    usable_jobs = fleet.state.sizes[KEY].sizes.usable_jobs
    assert count_wanted_jobs() > usable_jobs
    config = build_config(0)
    fleet.set_config("idle", replace(config, selfplay=replace(config.selfplay, stock=0)))
    assert count_wanted_jobs() > usable_jobs
    fleet.set_config("without-model", config)
    assert count_wanted_jobs() == usable_jobs


@pytest.mark.long("simulate-scheduling")
def test_the_search_takes_the_rented_machines_that_another_config_cannot_use() -> None:
    fleet = start_fleet(1, 2_048, fill_budget=True, budget_cents=20 * OFFER.cents)
    fleet.set_config("fixed", build_config(0))
    fleet.run(2 * HOUR_S)
    assert (len(fleet.cloud.machines), len(fleet.cloud.created)) == (20, 19)
    assert fleet.find_bottleneck(KEY).surplus_machines == 0

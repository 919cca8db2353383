"""The autoscaler returns the machines whose games training cannot use, and the advice puts them to use."""

from __future__ import annotations

import re
from dataclasses import replace as replace_costs

import pytest

from ringrift_cluster.extensions.autoscaler.offers import MachineOffer, build_peer_facts
from tests.simulation.scheduling.rented_fleet import RentedFleet
from tests.simulation.scheduling.test_throughput import KEY, build_project_config
from tests.simulation.scheduling.throughput import ProgramCosts

pytestmark = pytest.mark.system

HOUR_S = 3_600
OFFER = MachineOffer("small", 100, build_peer_facts(cpu_slots=2, ram_gb=16))
#: The trainer and the self-play whose games it can read need six machines.
COSTS = ProgramCosts(start_s=10, selfplay_game_s=1, match_game_s=0.3, read_game_s=0.1, save_s=10)


def start_project(**policy: object) -> RentedFleet:
    fleet = RentedFleet(COSTS, [OFFER], max_nodes=24, **policy)
    fleet.add_rented_machines(24, OFFER)
    fleet.set_config(KEY, build_project_config(COSTS))
    return fleet


def measure_training_use(fleet: RentedFleet) -> float:
    """Return the new games that training reads, as a share of what a trainer without any pause or start-up reads."""

    def finish_generation() -> int:
        file_count = len(fleet.trained_files)
        fleet.run_until(lambda: len(fleet.trained_files) > file_count)
        return sum(fleet.trained_files.values())

    earlier_games, start_s = finish_generation(), fleet.elapsed_s
    fleet.run(HOUR_S)
    games = finish_generation() - earlier_games
    return games * fleet.costs.read_game_s / (fleet.elapsed_s - start_s)


@pytest.mark.long("simulate-scheduling")
def test_surplus_machines_are_returned_and_rented_again_only_for_a_faster_trainer() -> None:
    fleet = start_project(fill_budget=True)
    fleet.run(HOUR_S)
    assert 16 <= fleet.find_bottleneck(KEY).surplus_machines <= 18
    fleet.run(2 * HOUR_S)
    assert len(fleet.cloud.machines) <= 8
    assert measure_training_use(fleet) > 0.9
    assert (fleet.cloud.created, fleet.alerts, fleet.refused) == ([], set(), [])
    fleet.costs = replace_costs(COSTS, read_game_s=COSTS.read_game_s / 3)
    fleet.run_until(lambda: len(fleet.cloud.machines) >= 10, max_s=3 * HOUR_S)


@pytest.mark.long("simulate-scheduling")
def test_the_recommended_search_uses_the_surplus_for_as_many_games() -> None:
    fleet = start_project(min_nodes=50)
    # These programs report no progress, so the first jobs that take four times as long would count as hung.
    del fleet.policies["hung"]
    fleet.run(HOUR_S)
    (factor,) = re.findall(r"\d+\.\d", fleet.find_bottleneck(KEY).advice)
    fleet.costs = replace_costs(COSTS, selfplay_game_s=float(factor) * COSTS.selfplay_game_s)
    fleet.run(HOUR_S)
    assert measure_training_use(fleet) > 0.85
    assert fleet.find_bottleneck(KEY).surplus_machines <= 3

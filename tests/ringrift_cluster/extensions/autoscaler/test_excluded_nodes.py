"""The autoscaler replaces a machine that is excluded from a config."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.demand import SelfplayDemand
from ringrift_cluster.extensions.autoscaler.offers import MachineOffer, build_peer_facts
from ringrift_cluster.extensions.autoscaler.policy import InMemoryScalingState, ScalingDecision, decide_scaling
from statemachine.commands.peers import DrainPeer
from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay
from statemachine.settings import Autoscaling, Machine, Rentals, Rented
from tests.support.playing_nodes import PlayingCluster
from tests.support.state_machine import CONFIG, add_work, assign_work, change_setting, define_game_config

HOUR_MS = 3_600_000
OFFER = MachineOffer("cpu", 5, build_peer_facts(4, 16))
POLICY = Autoscaling(enabled=True, budget_cents=100, min_nodes=1)


def build_cluster(*, is_excluded: bool) -> PlayingCluster:
    """Return a cluster whose only schedulable node is the rented machine `bad`."""
    cluster = PlayingCluster()
    cluster.apply_steps(change_setting("machine/bad", Machine(rented=Rented(OFFER.type, OFFER.cents))))
    cluster.add_players("bad")
    cluster.play("bad")
    cluster.advance_time(POLICY.up_pause_ms, beating=["a", "bad"])
    cluster.apply_steps(DrainPeer("a", True))
    if is_excluded:
        cluster.apply_steps(ExcludeFromSelfplay(CONFIG, "bad", "its games are short"))
    return cluster


def decide(cluster: PlayingCluster) -> ScalingDecision:
    hour_ago_ms = cluster.now_ms - HOUR_MS
    memory = InMemoryScalingState({"bad": hour_ago_ms}, hour_ago_ms, Rentals(failures={OFFER.type: 0}))
    return decide_scaling(cluster.state, POLICY, (OFFER,), memory)


@pytest.mark.parametrize("is_excluded", [False, True])
def test_machine_is_rented_for_items_that_only_an_excluded_node_could_run(is_excluded: bool) -> None:
    cluster = build_cluster(is_excluded=is_excluded)
    cluster.apply_steps(add_work("more", template="run"))
    assert bool(decide(cluster).rent) == is_excluded


@pytest.mark.parametrize("is_excluded", [False, True])
def test_excluded_machine_is_not_kept_for_the_minimum_of_nodes(is_excluded: bool) -> None:
    assert ("bad" in decide(build_cluster(is_excluded=is_excluded)).end) == is_excluded


@pytest.mark.parametrize("config", [CONFIG, "other"])
def test_excluded_node_that_runs_other_jobs_is_capacity_only_for_other_configs(config: str) -> None:
    cluster = build_cluster(is_excluded=True)
    cluster.apply_steps(define_game_config("other"), add_work("busy", config="other"), assign_work("busy", "bad"))
    cluster.apply_steps(add_work("more", config=config))
    assert bool(decide(cluster).rent) == (config == CONFIG)


def test_excluded_node_neither_meets_nor_cancels_the_demand_for_selfplay() -> None:
    def count_missing_jobs(cluster: PlayingCluster, *nodes: str) -> float:
        peers = [cluster.state.peers[name] for name in nodes]
        return sum(SelfplayDemand(cluster.state, replace(POLICY, fill_budget=True), peers, nodes).jobs.values())

    cluster = build_cluster(is_excluded=True)
    assert count_missing_jobs(cluster, "bad") == count_missing_jobs(cluster) > 0
    assert count_missing_jobs(build_cluster(is_excluded=False), "bad") == 0

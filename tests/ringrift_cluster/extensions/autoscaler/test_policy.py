"""Tests of the policy that decides from the cluster state when to rent and terminate machines."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.extensions.autoscaler.offers import MachineOffer, build_peer_facts
from ringrift_cluster.extensions.autoscaler.policy import InMemoryScalingState, ScalingDecision, decide_scaling
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.cluster import ConfigureVoters, PauseCluster
from statemachine.commands.peers import RemovePeer
from statemachine.settings import Autoscaling, Machine, Rental, Rentals, Rented, Timing
from statemachine.types import Needs, VoterInfo
from tests.support.messages import mentions, numbers_in
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    define_template,
    digest_of,
    given,
    join_node,
)

CPU = MachineOffer("cpu", 5, build_peer_facts(4, 16))
BIG = MachineOffer("big", 9, build_peer_facts(16, 64))
GPU = MachineOffer("gpu", 70, build_peer_facts(8, 64, 1, 24))
OFFERS = (GPU, BIG, CPU)
POLICY = Autoscaling(enabled=True, budget_cents=1_000)
HOUR_MS = 3_600_000
#: nodes have joined from machines of these types
PROVEN = Rentals(failures={"cpu": 0, "big": 0, "gpu": 0})


def site(items: int = 0, needs: Needs | None = None, *more: Any, nodes: int = 2) -> StateMachineCluster:
    work = (add_work(f"w{n}", template="run", needs=needs) for n in range(items))
    return given(define_template(), *(join_node(f"n{n}") for n in range(nodes)), *work, *more)


def rented(name: str = "r", **fields: Any) -> Any:
    return change_setting(f"machine/{name}", Machine(rented=Rented(**{"type": "cpu", "cents": 5, **fields})))


def decided(
    cluster: StateMachineCluster,
    policy: Autoscaling = POLICY,
    idle_ms: int = 0,
    ended_ms: int = HOUR_MS,
    rentals: Rentals = PROVEN,
) -> ScalingDecision:
    now = cluster.state.now_ms
    idle = dict.fromkeys(cluster.state.machines(), now - idle_ms)
    return decide_scaling(cluster.state, policy, OFFERS, InMemoryScalingState(idle, now - ended_ms, rentals))


def types(decision: ScalingDecision) -> list[str]:
    return [offer.type for offer in decision.rent]


@pytest.mark.parametrize(("items", "rent"), [(0, 0), (20, 0), (21, 1), (40, 2), (90, 3)])
def test_machines_are_rented_when_more_than_ten_items_wait_for_each_node(items, rent):
    found = decided(site(items))
    assert types(found) == ["cpu"] * rent
    assert (found.nodes, found.waiting) == (2, items)
    assert {items, 2} <= numbers_in(found.because)


@pytest.mark.parametrize(("waiting_nodes", "rents"), [(1, True), (2, False)])
def test_no_machine_is_rented_while_most_nodes_wait_for_files(waiting_nodes, rents):
    timing = change_setting("timing", Timing(start_within_ms=HOUR_MS))
    jobs = (assign_work(f"w{number}", f"n{number}") for number in range(waiting_nodes))
    cluster = site(40, Needs(cpu_slots=4), timing, *jobs).advance_time(400_000, beating=["n0", "n1"])
    assert bool(decided(cluster).rent) == rents


@pytest.mark.parametrize(
    ("needs", "amounts"), [(Needs(gpus=1, vram_bytes=25 << 30), ("25,600", "24,576")), (Needs(cpu_slots=17), (17, 16))]
)
def test_work_that_no_type_can_run_is_compared_with_the_closest_type(needs, amounts):
    decision = decided(site(1, needs))
    assert not decision.rent
    assert mentions(decision.because, *amounts)


def test_the_cheapest_machine_that_can_do_the_work_is_rented():
    assert types(decided(site(21, Needs(cpu_slots=8), nodes=2))) == ["big"]
    # No node has a GPU, so one item is reason enough.
    found = decided(site(1, Needs(gpus=1)))
    assert (types(found), "selfplay" in found.because) == (["gpu"], True)
    assert not decided(site(1, Needs(gpus=4))).rent
    assert types(decided(site(21), replace(POLICY, types=("big", "gpu")))) == ["big"]


def test_machines_on_their_way_count_and_are_waited_for():
    cluster = site(30, None, rented())
    assert decided(cluster).coming == 1
    assert not decided(cluster).rent
    assert not decided(site(50, None, rented())).rent, "the last ones were rented a moment ago"
    later = site(50, None, rented()).advance_time(61_000, beating=["n0", "n1"])
    assert types(decided(later)) == ["cpu", "cpu"]


def test_the_budget_and_the_highest_number_are_kept():
    found = decided(site(50, None), replace(POLICY, budget_cents=12))
    assert types(found) == ["cpu", "cpu"]
    assert {5, 12} <= numbers_in(found.because)
    assert not decided(site(50), Autoscaling()).rent
    assert types(decided(site(50), replace(POLICY, max_nodes=3))) == ["cpu"]
    assert "max_nodes" in decided(site(50), replace(POLICY, max_nodes=2)).because


def test_nodes_that_are_silent_for_a_moment_are_not_replaced():
    assert not decided(site(20).advance_time(50_000)).rent


def test_nothing_is_rented_while_the_cluster_is_paused():
    assert decided(site(50)).rent
    assert not decided(site(50, None, PauseCluster(True))).rent


def ending(decision: ScalingDecision) -> dict[str, set[float]]:
    """Return the machines to terminate, each with the numbers in its reason."""
    return {name: numbers_in(reason) for name, reason in decision.end.items()}


def silent(*more: Any, nodes: int = 3) -> StateMachineCluster:
    """Build a cluster with one rented node that has missed five heartbeats, while the other nodes are reachable."""
    cluster = site(0, None, rented(), join_node("r"), *more, nodes=nodes)
    return cluster.advance_time(75_000, beating=[f"n{n}" for n in range(nodes)])


def test_a_machine_ends_after_an_hour_without_a_job_whether_or_not_it_is_reachable():
    cluster = silent()
    assert ending(decided(cluster, idle_ms=HOUR_MS)) == {"r": {60}}
    assert not decided(cluster, idle_ms=HOUR_MS - 1).end
    assert not decided(cluster, idle_ms=HOUR_MS, ended_ms=299_999).end
    cluster.apply_steps(join_node("r", incarnation=2))
    assert decided(cluster, idle_ms=HOUR_MS).end


@pytest.mark.parametrize(("policy", "ends"), [(POLICY, True), (replace(POLICY, min_nodes=1), False)])
def test_the_only_worker_is_kept_only_on_request(policy, ends):
    assert bool(decided(site(0, None, rented(), join_node("r"), nodes=0), policy, idle_ms=HOUR_MS).end) == ends


@pytest.mark.parametrize(
    "kept",
    [
        silent(ConfigureVoters((VoterInfo("r", "r:1"),))),
        silent(RegisterArtifact(digest_of("x"), 1, "data", "", "r")),
        silent(change_setting("machine/r", Machine())),
    ],
    ids=["a voter", "the only holder of a file", "not rented"],
)
def test_protected_machines_are_never_terminated(kept):
    assert not decided(kept, idle_ms=10 * HOUR_MS).end


def test_a_machine_ends_when_no_node_joined_whatever_else_holds():
    rentals = Rentals({"r": Rental("cpu", 5, 0, "failed")}, {}, {"cpu": 1})
    cluster = site(50, None, rented(), nodes=1).advance_time(HOUR_MS, beating=["n0"])
    found = decided(cluster, ended_ms=0, rentals=rentals)
    assert ending(found) == {"r": {60}}
    assert found.coming == 0


def test_a_dead_machine_ends_though_few_nodes_are_left_and_so_does_one_whose_node_was_removed():
    cluster = site(0, None, rented(), join_node("r"), nodes=1).advance_time(HOUR_MS, beating=["n0"])
    assert ending(decided(cluster, replace(POLICY, min_nodes=2), idle_ms=HOUR_MS)) == {"r": {60}}
    cluster.apply_steps(RemovePeer("r"))
    joined = replace(PROVEN, machines={"r": Rental("cpu", 5, 0, "joined")})
    found = decided(cluster, idle_ms=HOUR_MS, rentals=joined)
    assert ending(found) == {"r": {60}}


@pytest.mark.parametrize(("failures", "rent"), [({}, 2), ({"cpu": 0}, 3), ({"cpu": 1}, 1), ({"cpu": 2}, 0)])
def test_machine_type_is_suspended_after_two_join_failures(failures, rent):
    policy = replace(POLICY, types=("cpu",))
    found = decided(site(90), policy, rentals=Rentals(failures=failures))
    assert types(found) == ["cpu"] * rent
    assert rent or "cpu" in found.because


def test_exhausted_monthly_budget_stops_renting_and_scales_down():
    cluster = site(90, None, *(rented(f"r{n}", cents=50) for n in range(4)), *(join_node(f"r{n}") for n in range(4)))
    cluster.advance_time(10 * 60_000, beating=["n0", "n1", *(f"r{n}" for n in range(4))])
    policy = replace(POLICY, month_budget_cents=1_000)
    assert types(decided(cluster, policy)) == ["cpu"] * 3
    spent = replace(PROVEN, cent_ms={0: 880 * HOUR_MS})
    found = decided(cluster, policy, rentals=spent)
    assert found.rent == ()
    assert list(found.end) == ["r0", "r1"], "the rest pays two machines for an hour"
    assert {1_000, 30} <= numbers_in(found.because)


@pytest.mark.parametrize(("kind", "ends"), [("games", True), ("model", False)])
@pytest.mark.parametrize("budget", [{"day_budget_cents": 1}, {"budget_cents": 1}])
def test_games_do_not_keep_a_silent_machine_beyond_the_budget(kind, ends, budget):
    cluster = silent(RegisterArtifact(digest_of("x"), 1, kind, "square8_2p", "r"))
    assert not decided(cluster, idle_ms=HOUR_MS).end
    assert ("r" in decided(cluster, replace(POLICY, **budget), idle_ms=HOUR_MS).end) == ends


def test_a_live_machine_with_last_copies_is_given_back_so_that_they_are_copied():
    cluster = site(0, None, rented(), join_node("r"), RegisterArtifact(digest_of("x"), 1, "model", "square8_2p", "r"))
    assert "r" in decided(cluster, replace(POLICY, day_budget_cents=1)).end

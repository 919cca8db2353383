"""Tests of the lifecycle of a rented machine, and of cost accounting."""

from __future__ import annotations

import hypothesis
import pytest
from hypothesis import strategies
from msgspec.structs import asdict, replace

from ringrift_cluster.extensions.autoscaler.costs import (
    DAY_MS,
    HOUR_MS,
    ProviderMachineListing,
    RentalCosts,
    compute_rental_costs,
    update_rentals,
)
from ringrift_cluster.extensions.autoscaler.instances import (
    DRAIN_DEADLINE_MS,
    DrainNodeStep,
    ProviderCall,
    ProviderInstance,
    RemoveFromInventoryStep,
    TerminateMachineStep,
    UpdateInventoryEntryStep,
    choose_next_machine_step,
    explain_why_termination_is_blocked,
    group_instances_by_machine_name,
)
from ringrift_cluster.fleet.inventory import mark_for_termination
from statemachine.artifacts.last_copies import COPY_MS, find_last_copy_digests
from statemachine.clock import ClusterClock
from statemachine.commands.artifacts import AddHolder, RegisterArtifact
from statemachine.commands.cluster import ConfigureVoters
from statemachine.commands.peers import DrainPeer, JoinEphemeralPeer, LeavePeer, RemovePeer
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.settings import Artifacts, Autoscaling, Machine, Rental, Rentals, Rented, Retention
from statemachine.types import VoterInfo
from tests.support.messages import numbers_in
from tests.support.state_machine import (
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    digest_of,
    given,
    join_node,
)

MACHINE = Machine(provider_id="i-1", rented=Rented("small", 5, 1))
ENDING = replace(MACHINE, rented=Rented("small", 5, 1, "over"))
HERE = (ProviderInstance("r", "i-1"),)


def step(
    cluster: StateMachineCluster, machine: Machine = ENDING, there=HERE, call: ProviderCall | None = None, **more: bool
):
    told = {"gone": False, "hurry": False, **more}
    return choose_next_machine_step(cluster.state, "r", machine, there, call, late_ms=60_000, **told)


def test_jobs_get_the_time_they_need_unless_the_money_runs_out():
    cluster = given(join_node("r"), add_work("w"), assign_work("w", "r"))
    reason = explain_why_termination_is_blocked(cluster.state, "r")
    assert numbers_in(reason) == {1}, "the number of jobs"
    assert step(cluster) == DrainNodeStep(reason, 0)
    cluster.apply_steps(DrainPeer("r", True))
    assert step(cluster) is None
    assert step(cluster, hurry=True) == DrainNodeStep(reason, DRAIN_DEADLINE_MS)
    cluster.apply_steps(DrainPeer("r", True, deadline_ms=DRAIN_DEADLINE_MS))
    assert step(cluster, hurry=True) is None


def test_voter_is_not_terminated_even_on_operator_request():
    cluster = given(join_node("r"), ConfigureVoters((VoterInfo("r", "r:1"),))).advance_time(600_000)
    reason = explain_why_termination_is_blocked(cluster.state, "r")
    assert "ringrift-node cluster voters remove r" in reason
    assert step(cluster) == DrainNodeStep(reason, 0)


def test_terminating_machine_is_destroyed_before_it_counts_as_gone():
    cluster = given().advance_time(HOUR_MS)
    assert step(cluster, there=(), gone=True) == TerminateMachineStep((ProviderInstance("r", "i-1"),))
    assert (
        step(cluster, there=(), gone=True, call=ProviderCall("destroy", 1, "no such machine"))
        == RemoveFromInventoryStep()
    )
    assert step(cluster, there=(), gone=True, call=ProviderCall("destroy")) is None, "it still runs"


@pytest.mark.parametrize(
    ("ended_ms_ago", "failure", "again"), [(59_000, "x", 0), (61_000, "x", 1), (59_000, "", 0), (61_000, "", 1)]
)
def test_destroy_is_called_again_while_the_machine_is_there(ended_ms_ago, failure, again):
    cluster = given().advance_time(HOUR_MS)
    call = ProviderCall("destroy", cluster.now_ms - ended_ms_ago, failure)
    assert bool(step(cluster, call=call)) == again


def test_a_machine_that_its_provider_renames_is_known_by_its_id():
    listed = [
        ProviderInstance("RENTED_R", "i-1"),
        ProviderInstance("", "i-2"),
        ProviderInstance("r2", "i-1"),
        ProviderInstance("r", "i-9"),
    ]
    found = group_instances_by_machine_name(listed, {"r": MACHINE, "r2": Machine()})
    assert found == {
        "r": (ProviderInstance("RENTED_R", "i-1"), ProviderInstance("r", "i-9")),
        "r2": (ProviderInstance("r2", "i-1"),),
    }
    assert step(given(), MACHINE, (ProviderInstance("r", "i-9", "10.0.0.9"),)) == UpdateInventoryEntryStep(
        replace(MACHINE, provider_id="i-9", address="10.0.0.9")
    )


@pytest.mark.system
@hypothesis.given(strategies.lists(strategies.integers(1, 200), min_size=1, max_size=6), strategies.integers(1, 9_999))
def test_cost_is_independent_of_polling_frequency(minutes, cents):
    cluster = given(change_setting("machine/r", replace(MACHINE, rented=Rented("small", cents, 1_000))))
    rentals, state = Rentals(), cluster.state
    for count in minutes:
        rentals = update_rentals(
            rentals, state, Autoscaling(), "c", ProviderMachineListing({"r": 1}, (), {"small": cents})
        )
        state.cluster = replace(state.cluster, clock_ms=state.now_ms + count * 60_000)
    gone = update_rentals(rentals, state, Autoscaling(), "c", ProviderMachineListing({}, {"r"}, {}))
    exact = -(-cents * sum(minutes) // 60)
    assert gone.machines["r"].gone
    assert compute_rental_costs(rentals, ClusterClock(state.now_ms)) == RentalCosts(cents, exact, exact)
    assert compute_rental_costs(gone, ClusterClock(state.now_ms)) == RentalCosts(0, exact, exact)
    assert compute_rental_costs(gone, ClusterClock(state.now_ms + 2 * DAY_MS)) == RentalCosts(0, 0, exact)


def test_a_price_that_rises_counts_from_then_on():
    cluster = given(change_setting("machine/r", replace(MACHINE, rented=Rented("small", 10, 1_000))))
    rentals = update_rentals(
        Rentals(), cluster.state, Autoscaling(), "c", ProviderMachineListing({"r": 1}, (), {"small": 10})
    )
    cluster.advance_time(HOUR_MS)
    for price in (30, 20):
        rentals = update_rentals(
            rentals, cluster.state, Autoscaling(), "c", ProviderMachineListing({"r": 1}, (), {"small": price})
        )
    cluster.advance_time(HOUR_MS)
    assert compute_rental_costs(rentals, ClusterClock(cluster.now_ms)).day == 40
    assert rentals.machines["r"] == Rental("small", 30, HOUR_MS + 1_000, "failed")


FILE = digest_of("file")


def holding(kind: str = "model") -> StateMachineCluster:
    """Return a cluster whose drained machine `r` was just marked for termination and has the only copy of a file."""
    rentals = Rentals({"r": Rental("small", 5, 0, "joined", ending_ms=1_000)})
    return given(
        join_node("r"),
        join_node("other"),
        change_setting("machine/r", ENDING),
        change_setting("rentals", rentals),
        RegisterArtifact(FILE, 1, kind, "square8_2p", "r"),
        DrainPeer("r", True),
    )


@pytest.mark.parametrize("kind", ["model", "games", "checkpoint", "project", "dataset"])
def test_a_machine_is_not_destroyed_until_its_last_copies_are_saved(kind):
    cluster = holding(kind)
    cluster.apply_steps(change_setting("artifacts", Artifacts(copies={"default": 0})))
    assert step(cluster) is None
    cluster.apply_steps(AddHolder(FILE, "other"))
    assert step(cluster) == TerminateMachineStep(HERE)


def test_a_drained_permanent_node_takes_over_the_last_copy_of_a_machine():
    cluster = holding()
    cluster.apply_steps(AddHolder(FILE, "other"), DrainPeer("other", True))
    assert step(cluster) == TerminateMachineStep(HERE)
    assert find_last_copy_digests(cluster.state, "other") == {FILE}


@pytest.mark.parametrize("leaves", [LeavePeer("other", 1), change_setting("machine/other", ENDING)], ids=str)
def test_a_copy_on_a_node_that_is_dead_or_leaving_does_not_release_a_machine(leaves):
    cluster = holding()
    cluster.apply_steps(AddHolder(FILE, "other"), leaves)
    assert step(cluster) is None


@pytest.mark.parametrize("budget", ["hurry", "over_budget"])
@pytest.mark.parametrize(("kind", "destroyed"), [("games", True), ("model", False), ("checkpoint", False)])
def test_only_games_are_given_up_for_the_budget_and_only_after_time_to_copy_them(kind, destroyed, budget):
    cluster = holding(kind)
    assert step(cluster, **{budget: True}) is None
    cluster.advance_time(COPY_MS, beating=["r"])
    assert step(cluster) is None
    assert (step(cluster, **{budget: True}) == TerminateMachineStep(HERE)) == destroyed


def test_a_free_machine_keeps_its_games_whatever_the_budget():
    cluster = holding("games")
    free = replace(ENDING, rented=Rented("small", 0, 1, "over"))
    cluster.apply_steps(change_setting("machine/r", free), change_setting("rentals", Rentals()))
    assert step(cluster.advance_time(COPY_MS, beating=["r"]), free, hurry=True) is None


def test_unreachable_terminating_node_is_kept_until_retired_or_gone():
    cluster = holding().advance_time(2_000, beating=["r"])
    assert step(cluster.advance_time(60_000)) is None
    assert step(cluster.advance_time(180_000)) is None
    assert step(cluster, there=(), gone=True) == TerminateMachineStep(HERE)
    cluster.apply_steps(RemovePeer("r"))
    assert step(cluster) == TerminateMachineStep(HERE)


@pytest.mark.parametrize("silence_ms", [0, 240_000], ids=["dead afterwards", "dead before"])
def test_a_dead_machine_keeps_its_last_copies_without_consent_whenever_it_died(silence_ms):
    cluster = holding().advance_time(silence_ms)
    rentals = Rentals({"r": Rental("small", 5, 0, "joined", ending_ms=cluster.state.now_ms)})
    cluster.apply_steps(change_setting("rentals", rentals))
    assert step(cluster.advance_time(240_000)) is None


@pytest.mark.parametrize(
    ("kind", "is_kept"), [("games", False), ("checkpoint", False), ("model", True), (TRAINING_STATE, True)]
)
def test_a_machine_that_stays_dead_is_kept_only_for_a_model_or_a_training_state(kind, is_kept):
    cluster = holding(kind)
    cluster.apply_steps(change_setting("retention", Retention(dead_peer_ms=600_000)))
    assert step(cluster.advance_time(540_000, beating=["other"])) is None
    cluster.advance_time(120_000, beating=["other"])
    assert step(cluster) == (None if is_kept else TerminateMachineStep(HERE))


@pytest.mark.parametrize("kind", ["model", TRAINING_STATE])
def test_the_machine_of_a_dead_ephemeral_node_is_kept_only_until_the_node_is_removed(kind):
    cluster = holding(kind)
    cluster.apply_steps(JoinEphemeralPeer(**asdict(join_node("r"))))
    assert step(cluster.advance_time(240_000, beating=["other"])) is None
    assert cluster.state.peers["r"].status == "dead"
    cluster.advance_time(600_000, beating=["other"])
    assert step(cluster) == TerminateMachineStep(HERE)


def test_consent_to_lose_files_applies_only_while_the_node_is_dead():
    cluster = holding()
    machine = mark_for_termination(MACHINE, "over", may_lose_files=True)
    cluster.apply_steps(change_setting("machine/r", machine))
    assert cluster.state.machines()["r"].rented.ended_by == "operator"
    assert step(cluster, machine) is None
    assert step(cluster.advance_time(240_000), machine) == TerminateMachineStep(HERE)

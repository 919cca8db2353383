"""Population-based training in simulated time, with the real controllers and synthetic model strengths."""

from __future__ import annotations

import io
from statistics import fmean

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.experiments.population_history import build_round_history
from ringrift_cluster.controllers.experiments.population_rules import count_round_games_per_member
from ringrift_cluster.controllers.experiments.populations import advance_population_rounds
from statemachine import queries, snapshot_format
from statemachine.commands.artifacts import DropHolder
from statemachine.commands.branches import EndBranch, TakeBackBranch, TakeOverBranch
from statemachine.commands.matches import VoidNodeMatches
from statemachine.commands.plans import EndPlan, ForfeitMatch
from statemachine.commands.populations import ROUNDS, EndRound
from statemachine.evaluation.progress import get_plan_results, list_playable_matches
from statemachine.generated_ids import build_population_round_id
from statemachine.schema.branches import BranchStatus
from statemachine.tallies import total_games
from tests.statemachine.experiments import test_populations as rules
from tests.support.state_machine import add_work, assign_work, digest_of, start_job
from tests.support.synthetic_learning import GAME, NAME, RATE, TURN_MS, Learners

pytestmark = pytest.mark.system

#: Machine time budget of a single run or of a whole population.
MACHINE_MS = 500 * TURN_MS


def single(seed: int, rate: float) -> float:
    """Return the final Elo rating of a single run with a constant learning rate."""
    fleet = Learners(seed, rate=rate)
    begin = fleet.state.totals[GAME].spent.machine_ms
    while fleet.state.totals[GAME].spent.machine_ms - begin < MACHINE_MS:
        fleet.run_round()
    return fleet.elo(GAME)


def ended(fleet: Learners, turns: int = 2_000) -> Learners:
    for _ in range(turns):
        if fleet.population.is_over:
            return fleet
        fleet.run_round()
    raise AssertionError(f"it is not over after {fleet.population.rounds}")


def population(seed: int, members: int = 4, machine_ms: int = MACHINE_MS, text: str = "1e-4..1e-2,log") -> Learners:
    fleet = Learners(seed)
    fleet.start(members, machine_ms, text, seed)
    return fleet


@pytest.mark.long("test-learning")
def test_a_population_ends_stronger_than_single_runs_of_its_range_do_on_average() -> None:
    fleet = ended(population(1))
    strongest = build_round_history(fleet.population).strongest
    assert fleet.elo(strongest) > fmean(single(1, rate) for rate in (1e-4, 1e-3, 1e-2)) + 50
    assert any(one.weakest for one in fleet.population.rounds)
    assert fleet.refused == []
    for one in fleet.population.rounds:
        played = [
            total_games(row.tally)
            for row in get_plan_results(
                fleet.state, build_population_round_id(fleet.population.spec.population, one.number)
            ).values()
        ]
        assert 2 * sum(played) <= 4 * count_round_games_per_member(4)
    fleet.apply_command(TakeOverBranch(strongest, "it is the strongest"))
    assert fleet.elo(GAME) == fleet.elo(strongest)
    rate = fleet.state.config(GAME).training.stage.params["learning_rate"]
    assert f'"{rate}"' == fleet.state.branches[strongest].spec.changes[RATE]


def test_leader_failover_does_not_change_a_population() -> None:
    fleets = [population(2, machine_ms=MACHINE_MS // 4) for _ in range(2)]
    for number in range(2_000):
        if fleets[0].population.is_over:
            break
        for fleet in fleets:
            fleet.run_round()
        if number % 7 == 0:
            # All that a new leader has is a replica of the rows.
            frozen, file = snapshot_format.freeze_state(fleets[1].machine), io.BytesIO()
            snapshot_format.write(frozen, snapshot_format.build_header(frozen, "test", ()), file)
            file.seek(0)
            fleets[1].machine = snapshot_format.read_snapshot_stream(file)[1]
    assert fleets[0].population.is_over
    assert fleets[0].population == fleets[1].population
    assert dict(fleets[0].state.branches) == dict(fleets[1].state.branches)


def test_members_with_equal_settings_learn_and_are_varied_like_others() -> None:
    fleet = population(3, members=3, machine_ms=MACHINE_MS // 4, text="0.001|0.0001")
    rates = {'"0.001"', '"0.0001"'}
    assert {one.changes[RATE] for one in fleet.population.spec.members} == rates
    ended(fleet)
    assert {one.changes[RATE] for one in fleet.population.rounds if one.weakest} <= rates


def test_a_round_whose_matches_are_cancelled_or_have_one_champion_alone_replaces_nobody() -> None:
    fleet = population(4)
    while f"{NAME}-round-1" not in fleet.state.plans and not fleet.population.rounds:
        fleet.run_round()
    assert all(not one.elo for one in fleet.population.rounds)
    while not (plan := next((p for p in fleet.state.plans.values() if p.status == "running"), None)):
        fleet.run_round()
    fleet.apply_command(EndPlan(plan.spec.plan, "cancelled", "test"))
    before = len(fleet.population.rounds)
    while len(fleet.population.rounds) == before:
        fleet.run_round()
    said = fleet.population.rounds[before]
    assert (said.elo, said.weakest) == ({}, "")


@pytest.mark.parametrize(
    ("cause", "status"), [("unplayable", "abandoned"), ("forfeited", "abandoned"), ("voided", "completed")]
)
def test_a_round_without_games_replaces_nobody(cause: str, status: str) -> None:
    fleet = population(4, machine_ms=MACHINE_MS // 4)
    while not (plan := next((p for p in fleet.state.plans.values() if p.status == "running"), None)):
        fleet.run_round()
    name, earlier_rounds = plan.spec.plan, len(fleet.population.rounds)
    policies = fleet.policies
    fleet.policies = {key: policy for key, policy in policies.items() if policy is not advance_population_rounds}
    if cause != "voided":
        while meetings := list_playable_matches(fleet.state.plans[name], {}):
            loser = meetings[0].a if cause == "forfeited" else ""
            fleet.apply_command(ForfeitMatch(name, meetings[0].name, "test", loser))
    while fleet.state.plans[name].status == "running":
        fleet.run_round()
    for node in fleet.names:
        fleet.apply_command(VoidNodeMatches(node, "test"))
    assert (fleet.state.plans[name].status, get_plan_results(fleet.state, name)) == (status, {})
    fleet.policies = policies
    empty_round = ended(fleet).population.rounds[earlier_rounds]
    assert (empty_round.elo, empty_round.weakest) == ({}, "")


def test_a_manually_stopped_member_is_excluded_and_the_others_continue() -> None:
    fleet = population(5, members=3, machine_ms=MACHINE_MS // 4)
    gone = f"{NAME}-2"
    fleet.apply_command(EndBranch(gone, "cancelled", "test"))
    ended(fleet)
    assert all(gone not in one.elo for one in fleet.population.rounds)
    assert [row.status for row in fleet.state.branches.values()].count(BranchStatus.COMPLETED) == 2
    assert fleet.population.rounds[-1].number == ROUNDS
    assert queries.champion_digest(fleet.state, f"{NAME}-1")


def test_undoing_a_take_over_after_the_population_ended_ends_the_member() -> None:
    fleet = population(6, members=3, machine_ms=MACHINE_MS // 4)
    member = f"{NAME}-2"
    fleet.apply_command(TakeOverBranch(member, "why not"))
    ended(fleet)
    fleet.apply_command(TakeBackBranch(member, "it was chance"))
    rounds = fleet.population.rounds
    for _ in range(3):
        fleet.run_round()
    assert fleet.state.branches[member].status is BranchStatus.COMPLETED
    assert (fleet.population.rounds, fleet.refused) == (rounds, [])


def test_no_member_continues_from_a_lost_champion() -> None:
    cluster = rules.learning()
    cluster.apply_steps(replace(rules.START, machine_ms=ROUNDS * 1_000))
    for name, member in (("w", rules.WEAK), ("s", rules.STRONG)):
        cluster.apply_steps(*rules.promoted(name, "first", member))
    cluster.apply_steps(EndBranch(rules.THIRD, "failed", "no such rate"), DropHolder(digest_of("w"), "trainer"))
    cluster.apply_steps(add_work("x", config=rules.WEAK), assign_work("x", "a"), start_job("x"))
    cluster.advance_time(2_000, beating=("a",))
    (command,) = advance_population_rounds(cluster.state)
    assert isinstance(command, EndRound)
    assert (command.round.weakest, command.round.strongest) == (rules.THIRD, rules.STRONG)


@pytest.mark.parametrize("members", [2, 4])
def test_a_member_whose_programs_fail_goes_on_from_the_strongest_of_the_others(members: int) -> None:
    fleet = population(6, members, MACHINE_MS // 4)
    failing = f"{NAME}-2"
    fleet.apply_command(EndBranch(failing, "failed", "the loss is not a number"))
    while fleet.state.branches[failing].status is BranchStatus.FAILED:
        fleet.run_round()
    said = fleet.population.rounds[-1]
    assert (said.weakest, fleet.state.branches[failing].spec.changes) == (failing, said.changes)
    assert fleet.elo(failing) == fleet.elo(said.strongest)
    ended(fleet)
    assert fleet.state.branches[failing].status is BranchStatus.COMPLETED
    assert fleet.refused == []

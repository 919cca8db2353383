"""Population-based training: starting a population, the effects of a round, and the members' training data."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.scheduler.selfplay_failures import MIN_CONSECUTIVE_FAILURES, find_selfplay_failures
from statemachine import queries
from statemachine.accounting import spending
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches, TakeOverBranch
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.populations import ROUNDS, EndRound, Round, StartPopulation
from statemachine.errors import Code
from statemachine.schema.branches import BranchStatus
from statemachine.schema.models import ModelStatus
from statemachine.schema.work import WorkStatus
from statemachine.work.window import select_training_window, totals_with_shared_games
from tests.statemachine.experiments.test_branches import RATE, learning, names, played, promoted, spec
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    claim_work,
    digest_of,
    fail_job,
    participant,
    start_job,
    train_candidate,
)

NAME = f"{CONFIG}.p"
WEAK, STRONG, THIRD = (f"{NAME}-{n}" for n in (1, 2, 3))
MEMBERS = tuple(BranchSpec(one, CONFIG, "p", {RATE: '"3e-4"'}, shares_games=True) for one in (WEAK, STRONG, THIRD))
START = StartPopulation(MEMBERS, {RATE: "1e-4..1e-2,log"}, 9, 7)
FASTER = {RATE: '"6e-4"'}


def population() -> StateMachineCluster:
    cluster = learning()
    cluster.apply_steps(START)
    return cluster


def restart(number: int = 1, weakest: str = WEAK, strongest: str = STRONG, **changes: str) -> EndRound:
    elo = {weakest: (-90, 30), strongest: (90, 30)}
    return EndRound(NAME, Round(number, elo, weakest, strongest, changes or FASTER))


def test_all_members_start_together_and_the_same_command_again_changes_nothing():
    cluster = population()
    assert [cluster.state.config(one.branch).training.stage.params["learning_rate"] for one in MEMBERS] == ["3e-4"] * 3
    assert cluster.apply_steps(START)["repeat"]
    cluster.assert_refused(replace(START, seed=8), Code.CONFLICT, NAME)


def test_restarting_a_member_resets_the_backoff_of_its_selfplay():
    cluster = population().advance_time(1_000)
    for number in range(MIN_CONSECUTIVE_FAILURES):
        work = f"selfplay-{WEAK}-{number}"
        cluster.apply_steps(add_work(work, config=WEAK, max_attempts=1), claim_work(f"claim-{number}"), fail_job(work))
    assert find_selfplay_failures(cluster.state, WEAK) is not None
    cluster.advance_time(1_000).apply_steps(restart())
    assert find_selfplay_failures(cluster.state, WEAK) is None


def test_a_member_learns_from_the_games_of_all_and_counts_them():
    cluster = population()
    cluster.apply_steps(*played("x", key=WEAK), *played("y", 30, key=STRONG), *played("parents"))
    assert names(select_training_window(cluster.state, WEAK, 1_000)) == ["before", "x", "y"]
    assert [
        totals_with_shared_games(cluster.state, key).champion_game_count for key in (WEAK, STRONG, THIRD, CONFIG)
    ] == [
        50,
        50,
        50,
        20,
    ]
    assert totals_with_shared_games(cluster.state, "chess") is None


def test_members_share_the_new_games_where_trainings_take_most_of_the_machines():
    cluster = population()
    cluster.apply_steps(*played("x", 60, key=WEAK))
    assert totals_with_shared_games(cluster.state, STRONG).untrained_game_count == 70, "10 are those of the parent"
    cluster.apply_steps(add_work("t", "training", WEAK), assign_work("t", "a"), start_job("t"))
    cluster.advance_time(8_000, beating=("a",))
    cluster.apply_steps(fail_job("t"))
    found = totals_with_shared_games(cluster.state, STRONG)
    assert (found.untrained_game_count, found.champion_game_count) == (70 // 3, 70)
    cluster.apply_steps(EndBranch(THIRD, "cancelled", "test"))
    assert totals_with_shared_games(cluster.state, STRONG).untrained_game_count == 70 // 2


def test_jobs_that_run_count_as_machine_time_of_their_member():
    cluster = population()
    cluster.apply_steps(
        add_work("w", config=WEAK),
        assign_work("w", "a"),
        start_job("w"),
        add_work("o"),
        assign_work("o", "a"),
        start_job("o"),
    )
    cluster.advance_time(8_000, beating=("a",))
    spent = spending.compute_spending_by_config(cluster.state, [WEAK, STRONG, "chess"])
    begun = cluster.state.branches[WEAK].start.machine_ms
    assert [spent[key].machine_ms - begun for key in (WEAK, STRONG)] == [8_000, 0]
    assert spent["chess"].machine_ms == 0


def test_the_weakest_goes_on_from_the_champion_of_the_strongest_with_nothing_left_of_its_own():
    cluster = population()
    cluster.apply_steps(*promoted("w", "first", WEAK), *promoted("s", "first", STRONG), *train_candidate("new", WEAK))
    cluster.apply_steps(add_work("open", config=WEAK), StartGauntlet("t", WEAK, digest_of("new"), participant("w")))
    assert cluster.apply_steps(restart())
    for state in (cluster.state, cluster.copy_via_snapshot().state):
        assert queries.champion_digest(state, WEAK) == queries.champion_digest(state, STRONG) == digest_of("s")
        assert state.models[digest_of("w")].status is ModelStatus.FORMER
        assert state.models[digest_of("new")].status is ModelStatus.REJECTED
        assert state.work["open"].status is WorkStatus.CANCELLED
        assert state.config(WEAK).training.stage.params["learning_rate"] == "6e-4"
        assert state.branches[WEAK].since > state.models[digest_of("new")].seq
    cluster.apply_steps(*promoted("w2", "s", WEAK))
    assert queries.champion_digest(cluster.state, STRONG) == digest_of("s")


def test_a_failed_member_restarts_from_the_strongest_member():
    cluster = population()
    cluster.apply_steps(*promoted("s", "first", STRONG), EndBranch(WEAK, "failed", "no such rate"))
    cluster.advance_time(5)
    cluster.apply_steps(restart())
    row = cluster.state.branches[WEAK]
    assert (row.status, row.reason, row.finished_at_ms) == (BranchStatus.RUNNING, "", 0)
    assert (row.started_at_ms, row.spec.changes) == (cluster.state.now_ms, FASTER)
    assert queries.champion_digest(cluster.state, WEAK) == digest_of("s")


def test_a_round_counts_once_and_the_last_one_ends_the_population():
    cluster = population()
    cluster.apply_steps(restart(3))
    assert cluster.apply_steps(restart(3, STRONG, WEAK)) is False
    assert cluster.apply_steps(restart(2, STRONG, WEAK)) is False
    assert [one.number for one in cluster.state.populations[NAME].rounds] == [3]
    assert not cluster.state.populations[NAME].is_over
    cluster.apply_steps(EndRound(NAME, Round(ROUNDS)))
    assert cluster.state.populations[NAME].is_over


def test_only_running_members_take_part_in_a_round():
    cluster = population()
    cluster.apply_steps(StartBranches((spec(),)), EndBranch(THIRD, "cancelled", "test"))
    cluster.assert_refused(restart(weakest=THIRD), Code.CONFLICT, THIRD)
    cluster.assert_refused(restart(strongest=f"{CONFIG}.slow"), Code.CONFLICT, "slow")
    cluster.assert_refused(restart(initial="1"), Code.INVALID, "initial")
    cluster.assert_refused(EndRound("nobody", Round(1)), Code.NOT_FOUND, "nobody")
    assert cluster.state.populations[NAME].rounds == ()


def test_a_member_can_be_taken_over_like_any_branch():
    cluster = population()
    cluster.apply_steps(*promoted("s", "first", STRONG), restart(), TakeOverBranch(STRONG, "it is the strongest"))
    assert queries.champion_digest(cluster.state, CONFIG) == digest_of("s")
    assert cluster.state.config(CONFIG).training.stage.params["learning_rate"] == "3e-4"


@pytest.mark.parametrize(
    "wrong",
    [
        replace(MEMBERS[2], group="q"),
        replace(MEMBERS[2], machine_ms=9),
        replace(MEMBERS[2], changes={}),
        replace(MEMBERS[2], branch=STRONG),
    ],
)
def test_an_invalid_population_is_rejected_and_no_member_starts(wrong: BranchSpec):
    cluster = learning()
    cluster.assert_refused(replace(START, members=(*MEMBERS[:2], wrong)), Code.INVALID)
    cluster.apply_steps(START)


def test_a_population_has_a_group_of_its_own():
    cluster = learning()
    cluster.apply_steps(StartBranches((spec(f"{CONFIG}.other", group="p"),)))
    cluster.assert_refused(START, Code.CONFLICT, "'p'")
    population().assert_refused(StartBranches((spec(f"{CONFIG}.other", group="p"),)), Code.INVALID, "'p'")

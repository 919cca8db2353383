"""Match plans on the leader: pairings, evaluations, forfeits and completion."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from ringrift_cluster.controllers.evaluation.failed_evaluations import CANNOT_PLAY
from ringrift_cluster.controllers.evaluation.match_plans import MAX_UNPLAYED, advance_match_plans
from ringrift_cluster.controllers.garbage_collection import expire_artifacts
from statemachine import settings as st
from statemachine.commands.artifacts import AddHolder, DropHolder, ForgetArtifact
from statemachine.commands.models import RefuseModel
from statemachine.commands.peers import DrainPeer
from statemachine.commands.plans import EndPlan, RecordPlanGames, StartPlan
from statemachine.commands.work import AddWork, CancelWork
from statemachine.evaluation.progress import compute_plan_state, get_plan_results
from statemachine.types import Format, MatchResult, ReasonCode
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    build_pair_result,
    change_setting,
    complete_job,
    define_game_config,
    define_template,
    digest_of,
    fail_job,
    given,
    join_node,
    participant,
    start_job,
    train_candidate,
)

MODELS = ("m0", "m1", "m2", "m3")
PLAYERS = tuple(participant(name) for name in MODELS)


def arena(
    form: Format = Format.ROUND_ROBIN,
    players: tuple[str, ...] = PLAYERS,
    games: int = 4,
) -> StateMachineCluster:
    cluster = given(define_template(), define_game_config(), join_node("a", slots=64))
    for name in MODELS:
        cluster.apply_steps(
            *train_candidate(name), DropHolder(digest_of(name), "trainer"), AddHolder(digest_of(name), "a")
        )
    cluster.apply_steps(StartPlan("cup", CONFIG, form, players, games))
    return cluster


def decided(cluster: StateMachineCluster) -> StateMachineCluster:
    while commands := advance_match_plans(cluster.state):
        cluster.apply_steps(*commands)
    return cluster


def waiting(cluster: StateMachineCluster) -> list[AddWork]:
    return [row.spec for row in cluster.state.work.values() if row.spec.gauntlet and row.status == "pending"]


def first_named_wins(spec: AddWork) -> MatchResult:
    a, b = spec.params["participant_a"], spec.params["participant_b"]
    ours, theirs = sorted((a, b), key=PLAYERS.index)
    return build_pair_result(ours, theirs, wins=int(spec.params["groups"]))


def play(cluster: StateMachineCluster, result: Callable[[AddWork], MatchResult] = first_named_wins) -> int:
    """Play pending evaluations until none remain, and return their number."""
    count = 0
    while found := waiting(decided(cluster)):
        for spec in found:
            count += 1
            cluster.apply_steps(
                assign_work(spec.work, "a"), start_job(spec.work), complete_job(spec.work, match=result(spec))
            )
    return count


@pytest.mark.parametrize(
    ("form", "evaluations"),
    [(Format.ROUND_ROBIN, 6), (Format.SINGLE_ELIMINATION, 3), (Format.DOUBLE_ELIMINATION, 6), (Format.SWISS, 4)],
)
def test_a_tournament_is_played_by_evaluations_and_ends_with_its_winner(form: Format, evaluations: int) -> None:
    cluster = arena(form)
    assert play(cluster) == evaluations
    row = cluster.state.plans["cup"]
    assert (row.status, row.winner) == ("completed", PLAYERS[0])
    assert cluster.events("PlanEnded") == ["cup"]


def test_an_evaluation_has_the_files_of_both_players_and_names_its_match() -> None:
    spec = waiting(decided(arena(players=(PLAYERS[0], f"{digest_of('m1')}@gumbel-mcts:64"))))[0]
    assert {i.name: i.digest for i in spec.inputs} == {"a": digest_of("m0"), "b": digest_of("m1")}
    assert (spec.params["meeting"], spec.params["groups"]) == ("1.1", "2")
    assert spec.params["engine"] == "policy-only,gumbel-mcts:64"
    assert spec.priority == 45, "tests that decide promotions go first"
    usual = waiting(decided(arena(players=(PLAYERS[0], "random"))))[0]
    assert "engine" not in usual.params
    assert usual.params["b"] == "random"


@pytest.mark.system
def test_a_long_match_is_split_and_pending_parts_are_limited() -> None:
    cluster = arena(Format.FIXED, PLAYERS[:2], games=10_000)
    assert len(waiting(decided(cluster))) == 32
    assert play(cluster) >= 10_000 // 2 // 25
    assert (
        compute_plan_state(cluster.state.plans["cup"], get_plan_results(cluster.state, "cup")).meetings[0].games
        == 10_000
    )
    assert len(waiting(decided(arena(Format.SEQUENTIAL, PLAYERS[:2], games=10_000)))) == 4


def test_a_finished_sprt_cancels_its_pending_evaluations() -> None:
    cluster = decided(arena(Format.SEQUENTIAL, PLAYERS[:2], games=1_000))
    while cluster.state.plans["cup"].status == "running":
        first, *others = waiting(cluster)
        cluster.apply_steps(
            assign_work(first.work, "a"), start_job(first.work), complete_job(first.work, match=first_named_wins(first))
        )
        decided(cluster)
    assert {cluster.status(spec.work) for spec in others} == {"cancelled"}
    assert (cluster.state.plans["cup"].winner, waiting(cluster)) == (PLAYERS[0], [])


def test_what_was_reported_from_outside_is_not_played_again() -> None:
    cluster = arena(games=2)
    cluster.apply_steps(RecordPlanGames("m1", "cup", "1.1", build_pair_result(PLAYERS[0], PLAYERS[3], wins=1)))
    assert "1.1" not in {spec.params["meeting"] for spec in waiting(decided(cluster))}


def test_a_new_leader_goes_on_in_the_middle_of_a_round() -> None:
    cluster = arena(Format.SWISS)
    decided(cluster)
    first = waiting(cluster)[0]
    cluster.apply_steps(
        assign_work(first.work, "a"), start_job(first.work), complete_job(first.work, match=first_named_wins(first))
    )
    cluster.elect_new_leader()
    assert advance_match_plans(cluster.copy_via_snapshot().state) == []
    assert play(cluster) == 3
    assert cluster.state.plans["cup"].winner == PLAYERS[0]


def give_up(cluster: StateMachineCluster, work: str, error: str) -> None:
    """Fail the evaluation on every node."""
    nodes = ("a", "b", "c")
    for name in nodes:
        if name not in cluster.state.peers:
            cluster.apply_steps(join_node(name, slots=64))
        cluster.advance_time(60_000, beating=[node for node in nodes if node in cluster.state.peers])
        cluster.apply_steps(assign_work(work, name), start_job(work), fail_job(work, error=error))


def test_the_player_whom_the_program_names_forfeits_with_the_reason() -> None:
    cluster = decided(arena(Format.SINGLE_ELIMINATION))
    spec = waiting(cluster)[0]
    assert spec.params["participant_a"] == PLAYERS[0]
    give_up(cluster, spec.work, CANNOT_PLAY.format("a") + "bad checksum")
    assert play(cluster) == 2
    row = cluster.state.plans["cup"]
    assert row.winner == PLAYERS[1]
    reading = compute_plan_state(row, get_plan_results(cluster.state, "cup"))
    (line,) = [line for line in reading.table if line.player == PLAYERS[0]]
    assert line.note == "bad checksum"


def test_a_long_match_goes_on_when_a_part_of_it_fails() -> None:
    cluster = decided(arena(Format.FIXED, PLAYERS[:2], games=400))
    first, second, *_ = waiting(cluster)
    give_up(cluster, second.work, "out of memory")
    cluster.apply_steps(DrainPeer("b", drain=True), DrainPeer("c", drain=True))
    cluster.apply_steps(
        assign_work(first.work, "a"), start_job(first.work), complete_job(first.work, match=first_named_wins(first))
    )
    assert play(cluster) == 7
    row = cluster.state.plans["cup"]
    assert (row.status, row.winner, row.forfeits) == ("completed", PLAYERS[0], ())


def test_an_unattributed_failure_blames_the_player_without_games() -> None:
    cluster = decided(arena(Format.ROUND_ROBIN))
    first, second = waiting(cluster)
    cluster.apply_steps(
        assign_work(first.work, "a"), start_job(first.work), complete_job(first.work, match=first_named_wins(first))
    )
    give_up(cluster, second.work, "it broke")
    decided(cluster)
    assert [(f.player, f.meeting) for f in cluster.state.plans["cup"].forfeits] == [("", "1.2")]
    following = next(spec for spec in waiting(cluster) if PLAYERS[1] in spec.params.values())
    give_up(cluster, following.work, "it broke again")
    decided(cluster)
    assert cluster.state.plans["cup"].forfeits[-1].player == PLAYERS[1]
    play(cluster)
    assert cluster.state.plans["cup"].winner == PLAYERS[0]


def test_a_player_whose_file_is_lost_forfeits() -> None:
    cluster = arena()
    cluster.apply_steps(join_node("b"), DropHolder(digest_of("m0"), "a"), AddHolder(digest_of("m0"), "b"))
    cluster.advance_time(cluster.state.timing.dead_after_ms + 2_000, beating=("a",))
    play(cluster)
    row = cluster.state.plans["cup"]
    assert [(f.player, bool(f.reason)) for f in row.forfeits] == [(PLAYERS[0], True)]
    assert row.winner == PLAYERS[1]


def test_an_unrelated_item_with_the_id_of_an_evaluation_is_skipped() -> None:
    cluster = arena(Format.SINGLE_ELIMINATION, PLAYERS[:2])
    cluster.apply_steps(add_work("cup/1-0", "selfplay", params={"groups": "many"}))
    assert [spec.work for spec in waiting(decided(cluster))] == ["cup/1-1"]


def test_a_plan_of_which_nothing_can_be_played_is_given_up() -> None:
    cluster = decided(arena())
    while found := waiting(decided(cluster)):
        for spec in found:
            cluster.apply_steps(CancelWork(spec.work, "broken template"))
    row = cluster.state.plans["cup"]
    assert (row.status, "broken template" in row.reason) == ("abandoned", True)
    assert len(row.forfeits) <= MAX_UNPLAYED


def test_the_items_of_a_cancelled_plan_are_cancelled_and_those_of_others_stay() -> None:
    cluster = decided(arena())
    planned = [spec.work for spec in waiting(cluster)]
    cluster.apply_steps(add_work("mine", "evaluation"), EndPlan("cup", "cancelled", "mistake"))
    commands = advance_match_plans(cluster.state)
    assert [(command.work, command.code) for command in commands] == [(work, ReasonCode.TEST_ENDED) for work in planned]
    assert ["cancelled" in command.reason for command in commands] == [True, True]


def test_the_files_of_players_are_kept_while_their_plan_goes_on() -> None:
    cluster = given(define_template(), define_game_config(), *train_candidate("m0"), *train_candidate("m1"))
    cluster.apply_steps(RefuseModel(CONFIG, digest_of("m0"), "it loses"))
    cluster.apply_steps(change_setting("retention", st.Retention(rejected_models=0)))
    expired = expire_artifacts(cluster.state)
    assert [command.digest for command in expired if isinstance(command, ForgetArtifact)] == [digest_of("m0")]
    cluster.apply_steps(StartPlan("cup", CONFIG, Format.FIXED, PLAYERS[:2], 4))
    assert expire_artifacts(cluster.state) == []
    cluster.apply_steps(EndPlan("cup", "cancelled"))
    assert expire_artifacts(cluster.state) == expired

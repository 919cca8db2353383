"""Match plans in the state machine: results are counted exactly once, and plans finish correctly."""

from __future__ import annotations

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.matches import VoidMatch
from statemachine.commands.plans import EndPlan, ForfeitMatch, RecordPlanGames, StartPlan
from statemachine.errors import Code
from statemachine.evaluation.plans import MAX_FORFEITS
from statemachine.evaluation.progress import compute_plan_state, get_plan_results
from statemachine.schema.matches import InPlan
from statemachine.types import Format, MatchResult, Tally
from tests.statemachine.invariants import check_indexes
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    build_pair_result,
    claim_work,
    complete_job,
    digest_of,
    given,
    participant,
    train_candidate,
)

A, B = participant("a"), participant("b")
START = StartPlan("cup", CONFIG, Format.ROUND_ROBIN, (A, B, "random"), 4)


def cup() -> StateMachineCluster:
    return given(*train_candidate("a"), *train_candidate("b"), START)


def played(cluster: StateMachineCluster, work: str, meeting: str, result: MatchResult) -> StateMachineCluster:
    cluster.apply_steps(
        add_work(work, "evaluation", gauntlet="cup", params={"meeting": meeting} if meeting else {}),
        claim_work(f"claim-{work}", work_types=("evaluation",)),
        complete_job(work, match=result),
    )
    return cluster


def test_a_plan_is_started_once():
    cluster = cup()
    assert cluster.apply_steps(START) == {"plan": "cup", "status": "running", "repeat": True}
    cluster.assert_refused(replace(START, games=6), Code.CONFLICT, "'cup'")
    assert cluster.events("PlanStarted") == ["cup"]


@pytest.mark.parametrize(
    ("change", "code", "word"),
    [
        ({"players": (A, B, A)}, Code.INVALID, "'cup'"),
        ({"players": (A, participant("ghost"))}, Code.NOT_FOUND, digest_of("ghost")[:20]),
        ({"config": "hex8_3p"}, Code.INVALID, "hex8_3p"),
        ({"format": Format.FIXED}, Code.INVALID, Format.FIXED),
        ({"plan": "g"}, Code.CONFLICT, "'g'"),
    ],
)
def test_a_plan_that_could_not_be_played_is_refused(change, code, word):
    cluster = given(*train_candidate("a"), *train_candidate("b"), StartGauntlet("g", CONFIG, digest_of("a"), "random"))
    cluster.assert_refused(replace(START, **change), code, word)


def test_an_evaluation_counts_for_its_match_and_for_the_ratings():
    cluster = played(cup(), "e1", "1.1", build_pair_result(B, "random", wins=2))
    (match,) = cluster.state.matches.values()
    assert (match.counted, match.gauntlet) == (InPlan("cup", "1.1"), "")
    assert [*get_plan_results(cluster.state, "cup")] == [("1.1", *sorted((B, "random")))]
    assert len(cluster.state.standings) == 1
    check_indexes(cluster.state)


def test_an_evaluation_that_names_no_match_counts_for_the_ratings_alone():
    cluster = played(cup(), "e1", "", build_pair_result(B, "random", wins=2))
    assert [m.counted for m in cluster.state.matches.values()] == [UNSET]
    assert get_plan_results(cluster.state, "cup") == {}


def test_a_result_that_does_not_fit_the_plan_is_refused():
    cluster = played(cup(), "e1", "1.1", build_pair_result(B, "random", wins=2))
    stranger = RecordPlanGames("m1", "cup", "1.1", build_pair_result("heuristic", "random", wins=2))
    cluster.assert_refused(stranger, Code.INVALID, "heuristic")
    wide = MatchResult(B, "random", (Tally(1, 1, 4, 0, 0),), (0,) * 8 + (1,))
    cluster.assert_refused(RecordPlanGames("m1", "cup", "1.1", wide), Code.INVALID, "1.1", 2)
    cluster.assert_refused(RecordPlanGames("m1", "cap", "1.1", wide), Code.NOT_FOUND, "'cap'")


def test_games_from_outside_count_once():
    cluster = cup()
    found = RecordPlanGames("m1", "cup", "1.1", build_pair_result("random", B, wins=2), "arena")
    assert cluster.apply_steps(found) == {"match": "m1"}
    assert cluster.apply_steps(found) == {"match": "m1", "repeat": True}
    (row,) = get_plan_results(cluster.state, "cup").values()
    assert sum(t.games for t in row.tally) == 4


def test_voided_games_leave_the_plan_and_its_index_is_that_of_the_rows():
    cluster = cup()
    cluster.apply_steps(
        RecordPlanGames("m2", "cup", "1.1", MatchResult(B, "random", (Tally(1, 1, 1, 0, 0),))),
        RecordPlanGames("m1", "cup", "1.1", build_pair_result(B, "random", wins=2)),
        RecordPlanGames("m3", "cup", "1.2", build_pair_result(A, "random", wins=2)),
        VoidMatch("m1", "broken engine"),
    )
    check_indexes(cluster.state)
    (row, _) = get_plan_results(cluster.state, "cup").values()
    assert (row.matches, row.histogram) == (1, ())
    cluster.apply_steps(VoidMatch("m2", "broken engine"), VoidMatch("m3", "broken engine"))
    assert cluster.state.index.meetings == {}
    check_indexes(cluster.state)
    assert cluster.copy_via_snapshot().state.index.meetings == {}


def test_a_match_that_is_over_stays_as_it_is():
    cluster = cup()
    cluster.apply_steps(RecordPlanGames("m1", "cup", "1.1", build_pair_result(B, "random", wins=2)))
    cluster.assert_refused(
        RecordPlanGames("m2", "cup", "1.1", build_pair_result("random", B, wins=9)), Code.ILLEGAL_TRANSITION, "1.1"
    )
    played(cluster, "late", "1.1", build_pair_result("random", B, wins=9))
    (row,) = get_plan_results(cluster.state, "cup").values()
    assert row.matches == 1
    assert [m.counted for m in cluster.state.matches.values()] == [InPlan("cup", "1.1"), UNSET]


def test_a_forfeit_is_recorded_once_for_a_player_and_once_for_a_match():
    cluster = cup()
    gone = ForfeitMatch("cup", "1.1", "its file is broken", A)
    assert [cluster.apply_steps(gone), cluster.apply_steps(replace(gone, meeting="2.1"))] == [True, False]
    open_ = ForfeitMatch("cup", "1.1", "timeout")
    assert [
        cluster.apply_steps(open_),
        cluster.apply_steps(open_),
        cluster.apply_steps(replace(open_, meeting="2.1")),
    ] == [True, False, True]
    cluster.assert_refused(replace(gone, player="nobody"), Code.INVALID, "nobody")
    for number in range(MAX_FORFEITS - 3):
        cluster.apply_steps(replace(open_, meeting=f"x{number}"))
    cluster.assert_refused(replace(open_, meeting="more"), Code.LIMIT, "'cup'")


def test_a_plan_is_completed_by_what_its_games_say():
    cluster = cup()
    cluster.apply_steps(RecordPlanGames("m1", "cup", "1.1", build_pair_result(B, "random", wins=2)))
    cluster.assert_refused(EndPlan("cup", "completed", winner=B, games=2), Code.EVIDENCE, 4, 2)
    cluster.assert_refused(EndPlan("cup", "running"), Code.INVALID, "'running'")
    cluster.assert_refused(EndPlan("cap", "cancelled"), Code.NOT_FOUND, "'cap'")
    end = EndPlan("cup", "completed", winner=B, games=4)
    assert [cluster.apply_steps(end), cluster.apply_steps(end)] == ["completed", "completed"]
    cluster.assert_refused(EndPlan("cup", "cancelled"), Code.ILLEGAL_TRANSITION, "completed")
    cluster.assert_refused(ForfeitMatch("cup", "1.1", "late"), Code.ILLEGAL_TRANSITION)
    cluster.assert_refused(
        RecordPlanGames("m2", "cup", "1.1", build_pair_result(B, "random", wins=2)), Code.ILLEGAL_TRANSITION
    )
    assert cluster.apply_steps(RecordPlanGames("m1", "cup", "1.1", build_pair_result(B, "random", wins=2)))["repeat"]
    assert (cluster.state.plans["cup"].winner, cluster.events("PlanEnded")) == (B, ["cup"])


def test_games_that_end_after_the_plan_count_for_the_ratings_alone():
    cluster = cup()
    cluster.apply_steps(EndPlan("cup", "cancelled", "not needed"))
    played(cluster, "e1", "1.1", build_pair_result(B, "random", wins=2))
    assert get_plan_results(cluster.state, "cup") == {}
    assert len(cluster.state.standings) == 1


def test_a_plan_is_the_same_after_a_snapshot():
    cluster = played(cup(), "e1", "1.1", build_pair_result(B, "random", wins=2))
    twin = cluster.copy_via_snapshot()
    for one in (cluster, twin):
        played(one, "e2", "2.1", build_pair_result(A, "random", wins=1, losses=1))
    readings = [
        compute_plan_state(one.state.plans["cup"], get_plan_results(one.state, "cup")) for one in (cluster, twin)
    ]
    assert readings[0] == readings[1]
    assert readings[0].meetings[0].over

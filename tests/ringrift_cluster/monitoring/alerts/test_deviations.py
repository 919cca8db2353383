"""Nodes with deviating results are detected without false positives, and exactly their matches are voided."""

from __future__ import annotations

import math
import random

import pytest

from ringrift_cluster.monitoring.alerts import deviations
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from ringrift_cluster.monitoring.alerts.deviations import (
    chi_square_tail,
    homogeneity_p_value,
    list_recent_match_results_by_node,
)
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.matches import RecordMatch, VoidNodeMatches
from statemachine.errors import Halt
from statemachine.state import State
from statemachine.types import MatchResult, Tally
from tests.support.messages import words_in
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    build_pair_result,
    complete_job,
    define_game_config,
    digest_of,
    given,
    join_node,
    participant,
    rows_digest,
    train_candidate,
)


@pytest.mark.parametrize(
    ("statistic", "freedom", "tail"),
    # From tables of the distribution.
    [(3.841, 1, 0.05), (5.991, 2, 0.05), (7.815, 3, 0.05), (9.488, 4, 0.05), (11.070, 5, 0.05), (18.467, 4, 0.001)],
)
def test_the_tail_of_the_chi_square_distribution_is_that_of_the_tables(statistic, freedom, tail):
    assert math.isclose(chi_square_tail(statistic, freedom), tail, rel_tol=2e-3)
    assert chi_square_tail(0, freedom) == 1


def test_few_or_equal_results_tell_nothing():
    assert homogeneity_p_value((0, 0, 0), (5, 5, 5)) is None
    assert homogeneity_p_value((1, 0, 1), (500, 0, 500)) is None
    assert homogeneity_p_value((0, 90, 0), (0, 90, 0)) is None
    assert homogeneity_p_value((30, 30, 30), (30, 30, 30)) == 1


def match(number: int, peer: str, wins: int, losses: int, draws: int = 0) -> RecordMatch:
    return RecordMatch(f"m{number}", CONFIG, build_pair_result("heuristic", "random", wins, losses, draws), peer)


def fleet(odd_score: float, nodes: int = 5, seed: int = 1) -> StateMachineCluster:
    """Build nodes that each report 40 matches of 25 pairs. The last node has a different score."""
    rng = random.Random(seed)
    commands = []
    for number in range(40 * nodes):
        peer = number % nodes
        won = sum(rng.random() < (odd_score if peer == nodes - 1 else 0.6) for _ in range(25))
        commands.append(match(number, f"node{peer}", won, 25 - won))
    cluster = StateMachineCluster()
    cluster.apply(*commands)
    return cluster


@pytest.mark.system
@pytest.mark.many_cases
def test_honest_nodes_fit_whatever_their_luck():
    for seed in range(60):
        state = fleet(0.6, seed=seed).state
        assert not [
            row
            for row in deviations.rank_nodes_by_score_deviation(list_recent_match_results_by_node(state))
            if row.verdict == "deviating"
        ]
        assert not [alarm for alarm in find_state_alerts(state) if alarm.kind == "deviating_nodes"]


def test_a_node_that_scores_otherwise_is_named_alone_and_its_matches_can_be_taken_out():
    cluster = fleet(0.45)
    cluster.apply_steps(match(999, "idle", 1, 0))
    rows = deviations.rank_nodes_by_score_deviation(list_recent_match_results_by_node(cluster.state))
    assert "idle" not in {row.node_id for row in rows}
    assert [(row.node_id, row.verdict) for row in rows if row.verdict != "fits"] == [("node4", "deviating")]
    assert (rows[0].groups, round(rows[0].others_score, 1)) == (1000, 0.6)
    (alarm,) = (one for one in find_state_alerts(cluster.state) if one.kind == "deviating_nodes")
    assert "node4" in alarm.sentence
    assert "matches void --node node4" in alarm.sentence

    assert cluster.apply_steps(VoidNodeMatches("node4", "its memory is broken")) == 40
    assert cluster.apply_steps(VoidNodeMatches("node4", "again")) == 0
    assert cluster.events("NodeMatchesVoided") == ["node4"]
    assert {
        row.verdict
        for row in deviations.rank_nodes_by_score_deviation(list_recent_match_results_by_node(cluster.state))
    } == {"fits"}
    (standing,) = cluster.state.standings.values()
    assert standing.matches == 161


@pytest.mark.parametrize("third_node_pairs", [0, 1])
def test_voiding_is_not_advised_until_a_third_node_shows_which_of_two_nodes_is_wrong(third_node_pairs):
    cluster = given(match(1, "good", 70, 30), match(2, "bad", 50, 950))
    if third_node_pairs:
        cluster.apply_steps(match(3, "third", third_node_pairs, 0))
    (alarm,) = group_into_alerts(deviations.find_match_deviations(cluster.state))
    assert {"good", "bad"} <= set(words_in(alarm.sentence))
    assert "matches void" not in alarm.sentence

    cluster.apply_steps(match(4, "third", 70, 30))
    (alarm,) = group_into_alerts(deviations.find_match_deviations(cluster.state))
    assert "matches void --node bad" in alarm.sentence
    assert "good" not in words_in(alarm.sentence)


def test_a_node_with_few_games_is_not_compared():
    cluster = given(match(1, "odd", 0, 40), *(match(number, f"node{number}", 4, 0) for number in range(2, 30)))
    (alarm,) = group_into_alerts(deviations.find_match_deviations(cluster.state))
    assert alarm.count == 1
    assert "matches void --node odd" in alarm.sentence


def test_only_the_matches_of_one_node_in_a_period_are_voided():
    cluster = given(match(1, "a", 3, 1))
    cluster.advance_time(10_000)
    cluster.apply_steps(match(2, "a", 3, 1), match(3, "b", 3, 1))
    assert cluster.apply_steps(VoidNodeMatches("a", "new driver", cluster.now_ms - 5_000)) == 1
    assert [row.voided for row in cluster.state.matches.values()] == ["", "new driver", ""]


def test_voiding_the_matches_of_a_node_corrects_gauntlets_that_still_run():
    cluster = given(join_node("a"), join_node("b"), define_game_config(), *train_candidate("m"))
    cluster.apply_steps(StartGauntlet("g", CONFIG, digest_of("m"), "random"))
    for number, peer in enumerate("ab"):
        result = build_pair_result(participant("m"), "random", wins=number + 1)
        work = f"e{number}"
        cluster.apply_steps(
            add_work(work, "evaluation", gauntlet="g"), assign_work(work, peer), complete_job(work, match=result)
        )
    cluster.apply_steps(VoidNodeMatches("b", "broken"))
    assert cluster.state.gauntlets["g"].histogram == (0, 0, 0, 0, 1)


def test_voiding_needs_a_reason():
    cluster = given(match(1, "a", 1, 1))
    digest_before = rows_digest(cluster.state)
    # The decoder enforces the reason, so the state machine cannot read the entry.
    with pytest.raises(Halt, match="reason"):
        cluster.when(VoidNodeMatches("a", ""))
    assert rows_digest(cluster.state) == digest_before
    assert cluster.apply_steps(VoidNodeMatches("a", "broken")) == 1


def test_results_are_compared_from_the_same_side_and_without_a_histogram_too():
    tally = (Tally(seats_a=1, seats_b=1, wins_a=90, wins_b=10, draws=0),)
    turned = (Tally(seats_a=1, seats_b=1, wins_a=10, wins_b=90, draws=0),)
    cluster = given(
        RecordMatch("m1", CONFIG, MatchResult("heuristic", "random", tally), "a"),
        RecordMatch("m2", CONFIG, MatchResult("random", "heuristic", turned), "b"),
        RecordMatch("m3", CONFIG, MatchResult("random", "heuristic", turned)),
    )
    assert [
        (row.node_id, row.chance, row.score)
        for row in deviations.rank_nodes_by_score_deviation(list_recent_match_results_by_node(cluster.state))
    ] == [
        ("a", 1, 0.9),
        ("b", 1, 0.9),
    ]


def repeated(first: MatchResult, second: MatchResult) -> StateMachineCluster:
    """Build a cluster with an evaluation on node `a` and its audit on node `b`."""
    cluster = given(join_node("a"), join_node("b"), define_game_config())
    cluster.apply_steps(add_work("e", "evaluation"), assign_work("e", "a"), complete_job("e", match=first))
    (name,) = cluster.state.matches
    again = add_work("audit/1", "audit", params={"audited": name})
    cluster.apply_steps(again, assign_work("audit/1", "b"), complete_job("audit/1", match=second))
    return cluster


@pytest.mark.parametrize(("wins", "losses", "verdict"), [(60, 40, "equal"), (61, 39, "similar"), (20, 80, "different")])
def test_a_repeated_evaluation_is_compared_and_counts_nowhere(wins, losses, verdict):
    cluster = repeated(
        build_pair_result("heuristic", "random", 60, 40), build_pair_result("heuristic", "random", wins, losses)
    )
    (found,) = deviations.compare_repeated_evaluations(cluster.state)
    assert (found.node_id, found.repeated_by, found.verdict) == ("a", "b", verdict)
    (standing,) = cluster.state.standings.values()
    assert (standing.matches, cluster.state.totals[CONFIG].evaluation_games) == (1, 200)
    told = [one.sentence for one in find_state_alerts(cluster.state) if one.kind == "differing_audits"]
    assert len(told) == (verdict == "different")
    assert all(found.repeated_by in words_in(text) for text in told)
    assert cluster.copy_via_snapshot().state.index.audits == cluster.state.index.audits
    cluster.apply_steps(VoidNodeMatches("a", "it is the wrong one"))
    assert list(deviations.compare_repeated_evaluations(cluster.state)) == []


def test_the_sums_by_node_are_the_same_after_a_snapshot():
    cluster = fleet(0.6)
    cluster.apply_steps(VoidNodeMatches("node1", "test"), match(999, "node1", 3, 1))
    again = cluster.copy_via_snapshot().state.index.results_by_node
    assert again == cluster.state.index.results_by_node


def test_a_large_fleet_is_compared_over_several_iterations(monkeypatch):
    """Comparing hundreds of nodes over many pairs in one step would block the Raft log for a second."""
    monkeypatch.setattr(deviations, "MAX_COMPARED", 100)
    state = State()
    for number in range(4):
        others = tuple((f"n{n:02}", (10 + number, 20, 10)) for n in range(60))
        odd = (("odd", (900, 5, number)),) if number == 0 else ()
        state.index.results_by_node[CONFIG, "a", f"b{number}", 3] = (*others, *odd)
    looks = [[alarm.kind for alarm in group_into_alerts(deviations.find_match_deviations(state))] for _ in range(3)]
    assert looks == [[], ["deviating_nodes"], ["deviating_nodes"]]

"""A test remembers its failing nodes and its hold, and can end without a winner."""

from __future__ import annotations

import pytest
from msgspec import UNSET

from statemachine.commands.gauntlets import ConcludeGauntlet
from statemachine.commands.plans import AbandonPlan, StartPlan
from statemachine.commands.reviews import HoldVerdict
from statemachine.errors import Code
from statemachine.evaluation import reviews
from statemachine.evaluation.verdicts import NO_WINNER, compute_ab_test_verdict, compute_gauntlet_verdict
from statemachine.feature_levels import NODE_REVIEWS, UNPLAYABLE_TESTS
from statemachine.schema.reviews import VerdictHold
from statemachine.tallies import NodeResults
from statemachine.types import Evidence, Format, HoldKind
from tests.statemachine.invariants import check_indexes
from tests.statemachine.two_player_tests import (
    AB_TEST,
    GATE,
    NEW,
    NODES,
    OLD,
    TESTS,
    conclude_test,
    count_games,
    fail_evaluation,
    get_review,
    get_test,
    play_match,
    start_evaluation,
    start_tests,
)
from tests.support.state_machine import CONFIG, build_pair_result, digest_of, fail_job


def list_failures(cluster, test):
    return [(entry.node, entry.count, entry.error) for entry in get_review(cluster, test).failing]


@pytest.mark.parametrize("test", TESTS)
def test_consecutive_failures_are_counted_per_node_until_the_node_succeeds(test):
    cluster = start_tests()
    fail_evaluation(cluster, test, "node1")
    fail_evaluation(cluster, test, "node2", "x" * 300)
    fail_evaluation(cluster, test, "node1", "first line\nsecond line")
    assert list_failures(cluster, test) == [("node2", 1, "x" * reviews.MAX_ERROR_CHARS), ("node1", 2, "first line")]
    play_match(cluster, test, "node2")
    assert list_failures(cluster, test) == [("node1", 2, "first line")]


def test_only_the_latest_failing_nodes_are_remembered(monkeypatch):
    monkeypatch.setattr(reviews, "MAX_FAILING_NODES", 2)
    cluster = start_tests()
    for node in NODES:
        fail_evaluation(cluster, GATE, node)
    assert [entry.node for entry in get_review(cluster, GATE).failing] == ["node2", "node3"]


def test_a_failure_is_not_recorded_if_it_is_blameless_or_follows_the_verdict_or_belongs_to_a_tournament():
    cluster = start_tests()
    cluster.apply_steps(fail_job(start_evaluation(cluster, GATE, "node1"), "infrastructure"))
    play_match(cluster, GATE, "node2")
    conclude_test(cluster, GATE)
    fail_evaluation(cluster, GATE, "node2")
    cluster.apply_steps(StartPlan("cup", CONFIG, Format.ROUND_ROBIN, (NEW, OLD), 4))
    fail_evaluation(cluster, "cup", "node3")
    assert (get_test(cluster, GATE).review, get_test(cluster, "cup").review) == (UNSET, UNSET)


@pytest.mark.parametrize("test", TESTS)
def test_failures_are_not_recorded_at_level_4(test):
    cluster = start_tests(level=NODE_REVIEWS - 1)
    fail_evaluation(cluster, test, "node1")
    assert get_test(cluster, test).review is UNSET


@pytest.mark.parametrize("test", TESTS)
def test_a_hold_keeps_its_start_time_until_its_kind_changes(test):
    cluster = start_tests()
    cluster.apply_steps(HoldVerdict(test, HoldKind.SUSPECT_NODE, ("node1",), "first"))
    start_ms = cluster.now_ms
    cluster.advance_time(1_000)
    cluster.apply_steps(HoldVerdict(test, HoldKind.SUSPECT_NODE, ("node2",), "second"))
    assert get_review(cluster, test).hold == VerdictHold(HoldKind.SUSPECT_NODE, ("node2",), "second", start_ms)
    cluster.apply_steps(HoldVerdict(test, HoldKind.SINGLE_NODE, ("node2",), "third"))
    assert get_review(cluster, test).hold.since_ms == start_ms + 1_000
    cluster.apply_steps(HoldVerdict(test))
    assert get_review(cluster, test).hold is None


def test_games_beyond_the_limit_count_only_while_the_verdict_is_held():
    cluster = start_tests()
    cluster.apply_steps(StartPlan("short", CONFIG, Format.FIXED, (NEW, OLD), 4))
    play_match(cluster, "short", "node1")
    play_match(cluster, "short", "node2")
    assert count_games(cluster, "short") == 4
    cluster.apply_steps(HoldVerdict("short", HoldKind.SINGLE_NODE, ("node1",)))
    play_match(cluster, "short", "node2")
    assert count_games(cluster, "short") == 8


@pytest.mark.parametrize("players", [(NEW, OLD), (OLD, NEW)])
def test_results_by_node_are_from_the_side_of_the_first_player(players):
    first, second = players
    cluster = start_tests()
    cluster.apply_steps(StartPlan("ordered", CONFIG, Format.FIXED, players, 100))
    play_match(cluster, "ordered", "node1", build_pair_result(first, second, wins=3), {"crashes_b": 1})
    play_match(cluster, "ordered", "node1", build_pair_result(second, first, wins=1), {"crashes_a": 2})
    results = reviews.get_results_by_node(cluster.state, get_test(cluster, "ordered"))["node1"]
    assert (results.histogram, results.faults.crashes_a, results.faults.crashes_b) == ((1, 0, 0, 0, 3), 0, 3)
    check_indexes(cluster.state)


def test_results_by_node_contain_the_same_games_as_the_gating_match():
    cluster = start_tests()
    play_match(cluster, GATE, "node1")
    play_match(cluster, GATE, "node1", build_pair_result(f"{digest_of('new')}@mcts", OLD, losses=1))
    play_match(cluster, GATE, "node2", build_pair_result(NEW, "random", wins=9))
    results_by_node = reviews.get_results_by_node(cluster.state, get_test(cluster, GATE))
    assert {node: results.histogram for node, results in results_by_node.items()} == {"node1": (1, 0, 0, 0, 2)}


@pytest.mark.parametrize(
    ("wins", "losses", "winner", "status"),
    [(3, 2, "", ""), (60, 0, NEW, "accepted"), (0, 60, OLD, "rejected"), (100, 100, NO_WINNER, "rejected")],
)
def test_a_verdict_can_be_computed_from_any_results(wins, losses, winner, status):
    cluster = start_tests()
    match = build_pair_result(NEW, OLD, wins, losses)
    results = NodeResults(match.tally, match.histogram)
    assert compute_ab_test_verdict(cluster.state.plans[AB_TEST], results) == winner
    assert compute_gauntlet_verdict(cluster.state.gauntlets[GATE], None, results) == status


def test_an_abandoned_plan_has_no_winner_and_keeps_the_whole_error():
    cluster = start_tests()
    build_log = "error: undefined symbol\n" * 20
    cluster.apply_steps(AbandonPlan(AB_TEST, build_log))
    plan = cluster.state.plans[AB_TEST]
    assert (plan.status, plan.winner, plan.reason, plan.finished_at_ms) == ("abandoned", "", build_log, cluster.now_ms)
    assert cluster.events("PlanEnded") == [AB_TEST]
    cluster.assert_refused(AbandonPlan(AB_TEST, "again"), Code.ILLEGAL_TRANSITION)


def test_from_level_5_only_an_inconclusive_gating_match_may_end_below_its_minimum():
    inconclusive = ConcludeGauntlet(GATE, "inconclusive", Evidence("gauntlet", GATE))
    start_tests(level=UNPLAYABLE_TESTS - 1).assert_refused(inconclusive, Code.EVIDENCE)
    cluster = start_tests()
    cluster.assert_refused(ConcludeGauntlet(GATE, "rejected", inconclusive.evidence), Code.EVIDENCE)
    assert cluster.apply_steps(inconclusive) == "inconclusive"

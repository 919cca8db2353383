"""A node that is excluded from a test loses its games and its jobs in that test, and nothing else."""

from __future__ import annotations

import pytest

from statemachine.commands.plans import RecordPlanGames, StartPlan
from statemachine.commands.reviews import ExcludeNode
from statemachine.errors import Code
from statemachine.evaluation.reviews import find_exclusion_reason, get_results_by_node
from statemachine.schema.jobs import Desired
from statemachine.tallies import total_games
from statemachine.types import Format
from tests.statemachine.invariants import check_indexes, check_rows
from tests.statemachine.two_player_tests import (
    AB_TEST,
    GATE,
    NEW,
    OLD,
    TESTS,
    TWO_WON_PAIRS,
    conclude_test,
    count_games,
    get_latest_match,
    get_review,
    get_test,
    play_match,
    queue_evaluation,
    start_evaluation,
    start_tests,
)
from tests.support.state_machine import CONFIG, claim_work, complete_job


@pytest.mark.parametrize(("test", "other_test"), [TESTS, TESTS[::-1]])
def test_an_exclusion_voids_the_games_and_stops_the_jobs_of_one_node_in_one_test(test, other_test):
    cluster = start_tests()
    running_items = []
    for name, node in ((test, "node1"), (test, "node2"), (other_test, "node1")):
        play_match(cluster, name, node)
        running_items.append(start_evaluation(cluster, name, node))
    queued_item = queue_evaluation(cluster, test)

    assert cluster.apply_steps(ExcludeNode(test, "node1", "it deviates")) is True

    assert [bool(match.voided) for match in cluster.state.matches.values()] == [True, False, False]
    assert [cluster.job(work).desired is Desired.STOP for work in running_items] == [True, False, False]
    assert cluster.state.work[queued_item].job == ""
    assert (count_games(cluster, test), count_games(cluster, other_test)) == (4, 4)
    assert find_exclusion_reason(cluster.state, test, "node1") == "it deviates"
    assert find_exclusion_reason(cluster.state, test, "node2") is None
    assert find_exclusion_reason(cluster.state, other_test, "node1") is None
    assert not get_review(cluster, test).needs_recheck
    check_rows(cluster.state)
    check_indexes(cluster.state)


@pytest.mark.parametrize("test", TESTS)
def test_a_late_result_of_an_excluded_node_counts_neither_for_the_test_nor_for_ratings(test):
    cluster = start_tests()
    play_match(cluster, test, "node2")
    work = start_evaluation(cluster, test, "node1")
    cluster.apply_steps(ExcludeNode(test, "node1", "it deviates"))

    cluster.apply_steps(complete_job(work, match=TWO_WON_PAIRS, counts={"crashes_b": 3}))

    assert get_latest_match(cluster).voided
    assert count_games(cluster, test) == 4
    assert [total_games(standing.tally) for standing in cluster.state.standings.values()] == [4]
    results = get_results_by_node(cluster.state, get_test(cluster, test))["node1"]
    assert (results.voided_games, results.voided_faults.crashes_b, results.faults.crashes_b) == (4, 3, 0)
    check_indexes(cluster.state)


def test_games_that_an_excluded_node_reports_without_a_job_are_set_aside():
    cluster = start_tests()
    cluster.apply_steps(ExcludeNode(AB_TEST, "worker", "it deviates"))
    cluster.apply_steps(RecordPlanGames("m1", AB_TEST, "test", TWO_WON_PAIRS, "worker"))
    assert count_games(cluster, AB_TEST) == 0
    cluster.apply_steps(RecordPlanGames("m2", AB_TEST, "test", TWO_WON_PAIRS, "other-worker"))
    assert count_games(cluster, AB_TEST) == 4


@pytest.mark.parametrize("test", TESTS)
def test_an_excluded_worker_cannot_claim_the_items_of_that_test(test):
    cluster = start_tests()
    cluster.apply_steps(ExcludeNode(test, "node1", "it deviates"))
    work = queue_evaluation(cluster, test)
    assert cluster.apply_steps(claim_work("c1", "node1", work_types=("evaluation",))) == []
    cluster.apply_steps(claim_work("c2", "node2", work_types=("evaluation",)))
    assert cluster.job(work).peer == "node2"


def test_an_exclusion_is_idempotent():
    cluster = start_tests()
    cluster.apply_steps(ExcludeNode(GATE, "node1", "first reason"))
    assert cluster.apply_steps(ExcludeNode(GATE, "node1", "second reason")) is False
    assert [entry.reason for entry in get_review(cluster, GATE).excluded] == ["first reason"]
    assert cluster.events("NodeExcluded") == [GATE]


def test_only_a_running_two_player_test_can_exclude_a_node():
    cluster = start_tests()
    cluster.apply_steps(StartPlan("cup", CONFIG, Format.ROUND_ROBIN, (NEW, OLD), 4))
    for name in ("cup", "unknown"):
        cluster.assert_refused(ExcludeNode(name, "node1", "it deviates"), Code.NOT_FOUND, repr(name))
    for test in TESTS:
        play_match(cluster, test, "node1")
        conclude_test(cluster, test)
        cluster.assert_refused(ExcludeNode(test, "node1", "it deviates"), Code.ILLEGAL_TRANSITION, repr(test))

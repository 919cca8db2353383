"""Voiding games withdraws the verdict that they supported, but never changes the champion."""

from __future__ import annotations

import pytest
from msgspec import UNSET

from statemachine.commands.artifacts import RemoveArtifacts
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.matches import VoidMatch, VoidNodeMatches
from statemachine.commands.peers import LeavePeer, RemovePeer
from statemachine.commands.plans import EndPlan
from statemachine.commands.reviews import HoldVerdict, RecheckVerdict
from statemachine.errors import Code
from statemachine.feature_levels import MATCH_CORRECTIONS, SUPPORTED_FEATURE_LEVEL, VERDICT_WITHDRAWAL
from statemachine.types import HoldKind
from tests.statemachine.invariants import check_indexes, check_rows
from tests.statemachine.two_player_tests import (
    AB_TEST,
    GATE,
    NODES,
    OLD,
    TESTS,
    conclude_test,
    count_games,
    fail_evaluation,
    get_review,
    get_test,
    play_match,
    promote_candidate,
    start_tests,
    withdraw_verdict,
)
from tests.support.state_machine import CONFIG, digest_of


def finish_test(test, verdict="accepted", level=SUPPORTED_FEATURE_LEVEL):
    """Return a cluster in which node1 and node2 have each played four games of a finished test."""
    cluster = start_tests(level)
    play_match(cluster, test, "node1")
    play_match(cluster, test, "node2")
    conclude_test(cluster, test, verdict)
    return cluster


@pytest.mark.parametrize(("test", "verdict"), [(AB_TEST, "completed"), (GATE, "accepted"), (GATE, "rejected")])
def test_a_test_continues_after_its_verdict_is_withdrawn(test, verdict):
    cluster = finish_test(test, verdict)
    assert (cluster.state.models[digest_of("new")].status == "rejected") == (verdict == "rejected")

    withdraw_verdict(cluster, test)

    row, model = get_test(cluster, test), cluster.state.models[digest_of("new")]
    assert (row.status, row.finished_at_ms) == ("running", 0)
    assert not (row.winner if test == AB_TEST else row.evidence)
    assert (model.status, model.evidence) == ("candidate", None)
    assert (row.review.withdrawn_at_ms, row.review.needs_recheck) == (cluster.now_ms, False)
    assert not row.review.is_status_withdrawn
    assert cluster.events("VerdictWithdrawn") == [test]
    play_match(cluster, test, "node3")
    assert count_games(cluster, test) == 8
    check_rows(cluster.state)
    check_indexes(cluster.state)


@pytest.mark.parametrize("test", TESTS)
def test_a_verdict_that_the_remaining_games_support_is_kept(test):
    cluster = finish_test(test)
    status = get_test(cluster, test).status
    cluster.apply_steps(VoidNodeMatches("node1", "faulty memory"))
    assert get_review(cluster, test).needs_recheck
    assert cluster.state.index.gauntlets_to_recheck == {test} & {GATE}
    check_indexes(cluster.state)

    cluster.assert_refused(RecheckVerdict(test, 8, withdraw=False), Code.EVIDENCE, 4, 8)
    assert cluster.apply_steps(RecheckVerdict(test, 4, withdraw=False)) is True
    assert cluster.apply_steps(RecheckVerdict(test, 4, withdraw=True)) is False
    assert get_test(cluster, test).status is status
    assert not cluster.state.index.gauntlets_to_recheck


def test_a_reopened_test_forgets_its_hold_and_its_failing_nodes():
    cluster = start_tests()
    play_match(cluster, AB_TEST, "node1")
    fail_evaluation(cluster, AB_TEST, "node2")
    cluster.apply_steps(HoldVerdict(AB_TEST, HoldKind.SINGLE_NODE, ("node1",)))
    conclude_test(cluster, AB_TEST)
    withdraw_verdict(cluster, AB_TEST)
    assert (get_review(cluster, AB_TEST).hold, get_review(cluster, AB_TEST).failing) == (None, ())


def test_a_promotion_is_marked_but_not_undone():
    cluster = start_tests()
    second_match = play_match(cluster, GATE, "node2")
    promote_candidate(cluster)

    withdraw_verdict(cluster, GATE)

    assert cluster.state.index.champions[CONFIG] == digest_of("new")
    assert get_test(cluster, GATE).status == "accepted"
    assert get_review(cluster, GATE).is_status_withdrawn
    cluster.apply_steps(VoidMatch(second_match.match, "faulty too"))
    assert not get_review(cluster, GATE).needs_recheck
    check_indexes(cluster.state)


def test_a_rejected_model_whose_file_is_deleted_stays_rejected():
    cluster = finish_test(GATE, "rejected")
    cluster.apply_steps(EndPlan(AB_TEST, "cancelled"), RemoveArtifacts("no space", (digest_of("new"),)))
    withdraw_verdict(cluster, GATE)
    assert (get_test(cluster, GATE).status, cluster.state.models[digest_of("new")].status) == ("rejected", "rejected")
    assert get_review(cluster, GATE).is_status_withdrawn


def test_a_rejection_by_another_gating_match_stands():
    cluster = finish_test(GATE)
    cluster.apply_steps(StartGauntlet("second", CONFIG, digest_of("new"), OLD, floor_games=4))
    play_match(cluster, "second", "node3")
    conclude_test(cluster, "second", "rejected")
    withdraw_verdict(cluster, GATE)
    assert cluster.state.models[digest_of("new")].status == "rejected"


def test_a_reopened_gating_match_has_the_same_position_after_a_snapshot():
    cluster = finish_test(GATE)
    cluster.apply_steps(StartGauntlet("second", CONFIG, digest_of("new"), OLD))
    withdraw_verdict(cluster, GATE)
    for replica in (cluster, cluster.copy_via_snapshot()):
        assert list(replica.state.index.open_tests[CONFIG]) == [GATE, "second"]


def test_a_gating_match_that_kept_voided_games_at_level_1_can_be_rechecked():
    cluster = finish_test(GATE, level=MATCH_CORRECTIONS - 1)
    cluster.apply_steps(VoidMatch(next(iter(cluster.state.matches)), "level 1 does not subtract this match"))
    for node in NODES:
        cluster.apply_steps(LeavePeer(node, 1), RemovePeer(node))
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL), VoidNodeMatches("node2", "faulty memory"))
    assert cluster.apply_steps(RecheckVerdict(GATE, 4, withdraw=True)) is True


def test_a_cancelled_test_has_no_verdict_to_withdraw():
    cluster = start_tests()
    play_match(cluster, AB_TEST, "node1")
    cluster.apply_steps(EndPlan(AB_TEST, "cancelled"), VoidNodeMatches("node1", "faulty memory"))
    assert get_test(cluster, AB_TEST).review is UNSET


@pytest.mark.parametrize("test", TESTS)
def test_a_verdict_is_final_at_level_4(test):
    cluster = finish_test(test, level=VERDICT_WITHDRAWAL - 1)
    cluster.apply_steps(VoidNodeMatches("node1", "faulty memory"))
    assert get_test(cluster, test).review is UNSET

"""The alerts about tests name the right node or test, and end when their cause does."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.monitoring.alerts import verdicts
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from statemachine.commands.configs import PauseConfig, ResumeConfig
from statemachine.commands.gauntlets import ConcludeGauntlet2, StartGauntlet
from statemachine.commands.models import PromoteModel, RollbackModel
from statemachine.commands.peers import DrainPeer, LeavePeer
from statemachine.commands.reviews import ExcludeNode, HoldVerdict
from statemachine.types import Evidence, HoldKind, ReasonCode
from tests.statemachine.two_player_tests import (
    AB_TEST,
    GATE,
    NEW,
    NODES,
    OLD,
    TESTS,
    conclude_test,
    fail_evaluation,
    play_match,
    promote_candidate,
    start_tests,
    withdraw_verdict,
)
from tests.support.messages import mentions
from tests.support.state_machine import CONFIG, build_pair_result, define_game_config, digest_of, train_candidate

#: Replaces the periods of hours, because every 2 seconds of cluster time take one log entry.
PERIOD_MS = 4_000


@pytest.fixture(autouse=True)
def _shorten_periods(monkeypatch):
    monkeypatch.setattr(verdicts, "RECENT_MS", 2 * PERIOD_MS)
    monkeypatch.setattr(verdicts, "RECENT_FAULTS_MS", PERIOD_MS)
    monkeypatch.setattr(verdicts, "LONG_HOLD_MS", PERIOD_MS)


def find_alert(cluster, kind):
    return next((alarm for alarm in find_state_alerts(cluster.state) if alarm.kind == kind), None)


def list_named_nodes(alert):
    return [node for node in NODES if node in alert.sentence]


@pytest.mark.parametrize("test", TESTS)
def test_an_excluded_node_is_reported_until_some_time_after_its_test(test):
    cluster = start_tests()
    play_match(cluster, test, "node1")
    assert list(group_into_alerts(verdicts.find_doubtful_verdicts(cluster.state))) == []
    cluster.apply_steps(ExcludeNode(test, "node2", "it deviates"))
    conclude_test(cluster, test)
    alert = find_alert(cluster, "excluded_nodes")
    assert list_named_nodes(alert) == ["node2"]
    assert mentions(alert.sentence, test, "matches void --node node2")
    cluster.advance_time(2 * PERIOD_MS, NODES)
    assert find_alert(cluster, "excluded_nodes") is None


@pytest.mark.parametrize("remedy", [DrainPeer("node2", drain=True), LeavePeer("node2", 1)])
def test_a_node_that_is_out_of_service_is_not_reported(remedy):
    cluster = start_tests()
    play_match(cluster, AB_TEST, "node1")
    fail_evaluation(cluster, AB_TEST, "node2")
    fail_evaluation(cluster, AB_TEST, "node2")
    cluster.apply_steps(ExcludeNode(GATE, "node2", "it deviates"))
    assert len(group_into_alerts(verdicts.find_doubtful_verdicts(cluster.state))) == 2
    cluster.apply_steps(remedy)
    assert list(group_into_alerts(verdicts.find_doubtful_verdicts(cluster.state))) == []


def test_an_external_worker_is_counted_once_and_only_while_its_tests_run():
    cluster = start_tests()
    for test in TESTS:
        play_match(cluster, test, "node1")
        cluster.apply_steps(ExcludeNode(test, "worker", "it deviates"))
    assert find_alert(cluster, "excluded_nodes").count == 1
    for test in TESTS:
        conclude_test(cluster, test)
    assert find_alert(cluster, "excluded_nodes") is None


def test_a_failing_node_is_blamed_only_if_it_fails_repeatedly_and_another_node_succeeds():
    cluster = start_tests()
    for node in ("node2", "node2", "node3"):
        fail_evaluation(cluster, GATE, node, "illegal instruction")
    assert find_alert(cluster, "nodes_failing_tests") is None
    play_match(cluster, GATE, "node1")
    alert = find_alert(cluster, "nodes_failing_tests")
    assert list_named_nodes(alert) == ["node2"]
    assert "illegal instruction" in alert.sentence
    assert "illegal instruction" not in alert.headline
    play_match(cluster, GATE, "node2")
    assert find_alert(cluster, "nodes_failing_tests") is None


def test_conflicting_nodes_are_both_named_at_once():
    cluster = start_tests()
    cluster.apply_steps(HoldVerdict(AB_TEST, HoldKind.CONFLICTING_NODES, ("node1", "node3"), "they disagree"))
    assert list_named_nodes(find_alert(cluster, "postponed_verdicts")) == ["node1", "node3"]
    cluster.apply_steps(HoldVerdict(AB_TEST))
    assert find_alert(cluster, "postponed_verdicts") is None


def test_the_hold_of_a_gating_match_is_not_reported_while_its_config_is_paused():
    cluster = start_tests()
    gate = replace(cluster.state.gauntlets[GATE].spec, gauntlet=f"gauntlet-{CONFIG}-g2")
    hold = HoldVerdict(gate.gauntlet, HoldKind.CONFLICTING_NODES, ("node1", "node3"), "they disagree")
    cluster.apply_steps(define_game_config(), gate, hold, PauseConfig(CONFIG))
    assert find_alert(cluster, "postponed_verdicts") is None
    cluster.apply_steps(ResumeConfig(CONFIG))
    assert find_alert(cluster, "postponed_verdicts") is not None


def test_another_hold_is_reported_only_after_a_long_time_without_games():
    cluster = start_tests()
    cluster.apply_steps(HoldVerdict(GATE, HoldKind.SINGLE_NODE, ("node1",), "all games were played on node1"))
    assert find_alert(cluster, "postponed_verdicts") is None
    cluster.advance_time(PERIOD_MS, NODES)
    assert mentions(find_alert(cluster, "postponed_verdicts").sentence, GATE, "node1")
    play_match(cluster, GATE, "node2")
    assert find_alert(cluster, "postponed_verdicts") is None


@pytest.mark.parametrize("test", [GATE, AB_TEST])
def test_frequent_crashes_and_time_losses_are_reported_until_shortly_after_the_test(test):
    cluster = start_tests()
    play_match(cluster, test, "node1", counts={"crashes_a": 2})
    assert find_alert(cluster, "crashing_players") is None
    play_match(cluster, test, "node2", counts={"time_losses_b": 1})
    conclude_test(cluster, test)
    assert mentions(find_alert(cluster, "crashing_players").sentence, 3, 8, f"tests show {test}")
    cluster.advance_time(PERIOD_MS, NODES)
    assert find_alert(cluster, "crashing_players") is None


def test_rare_crashes_are_not_reported():
    cluster = start_tests()
    play_match(cluster, GATE, "node1", build_pair_result(NEW, OLD, wins=151), {"crashes_a": 3})
    assert find_alert(cluster, "crashing_players") is None


def test_an_exhausted_book_is_reported_until_a_later_gating_match_ends_otherwise():
    cluster = start_tests()
    evidence = Evidence("gauntlet", GATE, note="undecided: the book has 2 openings")
    cluster.apply_steps(ConcludeGauntlet2(GATE, "inconclusive", evidence, code=ReasonCode.BOOK_EXHAUSTED))
    assert mentions(find_alert(cluster, "exhausted_books").sentence, GATE, CONFIG, 2)
    cluster.apply_steps(StartGauntlet("second", CONFIG, digest_of("new"), OLD))
    conclude_test(cluster, "second", "inconclusive", "the verdict depends on one node")
    assert find_alert(cluster, "exhausted_books") is None


def test_a_withdrawn_promotion_is_reported_while_the_model_is_champion():
    cluster = start_tests()
    promote_candidate(cluster)
    assert find_alert(cluster, "withdrawn_verdicts") is None
    withdraw_verdict(cluster, GATE)
    assert find_alert(cluster, "withdrawn_verdicts").count == 1
    cluster.advance_time(2 * PERIOD_MS, NODES)
    command = f"tests start {CONFIG} g2 g1"
    assert mentions(find_alert(cluster, "withdrawn_verdicts").sentence, GATE, command)
    cluster.apply_steps(RollbackModel(CONFIG, digest_of("old"), digest_of("new"), "not stronger"))
    assert find_alert(cluster, "withdrawn_verdicts") is None


def fail_regression_check():
    """Return a cluster whose champion `new` has lost a regression check on node1."""
    cluster = start_tests()
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("new"), digest_of("old"), Evidence("operator", note="trust")))
    cluster.advance_time(1)
    cluster.apply_steps(StartGauntlet("watch", CONFIG, digest_of("new"), OLD, floor_games=4))
    play_match(cluster, "watch", "node1")
    conclude_test(cluster, "watch", "rejected")
    return cluster


def test_a_withdrawn_rollback_is_reported_for_a_limited_time():
    cluster = fail_regression_check()
    cluster.apply_steps(RollbackModel(CONFIG, digest_of("old"), digest_of("new"), "regression"))
    withdraw_verdict(cluster, "watch")
    assert cluster.state.index.champions[CONFIG] == digest_of("old")
    assert mentions(find_alert(cluster, "withdrawn_verdicts").sentence, "watch")
    cluster.advance_time(2 * PERIOD_MS, NODES)
    assert find_alert(cluster, "withdrawn_verdicts") is None


def test_a_withdrawn_regression_check_that_caused_no_rollback_is_not_reported():
    cluster = fail_regression_check()
    cluster.apply_steps(*train_candidate("third"))
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("third"), digest_of("new"), Evidence("operator", note="trust")))
    withdraw_verdict(cluster, "watch")
    assert find_alert(cluster, "withdrawn_verdicts") is None


@pytest.mark.parametrize("verdict", ["accepted", "rejected"])
def test_a_withdrawn_verdict_that_changed_no_champion_is_not_reported(verdict):
    cluster = start_tests()
    play_match(cluster, GATE, "node1")
    conclude_test(cluster, GATE, verdict)
    cluster.apply_steps(*train_candidate("third"))
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("third"), digest_of("old"), Evidence("operator", note="trust")))
    withdraw_verdict(cluster, GATE)
    assert find_alert(cluster, "withdrawn_verdicts") is None

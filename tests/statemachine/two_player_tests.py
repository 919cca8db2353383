"""A gating match and an A/B test between the same two models, and the jobs that play for them."""

from __future__ import annotations

from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.matches import VoidNodeMatches
from statemachine.commands.models import PromoteModel
from statemachine.commands.plans import EndPlan, StartPlan
from statemachine.commands.reviews import RecheckVerdict
from statemachine.evaluation import reviews
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.matches import Match
from statemachine.schema.reviews import Review
from statemachine.tallies import sum_node_results, total_games
from statemachine.types import Evidence, Format, MatchResult
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    assign_work,
    build_pair_result,
    complete_job,
    digest_of,
    fail_job,
    given,
    join_node,
    participant,
    start_job,
    train_candidate,
)

GATE, AB_TEST = "gate", "patch"
TESTS = (GATE, AB_TEST)
NEW, OLD = participant("new"), participant("old")
NODES = ("node1", "node2", "node3")
TWO_WON_PAIRS = build_pair_result(NEW, OLD, wins=2)


def start_tests(level: int = SUPPORTED_FEATURE_LEVEL) -> StateMachineCluster:
    """Return a cluster of three nodes in which both tests compare the candidate `new` with the champion `old`."""
    cluster = given(
        *(join_node(node) for node in NODES),
        *train_candidate("old"),
        *train_candidate("new"),
        PromoteModel(CONFIG, digest_of("old"), "", Evidence("initial")),
        StartGauntlet(GATE, CONFIG, digest_of("new"), OLD, floor_games=4),
        StartPlan(AB_TEST, CONFIG, Format.SEQUENTIAL, (NEW, OLD), 400),
        level=level,
    )
    return cluster.advance_time(1)


def queue_evaluation(cluster: StateMachineCluster, test: str, **params: str) -> str:
    """Add an evaluation to a test, and return the name of its work item."""
    work = f"evaluation-{cluster.index}"
    cluster.apply_steps(add_work(work, "evaluation", gauntlet=test, params={"meeting": "test", **params}))
    return work


def start_evaluation(cluster: StateMachineCluster, test: str, node: str, **params: str) -> str:
    work = queue_evaluation(cluster, test, **params)
    cluster.apply_steps(assign_work(work, node), start_job(work))
    return work


def play_match(
    cluster: StateMachineCluster,
    test: str,
    node: str,
    result: MatchResult = TWO_WON_PAIRS,
    counts: dict[str, int] | None = None,
    **params: str,
) -> Match:
    work = start_evaluation(cluster, test, node, **params)
    cluster.apply_steps(complete_job(work, match=result, counts=counts or {}))
    return get_latest_match(cluster)


def get_latest_match(cluster: StateMachineCluster) -> Match:
    return next(reversed(cluster.state.matches.values()))


def fail_evaluation(cluster: StateMachineCluster, test: str, node: str, error: str = "segfault") -> None:
    work = start_evaluation(cluster, test, node)
    cluster.apply_steps(fail_job(work, error=error))


def get_test(cluster: StateMachineCluster, test: str) -> reviews.TwoPlayerTest:
    return cluster.state.plans.get(test) or cluster.state.gauntlets[test]


def get_review(cluster: StateMachineCluster, test: str) -> Review:
    return reviews.get_review(get_test(cluster, test))


def count_games(cluster: StateMachineCluster, test: str) -> int:
    """Return the games that count toward a test's verdict, and check that the totals by node agree."""
    state = cluster.state
    if test in state.gauntlets:
        games = total_games(state.gauntlets[test].tally)
    else:
        games = sum(total_games(standing.tally) for standing in state.index.meetings.get(test, {}).values())
    results_by_node = reviews.get_results_by_node(state, get_test(cluster, test))
    assert total_games(sum_node_results(results_by_node.values()).tally) == games
    return games


def conclude_test(cluster: StateMachineCluster, test: str, verdict: str = "accepted", note: str = "") -> Evidence:
    """End a gating match with `verdict`, or an A/B test with the winner `new`."""
    games = count_games(cluster, test)
    evidence = Evidence("gauntlet", test, games, games // 2, 3_000, -2_944, 2_944, note)
    if test in cluster.state.gauntlets:
        cluster.apply_steps(ConcludeGauntlet(test, verdict, evidence))
    else:
        cluster.apply_steps(EndPlan(test, "completed", winner=NEW, games=games))
    return evidence


def promote_candidate(cluster: StateMachineCluster) -> None:
    """Let node1 play the gating match, and promote the candidate."""
    play_match(cluster, GATE, "node1")
    evidence = conclude_test(cluster, GATE)
    cluster.apply_steps(PromoteModel(CONFIG, digest_of("new"), digest_of("old"), evidence))
    cluster.advance_time(1)


def withdraw_verdict(cluster: StateMachineCluster, test: str) -> None:
    """Void the games of node1, and withdraw the verdict as the leader would."""
    cluster.apply_steps(VoidNodeMatches("node1", "faulty memory"))
    assert cluster.apply_steps(RecheckVerdict(test, count_games(cluster, test), withdraw=True)) is True

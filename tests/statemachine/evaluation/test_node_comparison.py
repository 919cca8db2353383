"""The comparison of a test's nodes names the bad node, or says that it cannot."""

from __future__ import annotations

from random import Random

import pytest

from statemachine.evaluation.node_comparison import NodeComparison, measure_evidence_of_different_means
from statemachine.schema.matches import Faults
from statemachine.tallies import NodeResults, wins_draws_losses
from statemachine.types import HoldKind, Tally
from tests.support.messages import mentions
from tests.support.state_machine import build_pair_result


def build_results(wins: int, losses: int, draws: int = 0, **faults: int) -> NodeResults:
    """Build the results of a node from numbers of pairs."""
    match = build_pair_result("a", "b", wins, losses, draws)
    return NodeResults(match.tally, match.histogram, Faults(**faults))


def decide_by_lead(results: NodeResults) -> str:
    """Name the player that leads by at least 40 games."""
    won, _, lost = wins_draws_losses(results.tally)
    if abs(won - lost) < 40:
        return ""
    return "a" if won > lost else "b"


EVEN, WINNING, LOSING = build_results(50, 50), build_results(70, 30), build_results(5, 95)


def test_the_evidence_is_about_half_the_squared_z_score():
    # The scores 55% and 45% in 1,000 games each are 4.47 standard errors apart.
    assert measure_evidence_of_different_means((450, 550), (550, 450)) == pytest.approx(10, rel=0.01)
    assert measure_evidence_of_different_means((0, 0), (5, 5)) == 0
    assert measure_evidence_of_different_means((0, 9, 0), (0, 50, 0)) == 0


def test_a_node_whose_score_deviates_from_two_others_is_excluded():
    exclusion = NodeComparison({"n1": WINNING, "n2": LOSING, "n3": WINNING}).find_node_to_exclude()
    assert exclusion.node == "n2"
    assert mentions(exclusion.reason, 200)


def test_the_bad_node_is_excluded_even_if_it_played_most_games():
    comparison = NodeComparison({"n1": WINNING, "n2": build_results(500, 9_500), "n3": WINNING})
    assert comparison.find_node_to_exclude().node == "n2"


@pytest.mark.parametrize("fault", Faults.__struct_fields__)
def test_faults_identify_the_bad_one_of_two_nodes(fault):
    comparison = NodeComparison({"n1": WINNING, "n2": build_results(0, 500, **{fault: 1_000})})
    assert comparison.find_node_to_exclude().node == "n2"


@pytest.mark.parametrize("healthy_nodes", [2, 19, 199])
def test_more_games_without_faults_elsewhere_do_not_protect_a_node(healthy_nodes):
    results_by_node = {f"n{number}": EVEN for number in range(healthy_nodes)}
    comparison = NodeComparison({**results_by_node, "slow": build_results(50, 50, time_losses_a=40)})
    assert comparison.find_node_to_exclude().node == "slow"


@pytest.mark.parametrize(
    "results_by_node",
    [
        pytest.param({}, id="no games"),
        pytest.param({"n1": build_results(0, 99, crashes_a=198)}, id="one node"),
        pytest.param(dict.fromkeys(("n1", "n2"), build_results(0, 99, crashes_a=198)), id="crashes everywhere"),
        pytest.param({"n1": build_results(1, 1, crashes_a=1), "n2": build_results(9_000, 9_000)}, id="one crash"),
        pytest.param(
            {"n1": build_results(9_000, 9_000, time_losses_a=99), "n2": build_results(9_000, 9_000)}, id="low rate"
        ),
        pytest.param({"n1": build_results(0, 7), "n2": build_results(999, 0), "n3": build_results(999, 0)}, id="few"),
        pytest.param({"": LOSING, "n1": WINNING, "n2": WINNING, "n3": NodeResults(voided_games=9)}, id="no name"),
    ],
)
def test_no_node_is_excluded_without_enough_evidence(results_by_node):
    assert NodeComparison(results_by_node).find_node_to_exclude() is None


def test_nodes_that_report_no_pairs_are_compared_game_by_game():
    unpaired = NodeResults((Tally(1, 1, 10, 190, 0),))
    assert NodeComparison({"n1": WINNING, "n2": unpaired, "n3": WINNING}).find_node_to_exclude().node == "n2"


@pytest.mark.parametrize("first_node", [WINNING, build_results(95, 5)], ids=["verdict", "no verdict"])
@pytest.mark.parametrize("third_node", [NodeResults(), build_results(1, 1)], ids=["two nodes", "few games on a third"])
def test_two_disagreeing_nodes_cannot_be_told_apart(first_node, third_node):
    comparison = NodeComparison({"n1": first_node, "n2": LOSING, "n3": third_node})
    assert comparison.find_node_to_exclude() is None
    doubt = comparison.find_doubt(decide_by_lead)
    assert (doubt.kind, doubt.nodes) == (HoldKind.CONFLICTING_NODES, ("n1", "n2"))


def test_a_disagreement_does_not_matter_if_each_node_reaches_the_verdict():
    assert NodeComparison({"n1": build_results(30, 70), "n2": build_results(0, 900)}).find_doubt(decide_by_lead) is None


def test_a_verdict_from_a_single_node_is_in_doubt():
    doubt = NodeComparison({"n1": WINNING}).find_doubt(decide_by_lead)
    assert (doubt.kind, doubt.nodes) == (HoldKind.SINGLE_NODE, ("n1",))
    assert NodeComparison({"n1": EVEN}).find_doubt(decide_by_lead) is None
    assert NodeComparison({"n1": EVEN, "": WINNING}).find_doubt(decide_by_lead) is None
    assert NodeComparison({"n1": EVEN, "n2": EVEN}).find_single_node_doubt() is None


def test_a_verdict_that_depends_on_an_unusual_node_is_in_doubt():
    doubt = NodeComparison({"n1": EVEN, "n2": WINNING, "n3": EVEN}).find_doubt(decide_by_lead)
    assert (doubt.kind, doubt.nodes) == (HoldKind.SUSPECT_NODE, ("n2",))


def test_leave_one_out_also_doubts_ordinary_nodes():
    nodes = ("n1", "n2", "n3", "n4", "n5")
    comparison = NodeComparison(dict.fromkeys(nodes, build_results(52, 48)))
    assert comparison.find_doubt(decide_by_lead) is None
    doubt = comparison.find_doubt(decide_by_lead, suspects_all_nodes=True)
    assert (doubt.kind, doubt.nodes) == (HoldKind.SUSPECT_NODE, nodes)


def draw_results(rng: Random, score: float) -> NodeResults:
    pairs = rng.randint(60, 200)
    wins = sum(rng.random() < score for _ in range(pairs))
    return build_results(wins, pairs - wins, crashes_a=sum(rng.random() < 0.02 for _ in range(pairs)))


def test_in_random_clusters_only_the_bad_node_is_excluded_from_either_side():
    rng = Random(1)
    for _ in range(100):
        score = rng.uniform(0.6, 0.98)
        results_by_node = {f"n{number}": draw_results(rng, score) for number in range(rng.randint(2, 8))}
        assert NodeComparison(results_by_node).find_node_to_exclude() is None
        results_by_node["bad"] = draw_results(rng, score - 0.58)
        swapped_results = {node: results.swap_players() for node, results in results_by_node.items()}
        assert NodeComparison(results_by_node).find_node_to_exclude().node == "bad"
        assert NodeComparison(swapped_results).find_node_to_exclude().node == "bad"


@pytest.mark.parametrize(
    ("first_pairs", "second_pairs", "is_in_doubt"), [(90, 1, True), (90, 7, True), (90, 8, False), (22, 5, False)]
)
def test_a_second_opinion_has_a_minimum_size(first_pairs: int, second_pairs: int, is_in_doubt: bool):
    comparison = NodeComparison({"n1": build_results(first_pairs, 0), "n2": build_results(second_pairs, 0)})
    doubt = comparison.find_doubt(decide_by_lead)
    assert (doubt and (doubt.kind, doubt.nodes)) == ((HoldKind.SINGLE_NODE, ("n1",)) if is_in_doubt else None)

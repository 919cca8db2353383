"""Compares the nodes that measured a model for the strength trend, if the measurement is far from the trend.

Ordinary measurements cost no further games. A node that deviates grossly cannot produce one.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.trend_points import measure_distance_from_trend
from statemachine.commands.trends import Trend
from statemachine.evaluation.node_comparison import Doubt, NodeComparison
from statemachine.evaluation.samples import ScoreSample, build_sample
from statemachine.schema.matches import PairStanding
from statemachine.state import State
from statemachine.tallies import NodeResults, score_histogram, sum_node_results
from statemachine.types import Tally

#: A measurement that is this far from the trend is checked like the verdict of a test.
SURPRISING_ELO = 150


class Measurement(NamedTuple):
    #: The model's results against the reference, without those of the nodes that deviate.
    sample: ScoreSample
    doubt: Doubt | None
    deviating_nodes: set[str]


def check_measurement(state: State, trend: Trend, standing: PairStanding, player: str) -> Measurement:
    sample = build_sample(standing.tally, standing.histogram)
    if standing.a != player:
        sample = sample.flip_to_opponent_perspective()

    def build_partial_sample(results: NodeResults) -> ScoreSample:
        bins = results.histogram
        return replace(sample, scores=tuple((points / (len(bins) - 1), count) for points, count in enumerate(bins)))

    def decide(results: NodeResults) -> str:
        distance_elo = measure_distance_from_trend(trend, build_partial_sample(results)) if results.tally else 0
        return "" if abs(distance_elo) < SURPRISING_ELO else "above" if distance_elo > 0 else "below"

    results_by_node = _list_results_by_node(state, standing, player)
    deviating_nodes = set()
    while exclusion := NodeComparison(results_by_node).find_node_to_exclude():
        deviating_nodes.add(exclusion.node)
        del results_by_node[exclusion.node]
    if deviating_nodes:
        sample = build_partial_sample(sum_node_results(results_by_node.values()))
    return Measurement(sample, NodeComparison(results_by_node).find_doubt(decide), deviating_nodes)


def _list_results_by_node(state: State, standing: PairStanding, player: str) -> dict[str, NodeResults]:
    bin_count = len(score_histogram(standing))
    results_by_node = {}
    for node, bins in state.index.results_by_node.get((standing.config, standing.a, standing.b, bin_count), ()):
        # The index has only histograms, and the comparison needs the tally only for the number of games.
        tally = Tally(1, 1, 0, 0, draws=sum(bins) * (bin_count - 1) // 2)
        results_by_node[node] = NodeResults((tally,), bins if standing.a == player else bins[::-1])
    return results_by_node

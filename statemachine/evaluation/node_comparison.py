"""Compares the nodes of a two-player test, so that one bad node cannot decide it.

Each node's mean score and its rate of faults (crashes and time losses) are compared with those of the other nodes. The
evidence for a difference is a log-likelihood ratio, which is about z^2 / 2 for a difference of z standard errors.

- Strong evidence excludes the node. With only two nodes, a difference in score does not show which node is wrong.
- Weak evidence makes the node a suspect. The verdict then stands only if the other nodes reach it without that node.

The bounds for an exclusion are high, because a test compares its nodes again after every job.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from statemachine.evaluation.reviews import format_node_names
from statemachine.schema.matches import Faults
from statemachine.tallies import (
    NodeResults,
    score_histogram,
    sum_histograms,
    sum_node_results,
    total_games,
    wins_draws_losses,
)
from statemachine.types import HoldKind

#: The evidence that excludes a node for its score or for its faults, before the correction for the number of nodes.
SCORE_EXCLUSION_EVIDENCE, FAULT_EXCLUSION_EVIDENCE = 11.0, 8.0
#: The evidence that a third node must provide to show which of two disagreeing nodes is wrong.
IDENTIFICATION_EVIDENCE = 6.0
#: A node is a suspect if its evidence reaches this multiple of the logarithm of the number of nodes. A lower value
#: protects better against a small bias, and makes tests on healthy nodes longer.
SUSPICION_FACTOR = 0.55
#: The evidence that makes one of only two nodes a suspect. It is higher, because the other node must then decide alone.
TWO_NODE_SUSPICION_EVIDENCE = 2.0
#: Minimum number of game groups on each side of an exclusion. With fewer groups, the variance is unknown.
MIN_GROUPS = 8
#: A second opinion needs `MIN_GROUPS` groups. In a short test, one group for this many of the first node is enough.
GROUPS_PER_CONFIRMING_GROUP = 4
#: A node's fault rate must exceed that of the others by this much. A brief overload must not cost a node all its games.
MIN_EXCESS_FAULT_RATE = 0.005
#: The smallest factor by which a binomial log-likelihood ratio is scaled. It allows for both games of a pair having the
#: same fault. Without this limit, every game without a fault on other nodes would weaken the evidence against a node.
MIN_EVIDENCE_SCALE = 0.5

#: Returns the verdict that a test would reach with only these results, or "" if it would be undecided.
Decider = Callable[[NodeResults], str]


class Exclusion(NamedTuple):
    """A node that deviates from the others, and the figures that show it."""

    node: str
    reason: str


class Doubt(NamedTuple):
    """The reason that a test needs games from nodes other than `nodes` before its verdict can be trusted."""

    kind: HoldKind
    nodes: tuple[str, ...]
    reason: str


def measure_evidence_of_different_means(first: Sequence[int], second: Sequence[int]) -> float:
    """Return the log-likelihood ratio for two histograms with equally spaced bins having different means.

    The ratio is that of two binomial samples, scaled to the observed variance. Unlike a z-score, it stays reliable when
    nearly all values lie in the first or the last bin.
    """
    if not any(first) or not any(second):
        return 0.0
    pooled_mean, variance = _compute_mean_and_variance(sum_histograms(tuple(first), tuple(second), 1))
    if not variance:
        return 0.0
    divergence = 0.0
    for bins in (first, second):
        mean, own_variance = _compute_mean_and_variance(bins)
        divergence += sum(bins) * _compute_binary_divergence(mean, pooled_mean)
        # The pooled variance is too small for a few games that include a rare result.
        variance = max(variance, own_variance)
    return divergence * max(pooled_mean * (1 - pooled_mean) / variance, MIN_EVIDENCE_SCALE)


def _compute_mean_and_variance(bins: Sequence[int]) -> tuple[float, float]:
    """Return the mean and the variance of a histogram whose bins range from 0 to 1."""
    count = total = squares = 0
    for value, frequency in enumerate(bins):
        count += frequency
        total += frequency * value
        squares += frequency * value * value
    scale = count * (len(bins) - 1)
    return total / scale, (count * squares - total * total) / (scale * scale)


def _compute_binary_divergence(observed: float, expected: float) -> float:
    divergence = 0.0
    for share, expected_share in ((observed, expected), (1 - observed, 1 - expected)):
        if share > 0:
            divergence += share * math.log(share / expected_share)
    return divergence


def count_faults(faults: Faults) -> int:
    """Return the crashes and time losses of both players."""
    return faults.crashes_a + faults.crashes_b + faults.time_losses_a + faults.time_losses_b


class NodeComparison:
    """The evidence that each node of a test differs from the others."""

    def __init__(self, results_by_node: Mapping[str, NodeResults]) -> None:
        self._results = results_by_node
        # Games that were reported without a node take part in the verdict, but not in the comparison.
        played = {node: results for node, results in results_by_node.items() if node and results.tally}
        #: The nodes whose games count.
        self.nodes = sorted(played)
        self._scores = {node: score_histogram(played[node]) for node in self.nodes}
        if len({len(bins) for bins in self._scores.values()}) > 1:
            self._scores = {node: wins_draws_losses(played[node].tally)[::-1] for node in self.nodes}
        #: Each node's numbers of games without and with a fault.
        self._faults: dict[str, tuple[int, ...]] = {}
        for node, results in played.items():
            games = total_games(results.tally)
            fault_count = min(count_faults(results.faults), games)
            self._faults[node] = games - fault_count, fault_count
        self._other_scores = _sum_histograms_of_other_nodes(self._scores)
        self._other_faults = _sum_histograms_of_other_nodes(self._faults)
        self._score_evidence = {
            node: measure_evidence_of_different_means(self._scores[node], self._other_scores[node])
            for node in self.nodes
        }
        self._correction = math.log(max(len(self.nodes), 1))

    def find_node_to_exclude(self) -> Exclusion | None:
        """Return the node that deviates most, if the evidence identifies it."""
        fault_evidence = {node: self._measure_evidence_of_excess_faults(node) for node in self.nodes}
        node = max(self.nodes, key=fault_evidence.__getitem__, default="")
        if node and fault_evidence[node] >= FAULT_EXCLUSION_EVIDENCE + self._correction:
            own, others = self._faults[node], self._other_faults[node]
            return Exclusion(
                node,
                f"a player crashed or lost on time in {own[1]} of {sum(own)} games on this node, "
                f"and in {others[1]} of {sum(others)} elsewhere",
            )
        disagreeing = self._find_disagreeing_nodes()
        if disagreeing is None or not self._do_other_nodes_contradict(*disagreeing):
            return None
        node, _ = disagreeing
        return Exclusion(
            node,
            f"the first player scored {_format_score(self._scores[node])} in "
            f"{total_games(self._results[node].tally)} games on this node, "
            f"and {_format_score(self._other_scores[node])} elsewhere",
        )

    def find_doubt(self, decide: Decider, *, suspects_all_nodes: bool = False) -> Doubt | None:
        """Return why the games do not support a verdict yet, if no node can be excluded.

        Nodes that disagree are reported at once. The other doubts arise only when the games reach a verdict.
        """
        verdict = decide(sum_node_results(self._results.values()))

        def does_verdict_depend_on(node: str) -> bool:
            return decide(self.sum_results_without(node)) != verdict

        disagreeing = self._find_disagreeing_nodes()
        if disagreeing is not None and (not verdict or any(map(does_verdict_depend_on, disagreeing))):
            first, second = sorted(disagreeing)
            reason = (
                f"the first player scored {_format_score(self._scores[first])} on {first} and "
                f"{_format_score(self._scores[second])} on {second}, and no third node shows which is right"
            )
            return Doubt(HoldKind.CONFLICTING_NODES, (first, second), reason)
        if not verdict:
            return None
        doubt = self.find_single_node_doubt()
        if doubt is not None and does_verdict_depend_on(doubt.nodes[0]):
            return doubt
        suspects = [node for node in self.nodes if suspects_all_nodes or self._is_suspect(node)]
        deciding_nodes = tuple(filter(does_verdict_depend_on, suspects))
        if not deciding_nodes:
            return None
        reason = f"the verdict does not hold without the games of {format_node_names(deciding_nodes)}"
        return Doubt(HoldKind.SUSPECT_NODE, deciding_nodes, reason)

    def find_single_node_doubt(self) -> Doubt | None:
        """Return a doubt if only one node has played, or the others have played too little to contradict it."""
        if len(self.nodes) == 1:
            return Doubt(HoldKind.SINGLE_NODE, tuple(self.nodes), f"all games were played on {self.nodes[0]}")
        for node in self.nodes:
            if sum(self._other_scores[node]) < min(MIN_GROUPS, sum(self._scores[node]) // GROUPS_PER_CONFIRMING_GROUP):
                return Doubt(HoldKind.SINGLE_NODE, (node,), f"almost all games were played on {node}")
        return None

    def sum_results_without(self, node: str) -> NodeResults:
        return sum_node_results(results for name, results in self._results.items() if name != node)

    def _measure_evidence_of_excess_faults(self, node: str) -> float:
        own, others = self._faults[node], self._other_faults[node]
        if not own[1] or not any(others) or own[1] / sum(own) < others[1] / sum(others) + MIN_EXCESS_FAULT_RATE:
            return 0.0
        return measure_evidence_of_different_means(own, others)

    def _is_suspect(self, node: str) -> bool:
        bound = SUSPICION_FACTOR * self._correction if len(self.nodes) > 2 else TWO_NODE_SUSPICION_EVIDENCE
        return max(self._score_evidence[node], self._measure_evidence_of_excess_faults(node)) >= bound

    def _find_disagreeing_nodes(self) -> tuple[str, str] | None:
        """Return the two nodes whose scores deviate most, if the first deviates enough for an exclusion."""
        if len(self.nodes) < 2:
            return None
        node, runner_up, *_ = sorted(self.nodes, key=self._score_evidence.__getitem__, reverse=True)
        has_enough_groups = min(sum(self._scores[node]), sum(self._other_scores[node])) >= MIN_GROUPS
        if has_enough_groups and self._score_evidence[node] >= SCORE_EXCLUSION_EVIDENCE + self._correction:
            return node, runner_up
        return None

    def _do_other_nodes_contradict(self, node: str, runner_up: str) -> bool:
        """Return whether a node also deviates without the runner-up, which might otherwise be the bad node."""
        third_nodes = sum_histograms(self._other_scores[node], self._scores[runner_up], -1)
        return measure_evidence_of_different_means(self._scores[node], third_nodes) >= IDENTIFICATION_EVIDENCE


def _sum_histograms_of_other_nodes(histograms: Mapping[str, tuple[int, ...]]) -> dict[str, tuple[int, ...]]:
    total: tuple[int, ...] = ()
    for bins in histograms.values():
        total = sum_histograms(total, bins, 1)
    return {node: sum_histograms(total, bins, -1) for node, bins in histograms.items()}


def _format_score(bins: Sequence[int]) -> str:
    mean, _ = _compute_mean_and_variance(bins)
    return f"{mean:.1%}"

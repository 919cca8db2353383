"""Detects nodes whose match results differ from those of other nodes, and checks repeated evaluations.

For each pair of players, every node has a histogram of the points scored per group of games. A chi-square test compares
each node's histogram with that of all other nodes combined. The significance level is divided by the number of
comparisons (Bonferroni correction), because otherwise some healthy node in a large cluster would always be flagged. The
results are not stored.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import islice
from operator import attrgetter, itemgetter

from executors.text.plurals import format_count
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from ringrift_cluster.scheduler.evaluation_nodes import copy_node_as_reachable, select_suitable_nodes
from ringrift_cluster.scheduler.node_objections import describe_exclusion
from statemachine.evaluation.equal_time import is_equal_time_pairing
from statemachine.query_results import Deviation, Repeated
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import score_histogram, sum_histograms
from statemachine.work.excluded_nodes import find_excluded_nodes, is_node_in_service, list_exclusions

#: Number of most recent player pairs that are compared.
LATEST_PAIRS = 64
#: Maximum number of uncached node comparisons per alert check. Each takes about 20 microseconds.
MAX_COMPARED = 500
#: Number of most recent repeated evaluations that are compared.
LATEST_AUDITS = 256
#: Minimum expected count of a histogram bin in both samples. A smaller bin is merged with the next bin.
MIN_EXPECTED = 5
#: Accepted probability of flagging any healthy node as `odd` (only displayed) or `deviating` (raises an alert).
ODD_P_VALUE, DEVIATING_P_VALUE = 0.05, 0.001
#: The p-value below which the remaining nodes show which of the two most deviating nodes is wrong.
IDENTIFYING_P_VALUE = 0.01

#: The key (config, both players, number of bins), and each node's histogram of the first player's points.
Pair = tuple[tuple[str, str, str, int], tuple[tuple[str, tuple[int, ...]], ...]]


def chi_square_tail(statistic: float, freedom: int) -> float:
    """Return the probability of a chi-square value of at least `statistic`."""
    half = statistic / 2
    if freedom % 2:
        tail = math.erfc(math.sqrt(half))
        term = math.exp(-half) * math.sqrt(half) / math.gamma(1.5)
        step = 0.5
    else:
        tail = math.exp(-half)
        term = math.exp(-half) * half
        step = 1.0
    for _ in range((freedom - 1) // 2):
        tail += term
        step += 1
        term *= half / step
    return min(tail, 1.0)


def homogeneity_p_value(a: Sequence[int], b: Sequence[int]) -> float | None:
    """Return the p-value for two histograms having the same distribution, or None if there are too few results."""
    sizes, total = (sum(a), sum(b)), sum(a) + sum(b)
    if not all(sizes):
        return None
    merged_bins: list[list[int]] = [[0, 0]]
    for bin_counts in zip(a, b, strict=True):
        if sum(merged_bins[-1]) * min(sizes) >= MIN_EXPECTED * total:
            merged_bins.append([0, 0])
        merged_bins[-1] = [x + y for x, y in zip(merged_bins[-1], bin_counts, strict=True)]
    if len(merged_bins) > 1 and sum(merged_bins[-1]) * min(sizes) < MIN_EXPECTED * total:
        last = merged_bins.pop()
        merged_bins[-1] = [x + y for x, y in zip(merged_bins[-1], last, strict=True)]
    if len(merged_bins) < 2:
        return None
    statistic = 0.0
    for merged_bin in merged_bins:
        for observed, size in zip(merged_bin, sizes, strict=True):
            expected = sum(merged_bin) * size / total
            statistic += (observed - expected) ** 2 / expected
    return chi_square_tail(statistic, len(merged_bins) - 1)


def first_player_score_fraction(bins: Sequence[int]) -> float:
    """Return the fraction of the points that the first player scored."""
    return sum(points * count for points, count in enumerate(bins)) / (sum(bins) * (len(bins) - 1))


@lru_cache(maxsize=4 * LATEST_PAIRS)
def compare_each_node_score_with_others(
    nodes: tuple[tuple[str, tuple[int, ...]], ...],
) -> tuple[tuple[str, float, float, float], ...]:
    """Return (node, its score, the other nodes' score, p-value) for each node that has enough results."""
    all_bins: tuple[int, ...] = ()
    for _, bins in nodes:
        all_bins = sum_histograms(all_bins, bins, 1)
    comparisons = []
    for node, bins in nodes:
        other_bins = sum_histograms(all_bins, bins, -1)
        p_value = homogeneity_p_value(bins, other_bins)
        if p_value is not None:
            comparisons.append(
                (node, first_player_score_fraction(bins), first_player_score_fraction(other_bins), p_value)
            )
    return tuple(comparisons)


def list_recent_match_results_by_node(state: State) -> list[Pair]:
    """Return the most recent player pairs with their results per node. The result is safe to use on any thread."""
    latest = islice(reversed(state.index.results_by_node.items()), LATEST_PAIRS)
    return [(pair, nodes) for pair, nodes in latest if len(nodes) > 1 and not is_equal_time_pairing(state, *pair[:3])]


def rank_nodes_by_score_deviation(
    pairs: Iterable[Pair], below: float = math.inf, most: float = math.inf
) -> list[Deviation]:
    """Return the comparison of each node with the other nodes, most significant first.

    A player pair is omitted unless some node's corrected p-value is less than `below`. The remaining pairs are skipped
    after `most` uncached node comparisons. Comparisons are cached, so the next call continues with the skipped pairs.
    """
    compared = []
    for pair, nodes in pairs:
        if most <= 0:
            break
        misses_before = compare_each_node_score_with_others.cache_info().misses
        compared.append((pair, nodes, compare_each_node_score_with_others(nodes)))
        most -= len(nodes) * (compare_each_node_score_with_others.cache_info().misses - misses_before)
    test_count = sum(len(comparisons) for _, _, comparisons in compared)
    rows = []
    for (config, a, b, _), nodes, comparisons in compared:
        min_p_value = min((comparison[3] for comparison in comparisons), default=math.inf)
        if min_p_value * test_count >= below:
            continue
        groups = dict(nodes)
        outliers = _find_most_deviating_nodes(groups, comparisons)
        for node, node_score, others_score, p_value in comparisons:
            corrected = min_p_value * test_count if node in outliers else math.inf
            verdict = _classify_p_value(corrected)
            rows.append(Deviation(node, config, a, b, sum(groups[node]), node_score, others_score, p_value, verdict))
    return sorted(rows, key=lambda row: (row.verdict == "fits", row.chance, row.node_id))


def _find_most_deviating_nodes(
    histograms: dict[str, tuple[int, ...]], comparisons: Sequence[tuple[str, float, float, float]]
) -> list[str]:
    """Return the most significant node, and also the second if the remaining nodes cannot tell the two apart.

    An outlier makes the other nodes appear to deviate too. With only two nodes, both deviate equally.
    """
    nodes = [node for node, *_ in sorted(comparisons, key=itemgetter(3))[:2]]
    if len(nodes) < 2:
        return nodes
    remaining_bins = (0,) * len(histograms[nodes[0]])
    for node, bins in histograms.items():
        if node not in nodes:
            remaining_bins = sum_histograms(remaining_bins, bins, 1)
    p_value = homogeneity_p_value(histograms[nodes[0]], remaining_bins)
    return nodes if p_value is None or p_value >= IDENTIFYING_P_VALUE else nodes[:1]


def _classify_p_value(corrected_p_value: float) -> str:
    if corrected_p_value < DEVIATING_P_VALUE:
        return "deviating"
    return "odd" if corrected_p_value < ODD_P_VALUE else "fits"


def compare_repeated_evaluations(state: State) -> Iterator[Repeated]:
    """Yield the evaluations that another node repeated, newest first, except those that have been voided."""
    for name, repeat in islice(reversed(state.index.audits.items()), LATEST_AUDITS):
        first, second = state.matches.get(name), state.matches[repeat]
        if first is None or first.voided:
            continue
        if first.result == second.result:
            verdict = "equal"
        else:
            p_value = homogeneity_p_value(score_histogram(first.result), score_histogram(second.result))
            verdict = "different" if p_value is not None and p_value < DEVIATING_P_VALUE else "similar"
        yield Repeated(name, first.peer, second.peer, first.config, verdict)


DEVIATING_NODES = AlertKind(
    "deviating_nodes",
    "The match results of some nodes are statistical outliers, or a node was excluded from a config for its games.",
)
DIFFERING_AUDITS = AlertKind(
    "differing_audits", "An evaluation gave a different result when it was repeated on another node."
)


def find_selfplay_deviations(state: State) -> Iterator[AlertCondition]:
    """Report the nodes that are excluded from a config, unless they are drained or gone, and what that stops."""
    exclusions = sorted(list_exclusions(state), key=attrgetter("at_ms", "config", "node"))
    latest_by_node = {row.node: row for row in exclusions if is_node_in_service(state, row.node)}
    for row in sorted(latest_by_node.values(), key=attrgetter("at_ms", "config", "node"), reverse=True):
        exclusion = describe_exclusion(row)
        remedy = f"training omits {format_count(row.games, 'game')} of that node; {exclusion.remedy}"
        yield AlertCondition(
            DEVIATING_NODES.name, exclusion.cause, remedy, scope="selfplay", node=row.node, work_type="selfplay"
        )
    for key, config in state.configs().items() if exclusions else ():
        if config.enabled:
            yield from islice(_iter_stages_without_nodes(state, key, config), 1)


def _iter_stages_without_nodes(state: State, key: str, config: GameConfig) -> Iterator[AlertCondition]:
    """Yield the stages of a config that cannot run without an excluded node."""
    excluded_nodes = find_excluded_nodes(state, key)
    for work_type, stage in {"training": config.training.stage, **config.stages}.items() if excluded_nodes else ():
        nodes = select_suitable_nodes(state, map(copy_node_as_reachable, state.peers.values()), stage, key, work_type)
        if len(nodes.difference(excluded_nodes)) < state.resource_needs(stage).nodes <= len(nodes):
            row = excluded_nodes[min(nodes.intersection(excluded_nodes))]
            yield AlertCondition(
                DEVIATING_NODES.name,
                f"{key} has stopped, because {row.node} is excluded from it and no other node can run its {work_type}",
                f"add a suitable node, or {describe_exclusion(row).remedy}",
                scope=f"{key}/{work_type}",
                node=row.node,
                config=key,
                work_type=work_type,
            )


def find_match_deviations(state: State) -> Iterator[AlertCondition]:
    """Report nodes whose match results should not be trusted until an operator has checked them."""
    outliers = [
        row
        for row in rank_nodes_by_score_deviation(
            list_recent_match_results_by_node(state), DEVIATING_P_VALUE, MAX_COMPARED
        )
        if row.verdict == "deviating"
    ]
    nodes = list(dict.fromkeys(row.node_id for row in outliers))
    if outliers:
        row = outliers[0]
        cause = (
            f"match results on {', '.join(nodes[:3])} differ significantly from those on other nodes: in {row.config}, "
            f"{row.a[:20]} scores {row.score:.0%} against {row.b[:20]} on {row.node_id} "
            f"but {row.others_score:.0%} elsewhere"
        )
        suspects = [
            other.node_id for other in outliers if (other.config, other.a, other.b) == (row.config, row.a, row.b)
        ]
        # An exclusion for its self-play shows which of two disagreeing nodes is wrong.
        suspects = sorted(find_excluded_nodes(state, row.config).keys() & suspects) or suspects
        remedy = f"to discard the matches of {suspects[0]}, run `ringrift-node matches void --node {suspects[0]}`"
        if len(set(suspects)) > 1:
            remedy = f"{suspects[0]} and {suspects[1]} cannot be told apart, so check both, or let a third node play"
        yield AlertCondition(DEVIATING_NODES.name, cause, remedy, count=len(nodes))
    for audit in compare_repeated_evaluations(state):
        if audit.verdict == "different":
            cause = (
                f"match {audit.match} on {audit.node_id} gave a different result when {audit.repeated_by} repeated it"
            )
            yield AlertCondition(DIFFERING_AUDITS.name, cause, "see `ringrift-node matches nodes`")

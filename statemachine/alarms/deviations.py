"""Nodes whose match results do not fit those of the others, and evaluations that were repeated on another node.

The groups of games that two players had are sorted by their points, once for each node. A chi-square test compares each
node with all others together. Its bound is divided by the number of comparisons (Bonferroni), or one of many honest
nodes would always look odd. Nothing here is stored.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import islice

from statemachine.query_results import Alarm, Deviation, Repeated
from statemachine.state import State
from statemachine.tallies import bins_of, sum_histograms

#: pairs of players that are compared, the latest ones
LATEST_PAIRS = 64
#: nodes that are compared anew for one look at the alarms; each takes a fiftieth of a millisecond
MAX_COMPARED = 500
#: repeated evaluations that are compared, the latest ones
LATEST_AUDITS = 256
#: a class of results must be expected so often in both samples, else it is joined with the next one
MIN_EXPECTED = 5
#: chance that any honest node is found odd (shown), or deviating (an alarm)
ODD, DEVIATING = 0.05, 0.001

#: the config, both players and the number of classes; each node with how often the first player took how much
Pair = tuple[tuple[str, str, str, int], tuple[tuple[str, tuple[int, ...]], ...]]


def chi_square_tail(statistic: float, freedom: int) -> float:
    """The chance of a chi-square value at least this large."""
    half = statistic / 2
    if freedom % 2:
        tail, term, step = math.erfc(math.sqrt(half)), math.exp(-half) * math.sqrt(half) / math.gamma(1.5), 0.5
    else:
        tail, term, step = math.exp(-half), math.exp(-half) * half, 1.0
    for _ in range((freedom - 1) // 2):
        tail += term
        step += 1
        term *= half / step
    return min(tail, 1.0)


def difference(a: Sequence[int], b: Sequence[int]) -> float | None:
    """The chance that two samples of one distribution differ so much; None when there are too few results."""
    sizes, total = (sum(a), sum(b)), sum(a) + sum(b)
    if not all(sizes):
        return None
    classes: list[list[int]] = [[0, 0]]
    for seen in zip(a, b, strict=True):
        if sum(classes[-1]) * min(sizes) >= MIN_EXPECTED * total:
            classes.append([0, 0])
        classes[-1] = [x + y for x, y in zip(classes[-1], seen, strict=True)]
    if len(classes) > 1 and sum(classes[-1]) * min(sizes) < MIN_EXPECTED * total:
        last = classes.pop()
        classes[-1] = [x + y for x, y in zip(classes[-1], last, strict=True)]
    if len(classes) < 2:
        return None
    statistic = 0.0
    for one in classes:
        for seen_here, size in zip(one, sizes, strict=True):
            expected = sum(one) * size / total
            statistic += (seen_here - expected) ** 2 / expected
    return chi_square_tail(statistic, len(classes) - 1)


def score(bins: Sequence[int]) -> float:
    """The share of the points that the first player took."""
    return sum(place * count for place, count in enumerate(bins)) / (sum(bins) * (len(bins) - 1))


@lru_cache(maxsize=4 * LATEST_PAIRS)
def compare(nodes: tuple[tuple[str, tuple[int, ...]], ...]) -> tuple[tuple[str, float, float, float], ...]:
    """For each node that has enough results: its score, that of the others, and the chance of such a difference."""
    whole: tuple[int, ...] = ()
    for _, bins in nodes:
        whole = sum_histograms(whole, bins, 1)
    found = []
    for node, bins in nodes:
        others = sum_histograms(whole, bins, -1)
        chance = difference(bins, others)
        if chance is not None:
            found.append((node, score(bins), score(others), chance))
    return tuple(found)


def latest_pairs(state: State) -> list[Pair]:
    """The pairs of players that met last, with their results on each node. They can be compared on any thread."""
    latest = islice(reversed(state.index.results_by_node.items()), LATEST_PAIRS)
    return [(pair, nodes) for pair, nodes in latest if len(nodes) > 1]


def deviations(pairs: Iterable[Pair], below: float = math.inf, most: float = math.inf) -> list[Deviation]:
    """Each comparison of a node with the others, the least likely first.

    `below` leaves out pairs of players of which no node is less likely than that. After `most` nodes that were compared
    anew the other pairs are left out; those are remembered, so the next look goes on there.
    """
    compared = []
    for pair, nodes in pairs:
        if most <= 0:
            break
        before = compare.cache_info().misses
        compared.append((pair, nodes, compare(nodes)))
        most -= len(nodes) * (compare.cache_info().misses - before)
    tests = sum(len(found) for _, _, found in compared)
    rows = []
    for (config, a, b, _), nodes, found in compared:
        least = min((one[3] for one in found), default=math.inf)
        if least * tests >= below:
            continue
        groups = dict(nodes)
        for node, own, others, chance in found:
            # The one that differs most may make the others look odd.
            corrected = chance * tests if chance == least else math.inf
            verdict = "deviating" if corrected < DEVIATING else "odd" if corrected < ODD else "fits"
            rows.append(Deviation(node, config, a, b, sum(groups[node]), own, others, chance, verdict))
    return sorted(rows, key=lambda row: (row.verdict == "fits", row.chance, row.node_id))


def audits(state: State) -> Iterator[Repeated]:
    """Evaluations that another node repeated, latest first, unless they are void by now."""
    for name, repeat in islice(reversed(state.index.audits.items()), LATEST_AUDITS):
        first, second = state.matches.get(name), state.matches[repeat]
        if first is None or first.voided:
            continue
        if first.result == second.result:
            verdict = "equal"
        else:
            chance = difference(bins_of(first.result), bins_of(second.result))
            verdict = "different" if chance is not None and chance < DEVIATING else "similar"
        yield Repeated(name, first.peer, second.peer, first.config, verdict)


def alarms(state: State) -> Iterator[Alarm]:
    """Nodes whose results should not be believed before somebody has looked."""
    found = [row for row in deviations(latest_pairs(state), DEVIATING, MAX_COMPARED) if row.verdict == "deviating"]
    nodes = list(dict.fromkeys(row.node_id for row in found))
    if found:
        row = found[0]
        text = (
            f"results of {', '.join(nodes[:3])} do not fit those of the other nodes: {row.a[:20]} against {row.b[:20]} "
            f"in {row.config} takes {row.score:.0%} of the points on {row.node_id}, {row.others_score:.0%} elsewhere"
        )
        advice = f"; `ringrift-node matches void --node {row.node_id} --reason TEXT` takes its matches out"
        yield Alarm.of("deviating_nodes", len(nodes), text, advice)
    differing = [one for one in audits(state) if one.verdict == "different"]
    if differing:
        one = differing[0]
        text = (
            f"{len(differing)} evaluations came out otherwise when another node repeated them, last match {one.match} "
            f"of {one.node_id}, repeated on {one.repeated_by}"
        )
        yield Alarm.of("differing_audits", len(differing), text, "; see `ringrift-node matches nodes`")

"""The kernels that grow a batch of search trees. The first nodes are the roots.

All unopened edges of a node share one completed score. The choice of an edge therefore needs only the opened edges, the
unopened edge with the highest prior, and the sum of the remaining priors.

The network evaluates a chance node like any other, which gives a score without luck. Each further visit samples an
outcome. Every node has a seed for these samples, which only an outcome changes, so the actions of a position are
compared with the same dice.
"""

from __future__ import annotations

import math
from typing import Any

import numpy as np

from executors.workloads._search.layout import (
    CHANCE,
    UNLISTED,
    Doubles,
    Edges,
    FloatRows,
    Floats,
    Halvings,
    Hashes,
    IntegerRows,
    Integers,
    Nodes,
    Settings,
)

#: Smaller differences between the scores of a node's actions are mostly noise, and are not fully stretched.
_SCORE_RESOLUTION = 1e-3
#: The network's score of a chance node counts as much as this many samples, while most outcomes are unknown.
_NETWORK_SAMPLES = 16
#: 2**64 divided by the golden ratio. Its multiples spread evenly, so a few samples cover the outcomes of a die.
_GOLDEN_STEP = np.uint64(0x9E3779B97F4A7C15)


def attach_leaves(
    nodes: Nodes,
    edges: Edges,
    scores: FloatRows,
    sums: FloatRows,
    first_leaf: int,
    first_edge: int,
    movers: Integers,
    action_counts: Integers,
    actions: Integers,
    logits: Floats,
) -> int:
    """Give evaluated leaves their edges, and back up their scores. Return the number of edges now in use."""
    for index in range(len(actions)):
        edge = edges[first_edge + index]
        edge["action"], edge["child"], edge["logit"] = actions[index], -1, logits[index]
    for row in range(len(movers)):
        node = nodes[first_leaf + row]
        node["mover"], node["first_edge"], node["edge_count"] = movers[row], first_edge, action_counts[row]
        first_edge += action_counts[row]
        if movers[row] == CHANCE:
            node["edge_count"] = UNLISTED
        _back_up_scores(nodes, edges, scores, sums, first_leaf + row)
    return first_edge


def attach_outcomes(
    nodes: Nodes,
    edges: Edges,
    seeds: Hashes,
    first_leaf: int,
    first_edge: int,
    parents: Integers,
    actions: Integers,
    outcome_counts: Integers,
    outcomes: Integers,
    probabilities: Doubles,
) -> int:
    """Give the parents of the UNLISTED leaves their edges, and sample those leaves. Return the edges now in use."""
    for index in range(len(outcomes)):
        edge = edges[first_edge + index]
        edge["action"], edge["child"], edge["logit"] = outcomes[index], -1, probabilities[index]
    listed_count = 0
    for row in range(len(actions)):
        if actions[row] == UNLISTED:
            node = nodes[parents[row]]
            node["first_edge"], node["edge_count"] = first_edge, outcome_counts[listed_count]
            first_edge += outcome_counts[listed_count]
            listed_count += 1
            sampled_edge = _sample_outcome(nodes, edges, seeds, parents[row])
            actions[row] = _link_leaf(nodes, edges, seeds, parents[row], sampled_edge, first_leaf + row)
    return first_edge


def select_leaves(
    nodes: Nodes,
    edges: Edges,
    scores: FloatRows,
    sums: FloatRows,
    seeds: Hashes,
    settings: Settings,
    noise: FloatRows,
    round_sizes: IntegerRows,
    halvings: Halvings,
    scratch: Doubles,
    first_leaf: int,
    parents: Integers,
    actions: Integers,
) -> int:
    """Follow each candidate edge of each root to a new node. Return the number of these leaves.

    A simulation that ends in a finished game needs no network, so the next one starts at once. No tree waits for
    another tree to finish its round.
    """
    leaf_count = 0
    for root in range(len(halvings)):
        root_node, halving, earlier_leaves = nodes[root], halvings[root], leaf_count
        schedule = min(root_node["edge_count"], round_sizes.shape[0] - 1)
        while root_node["edge_count"]:
            for candidate in range(root_node["first_edge"], root_node["first_edge"] + halving["candidates"]):
                while (
                    edges[candidate]["child"] < 0 or nodes[edges[candidate]["child"]]["visits"] < halving["visit_goal"]
                ):
                    parent, edge = np.int64(root), candidate
                    child = np.int64(edges[edge]["child"])
                    while child >= 0 and nodes[child]["edge_count"]:
                        parent = child
                        if nodes[parent]["mover"] == CHANCE:
                            edge = _sample_outcome(nodes, edges, seeds, parent)
                        else:
                            edge = _choose_edge(nodes, edges, scores, settings[0], scratch, parent)
                        child = np.int64(-1 if edge == UNLISTED else edges[edge]["child"])
                    if child >= 0:
                        _back_up_scores(nodes, edges, scores, sums, child)
                        continue
                    parents[leaf_count] = parent
                    actions[leaf_count] = _link_leaf(nodes, edges, seeds, parent, edge, first_leaf + leaf_count)
                    leaf_count += 1
                    break
            # Every row of `round_sizes` ends with a 0.
            size = round_sizes[schedule, halving["visit_goal"]]
            if leaf_count > earlier_leaves or not size:
                break
            _keep_best_candidates(nodes, edges, scores, settings[0], noise, halving, root, size)
            while round_sizes[schedule, halving["visit_goal"]] == size:
                halving["visit_goal"] += 1
    return leaf_count


def write_results(
    nodes: Nodes,
    edges: Edges,
    scores: FloatRows,
    settings: Settings,
    noise: FloatRows,
    halvings: Halvings,
    scratch: Doubles,
    actions: Integers,
    policies: FloatRows,
    root_scores: Floats,
) -> int:
    """Write the action, improved policy and score of each root to zeroed arrays. Return the number of roots."""
    for root in range(len(halvings)):
        first, count = nodes[root]["first_edge"], nodes[root]["edge_count"]
        if not count:
            root_scores[root] = scores[root, nodes[root]["mover"]]
            continue
        mixed_score, weight, _, _ = _summarize_children(nodes, edges, scores, settings[0], root)
        _write_improved_policy(nodes, edges, scratch, first, count, mixed_score, weight)
        mass = score = 0.0
        for rank in range(count):
            mass += scratch[rank]
            score += scratch[rank] * _get_completed_score(nodes, edges[first + rank], mixed_score)
        for rank in range(count):
            policies[root, edges[first + rank]["action"]] = scratch[rank] / mass
        root_scores[root] = score / mass
        _keep_best_candidates(nodes, edges, scores, settings[0], noise, halvings[root], root, np.int64(1))
        actions[root] = edges[first]["action"]
    return len(halvings)


def _link_leaf(nodes: Nodes, edges: Edges, seeds: Hashes, parent: Any, edge: Any, leaf: Any) -> Any:
    """Make a new node the child of an edge, and return the edge's action."""
    if edge == UNLISTED:
        return UNLISTED
    edges[edge]["child"], nodes[leaf]["parent"], seed = leaf, parent, seeds[parent]
    if nodes[parent]["mover"] == CHANCE:
        seed = (seed + np.uint64(edge - nodes[parent]["first_edge"] + 1)) * _GOLDEN_STEP
        seed = (seed ^ (seed >> np.uint64(32))) * _GOLDEN_STEP
    seeds[leaf] = seed
    nodes[leaf]["prior"] = math.exp(np.float64(edges[edge]["logit"] - nodes[parent]["top_logit"]))
    return np.int64(edges[edge]["action"])


def _sample_outcome(nodes: Nodes, edges: Edges, seeds: Hashes, parent: Any) -> Any:
    """Return the edge for the next visit of a chance node, or UNLISTED if the node has no edges yet."""
    node = nodes[parent]
    remainder = np.float64((seeds[parent] + np.uint64(node["visits"]) * _GOLDEN_STEP) >> np.uint64(11)) * 2.0**-53
    sampled_edge = np.int64(UNLISTED)
    for edge in range(node["first_edge"], node["first_edge"] + node["edge_count"]):
        if edges[edge]["logit"] > 0:
            sampled_edge = np.int64(edge)
            remainder -= edges[edge]["logit"]
            if remainder < 0:
                break
    return sampled_edge


def _back_up_scores(nodes: Nodes, edges: Edges, scores: FloatRows, sums: FloatRows, leaf: Any) -> None:
    """Add a visit to each node above a leaf. The last row of `sums` holds the scores that are passed upward."""
    update = sums[len(sums) - 1]
    for seat in range(len(update)):
        update[seat] = scores[leaf, seat]
    index = leaf
    while nodes[index]["parent"] >= 0:
        node = nodes[index]
        if node["mover"] == CHANCE and index != leaf:
            _revise_chance_node(nodes, edges, scores, sums, index)
        node["visits"] += 1
        for seat in range(len(update)):
            sums[index, seat] += update[seat]
        node["score_sum"] = sums[index, nodes[node["parent"]]["mover"]]
        index = node["parent"]


def _revise_chance_node(nodes: Nodes, edges: Edges, scores: FloatRows, sums: FloatRows, index: Any) -> None:
    """Replace the scores that are passed upward, so that the mean of a chance node's visits is its best estimate.

    The plain mean of a few samples is mostly luck. The estimate therefore moves from the network's score to that of the
    outcomes as they are sampled, and is their exact expectation when all are known.
    """
    node, update = nodes[index], sums[len(sums) - 1]
    sample_count, known_mass, total_weight = node["visits"], 0.0, 0.0
    for seat in range(len(update)):
        update[seat] = 0
    for edge in range(node["first_edge"], node["first_edge"] + node["edge_count"]):
        child = edges[edge]["child"]
        if child >= 0:
            # A rare outcome also stands for the similarly rare ones that no sample has hit.
            weight = max(np.float64(edges[edge]["logit"]), 1 / sample_count)
            known_mass += edges[edge]["logit"]
            total_weight += weight
            for seat in range(len(update)):
                update[seat] += weight * sums[child, seat] / nodes[child]["visits"]
    trust = sample_count / (sample_count + _NETWORK_SAMPLES * max(1 - known_mass, 0.0))
    for seat in range(len(update)):
        estimate = scores[index, seat] + trust * (update[seat] / total_weight - scores[index, seat])
        update[seat] = (sample_count + 1) * estimate - sums[index, seat]


def _summarize_children(
    nodes: Nodes, edges: Edges, scores: FloatRows, settings: Any, parent: Any
) -> tuple[float, float, float, int]:
    """Return the score of unopened edges, the weight of scores, that weight after one more visit, and all visits.

    The score is the mixed value of Danihelka et al., appendix D, equation 33.
    """
    node = nodes[parent]
    visits = most_visits = 0
    mass = weighted_scores = 0.0
    lowest, highest = math.inf, -math.inf
    for edge in range(node["first_edge"], node["first_edge"] + node["opened"]):
        child = nodes[edges[edge]["child"]]
        score = child["score_sum"] / child["visits"]
        visits += child["visits"]
        mass += child["prior"]
        weighted_scores += child["prior"] * score
        most_visits, lowest, highest = max(most_visits, child["visits"]), min(lowest, score), max(highest, score)
    mixed_score = (scores[parent, node["mover"]] + visits * weighted_scores / max(mass, 1e-300)) / (1 + visits)
    if node["opened"] < settings["kept_actions"]:  # Illegal actions count as unopened.
        lowest, highest = min(lowest, mixed_score), max(highest, mixed_score)
    # A young network gives similar scores to all moves, so without this its policy targets are almost uniform.
    least_weight = settings["score_span"] / (highest - lowest + _SCORE_RESOLUTION)
    weight = (settings["visit_offset"] + most_visits) * settings["score_scale"]
    return mixed_score, max(weight, least_weight), max(weight + settings["score_scale"], least_weight), visits


def _get_completed_score(nodes: Nodes, edge: Any, mixed_score: float) -> Any:
    return mixed_score if edge["child"] < 0 else nodes[edge["child"]]["score_sum"] / nodes[edge["child"]]["visits"]


def _write_improved_policy(
    nodes: Nodes, edges: Edges, scratch: Doubles, first: int, count: int, mixed_score: float, weight: float
) -> None:
    """Write the probabilities of consecutive edges, relative to that of the most likely one."""
    top = -math.inf
    for rank in range(count):
        edge = edges[first + rank]
        scratch[rank] = edge["logit"] + weight * _get_completed_score(nodes, edge, mixed_score)
        top = max(top, scratch[rank])
    for rank in range(count):
        scratch[rank] = math.exp(scratch[rank] - top)


def _choose_edge(nodes: Nodes, edges: Edges, scores: FloatRows, settings: Any, scratch: Doubles, parent: Any) -> Any:
    """Return the edge whose share of the visits is furthest below its probability in the improved policy."""
    node = nodes[parent]
    first, opened = node["first_edge"], node["opened"]
    # Most nodes get few visits, so their edges are ordered only as far as needed.
    if opened < node["edge_count"] and not node["unopened_mass"]:
        is_truncated = opened and node["edge_count"] > settings["kept_actions"]
        for edge in range(first + opened, first + (settings["kept_actions"] if is_truncated else opened + 1)):
            _move_highest_logit_to(edges, edge, first + node["edge_count"])
        if is_truncated:
            node["edge_count"] = settings["kept_actions"]
        if not opened:
            node["top_logit"], node["opened"] = edges[first]["logit"], 1
            return first
        for edge in range(first + opened, first + node["edge_count"]):
            node["unopened_mass"] += math.exp(edges[edge]["logit"] - edges[first + opened]["logit"])
    mixed_score, weight, _, visits = _summarize_children(nodes, edges, scores, settings, parent)
    count = min(opened + 1, node["edge_count"])
    _write_improved_policy(nodes, edges, scratch, first, count, mixed_score, weight)
    mass = 0.0
    for rank in range(count):
        mass += scratch[rank] * (1.0 if rank < opened else node["unopened_mass"])
    best_rank, best_deficit = 0, -math.inf
    for rank in range(count):
        edge_visits = nodes[edges[first + rank]["child"]]["visits"] if rank < opened else 0
        deficit = scratch[rank] / mass - edge_visits / (1 + visits)
        if deficit > best_deficit:
            best_rank, best_deficit = rank, deficit
    if best_rank == opened:
        node["opened"], node["unopened_mass"] = opened + 1, 0.0
    return first + best_rank


def _keep_best_candidates(
    nodes: Nodes, edges: Edges, scores: FloatRows, settings: Any, noise: FloatRows, halving: Any, root: Any, size: Any
) -> None:
    """Move the best `size` candidates of a root to the front. At first, all edges are candidates."""
    node = nodes[root]
    first, end = node["first_edge"], node["first_edge"] + (halving["candidates"] or node["edge_count"])
    mixed_score, weight, later_weight, _ = _summarize_children(nodes, edges, scores, settings, root)
    if not node["opened"]:
        _move_highest_logit_to(edges, first, end)
        node["top_logit"], node["opened"] = edges[first]["logit"], size
    for place in range(first, first + size):
        best, best_priority = place, -math.inf
        for index in range(place, end):
            edge = edges[index]
            priority = (
                edge["logit"] + noise[root, edge["action"]] + weight * _get_completed_score(nodes, edge, mixed_score)
            )
            if priority > best_priority or (priority == best_priority and edge["action"] < edges[best]["action"]):
                best, best_priority = index, priority
        _swap_edges(edges[place], edges[best])
        weight = later_weight  # The first simulation of a round raises the highest visit count.
    halving["candidates"] = size


def _move_highest_logit_to(edges: Edges, place: int, end: int) -> None:
    """Swap the edge at `place` with the best one from there to `end`. The lower action wins a tie."""
    best = edges[place]
    for index in range(place + 1, end):
        edge = edges[index]
        if edge["logit"] > best["logit"] or (edge["logit"] == best["logit"] and edge["action"] < best["action"]):
            best = edge
    _swap_edges(edges[place], best)


def _swap_edges(one: Any, other: Any) -> None:
    one["action"], other["action"] = other["action"], one["action"]
    one["child"], other["child"] = other["child"], one["child"]
    one["logit"], other["logit"] = other["logit"], one["logit"]

"""Checks the nodes of a gating match or A/B test before its verdict is accepted.

`statemachine.evaluation.node_comparison` judges the games. This module adds what the cluster can do about a doubt: a
test waits for a second opinion only if another node could give one.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from ringrift_cluster.controllers.health.deviating_games import void_games_of_excluded_nodes
from ringrift_cluster.scheduler.evaluation_nodes import (
    MAX_CONSECUTIVE_FAILURES,
    find_suitable_nodes,
    has_job_on_other_node,
)
from statemachine.commands import Command
from statemachine.commands.reviews import MAX_HELD_NODES, ExcludeNode, HoldVerdict
from statemachine.evaluation import reviews
from statemachine.evaluation.node_comparison import Decider, Doubt, NodeComparison, count_faults
from statemachine.evaluation.reviews import TwoPlayerTest, format_node_names
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.plans import Plan
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import NodeResults, sum_node_results, total_games
from statemachine.types import Format, HoldKind

#: A test stops waiting for a second opinion after this long without a job on another node, unless a player crashed.
CONFIRMATION_TIMEOUT_MS = 900_000
#: The wait if another node only has to finish its games. One self-play job can outlast the shorter wait.
BUSY_NODE_TIMEOUT_MS = 3_600_000
#: Until a test has a verdict, this many games are needed to conclude that a player fails in most of them.
MIN_GAMES_OF_FAILING_PLAYER = 16
#: A player that has failed on this many nodes, and worked on none, is not tried on the remaining nodes.
MAX_TRIED_NODES = 5
#: An SPRT whose verdict depends on a single or suspect node may play this multiple of its game limit. If the doubt
#: remains, the test is inconclusive.
MAX_GAME_LIMIT_FACTOR = 2
MAX_REASON_CHARS = 256


class VerdictCheck(NamedTuple):
    """The changes to a test's review, and how the test may continue."""

    commands: Sequence[Command] = ()
    may_conclude: bool = True
    may_queue: bool = True
    #: Why the test must be abandoned, or "".
    failure: str = ""
    #: Why the test must end as inconclusive although its SPRT has chosen a player, or "".
    unresolved_doubt: str = ""


def find_usable_nodes(
    state: State,
    config: GameConfig,
    test: TwoPlayerTest,
    *,
    includes_suspect_nodes: bool = False,
    min_failures: int = 1,
) -> set[str]:
    """Return the nodes that could play for a test, unless they are excluded or have `min_failures` failed jobs."""
    review = reviews.get_review(test)
    unusable = [entry.node for entry in review.excluded]
    unusable += [entry.node for entry in review.failing if entry.count >= min_failures]
    suitable_nodes = find_suitable_nodes(
        state, config.gate.stage, test.spec.config, includes_suspect_nodes=includes_suspect_nodes
    )
    return suitable_nodes.difference(unusable)


def check_nodes_of_test(
    state: State, config: GameConfig, test: TwoPlayerTest, decide: Decider, game_limit: int
) -> VerdictCheck:
    """Exclude a deviating node from a running test, or decide whether its verdict must wait for other nodes."""
    name = reviews.get_test_name(test)
    results_by_node = reviews.get_results_by_node(state, test)
    if voids := void_games_of_excluded_nodes(state, test):
        return VerdictCheck(voids, may_conclude=False, may_queue=False)
    comparison = NodeComparison(results_by_node)
    exclusion = comparison.find_node_to_exclude()
    if exclusion is not None:
        return VerdictCheck([ExcludeNode(name, exclusion.node, exclusion.reason)], may_conclude=False, may_queue=False)

    total = sum_node_results(results_by_node.values())
    may_queue = True
    doubt = _find_failing_player(results_by_node, total, decide)
    if doubt is not None:
        if not _may_player_work_elsewhere(state, config, test, doubt, comparison.nodes):
            return VerdictCheck(may_conclude=False, may_queue=False, failure=doubt.reason)
    else:
        doubt = _find_doubt_about_results(config, test, comparison, total, decide, game_limit)
        if doubt is not None and doubt.kind is HoldKind.CONFLICTING_NODES:
            may_queue = _can_more_games_settle_conflict(state, config, test, doubt, comparison, decide)
            if not may_queue and _has_gating_match_waited_too_long(state, test):
                failure = f"{' and '.join(doubt.nodes)} cannot be told apart: {doubt.reason}"
                return VerdictCheck(may_conclude=False, may_queue=False, failure=failure)
        elif doubt is not None and not _is_second_opinion_expected(state, config, test, doubt, total):
            if decide(total):
                return VerdictCheck()
            doubt = None
        elif doubt is not None and (games := total_games(total.tally)) >= MAX_GAME_LIMIT_FACTOR * game_limit:
            reason = f"no verdict after {games} games, because {doubt.reason}"[:MAX_REASON_CHARS]
            # A gating match that resumes with its old hold would seem to have waited for other nodes in vain.
            release = _build_hold_commands(test, None)
            return VerdictCheck(release, may_conclude=False, may_queue=False, unresolved_doubt=reason)
    return VerdictCheck(_build_hold_commands(test, doubt), may_conclude=doubt is None, may_queue=may_queue)


def _describe_failing_player(results: NodeResults) -> str:
    """Describe the player that crashed or lost on time in at least half of the games, or return "" if neither did."""
    games, faults = total_games(results.tally), results.faults
    sides = (("a", faults.crashes_a, faults.time_losses_a), ("b", faults.crashes_b, faults.time_losses_b))
    for side, crashes, time_losses in sides:
        if games and 2 * (crashes + time_losses) >= games:
            return (
                f"player {side} cannot play: it crashed in {crashes} and lost on time in {time_losses} of {games} games"
            )
    return ""


def _find_failing_player(results_by_node: dict[str, NodeResults], total: NodeResults, decide: Decider) -> Doubt | None:
    description = _describe_failing_player(total)
    if not description or (total_games(total.tally) < MIN_GAMES_OF_FAILING_PLAYER and not decide(total)):
        return None
    nodes = sorted(node for node, results in results_by_node.items() if _describe_failing_player(results))
    return Doubt(HoldKind.FAILING_PLAYER, tuple(nodes), f"{description} on {format_node_names(nodes)}")


def _may_player_work_elsewhere(
    state: State, config: GameConfig, test: TwoPlayerTest, doubt: Doubt, nodes_with_games: list[str]
) -> bool:
    if not find_usable_nodes(state, config, test, includes_suspect_nodes=True).difference(doubt.nodes):
        return False
    has_worked_somewhere = len(nodes_with_games) > len(doubt.nodes)
    if len(doubt.nodes) < MAX_TRIED_NODES or has_worked_somewhere:
        return True
    return has_job_on_other_node(state, test, doubt.nodes)


def _find_doubt_about_results(
    config: GameConfig,
    test: TwoPlayerTest,
    comparison: NodeComparison,
    total: NodeResults,
    decide: Decider,
    game_limit: int,
) -> Doubt | None:
    """Return the doubt that a test acts on. Only some doubts make a test exceed its game limit."""
    games = total_games(total.tally)
    doubt = comparison.find_doubt(decide, suspects_all_nodes=config.gate.leave_one_out)
    if games >= game_limit:
        if doubt is None or doubt.kind is HoldKind.CONFLICTING_NODES:
            return doubt
        # The games that are played during a hold must not bring about the doubtful verdict by reaching the limit.
        return doubt if _has_sprt_chosen_player(test, decide(total)) else None
    if doubt is None and 2 * games >= game_limit:
        # A test that ends at its limit must get its second opinion before then.
        return comparison.find_single_node_doubt()
    return doubt


def _has_sprt_chosen_player(test: TwoPlayerTest, verdict: str) -> bool:
    if isinstance(test, Plan):
        return test.spec.format is Format.SEQUENTIAL and verdict in test.spec.players
    return verdict in (GauntletStatus.ACCEPTED, GauntletStatus.REJECTED)


def _can_more_games_settle_conflict(
    state: State, config: GameConfig, test: TwoPlayerTest, doubt: Doubt, comparison: NodeComparison, decide: Decider
) -> bool:
    """Return whether a third node could play, or one of two disagreeing nodes has yet to reach its own verdict."""
    usable_nodes = find_usable_nodes(state, config, test)
    if usable_nodes.difference(doubt.nodes):
        return True
    for node, other_node in (doubt.nodes, doubt.nodes[::-1]):
        if node in usable_nodes and not decide(comparison.sum_results_without(other_node)):
            return True
    return False


def _has_gating_match_waited_too_long(state: State, test: TwoPlayerTest) -> bool:
    """Return whether a gating match should stop blocking training. An A/B test blocks nothing, so it keeps waiting."""
    hold = reviews.get_review(test).hold
    if isinstance(test, Plan) or hold is None or hold.kind is not HoldKind.CONFLICTING_NODES:
        return False
    return state.now_ms >= hold.since_ms + CONFIRMATION_TIMEOUT_MS


def _is_second_opinion_expected(
    state: State, config: GameConfig, test: TwoPlayerTest, doubt: Doubt, total: NodeResults
) -> bool:
    """Return whether it is worth waiting for other nodes to confirm the games of a single or suspect node."""
    # One failure can be chance, and the scheduler keeps giving such a node the test's jobs.
    usable_nodes = find_usable_nodes(state, config, test, min_failures=MAX_CONSECUTIVE_FAILURES)
    if not any(usable_nodes - {node} for node in doubt.nodes):
        return False
    hold = reviews.get_review(test).hold
    if hold is None or hold.kind is not doubt.kind or config.gate.leave_one_out or count_faults(total.faults):
        return True
    latest_match = next(reversed(state.index.test_matches[reviews.get_test_name(test)].values()))
    waiting_since_ms = hold.since_ms
    if latest_match.peer not in doubt.nodes or len(doubt.nodes) > 1:
        waiting_since_ms = max(waiting_since_ms, latest_match.at_ms)
    is_node_about_to_be_free = any(_runs_only_games(state, node) for node in usable_nodes.difference(doubt.nodes))
    timeout_ms = BUSY_NODE_TIMEOUT_MS if is_node_about_to_be_free else CONFIRMATION_TIMEOUT_MS
    return state.now_ms < waiting_since_ms + timeout_ms or has_job_on_other_node(state, test, doubt.nodes)


def _runs_only_games(state: State, node: str) -> bool:
    """Return whether a node runs no other job than self-play and matches, which the test's next job would follow."""
    return all(state.jobs[job].work_type in ("selfplay", "evaluation") for job in state.index.live_jobs_of(node))


def _build_hold_commands(test: TwoPlayerTest, doubt: Doubt | None) -> list[Command]:
    """Return the command that makes a test's hold match the doubt."""
    name, hold = reviews.get_test_name(test), reviews.get_review(test).hold
    if doubt is None:
        return [] if hold is None else [HoldVerdict(name)]
    nodes, reason = doubt.nodes[:MAX_HELD_NODES], doubt.reason[:MAX_REASON_CHARS]
    if hold is not None and (hold.kind, hold.nodes, hold.reason) == (doubt.kind, nodes, reason):
        return []
    return [HoldVerdict(name, doubt.kind, nodes, reason)]

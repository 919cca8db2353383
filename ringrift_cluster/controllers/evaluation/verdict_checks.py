"""Checks the nodes of a gating match or A/B test before its verdict is accepted.

`statemachine.evaluation.node_comparison` judges the games. This module adds what the cluster can do about a doubt: a
test waits for a second opinion for as long as another node could give one, however busy that node is.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from ringrift_cluster.controllers.evaluation.gauntlets import conclude_without_verdict
from ringrift_cluster.controllers.evaluation.pairings import list_evaluations_of_match
from ringrift_cluster.controllers.evaluation.player_test_records import (
    PlayerTestRecord,
    StoppingRule,
    is_background_test,
)
from ringrift_cluster.controllers.health.deviating_games import void_games_of_excluded_nodes
from ringrift_cluster.scheduler.evaluation_nodes import (
    EVALUATION,
    MAX_CONSECUTIVE_FAILURES,
    find_nodes_with_games,
    find_suitable_nodes,
    has_job_on_other_node,
)
from ringrift_cluster.scheduler.second_opinions import find_nodes_for_second_opinion
from statemachine.commands import Command
from statemachine.commands.reviews import MAX_HELD_NODES, ExcludeNode, HoldVerdict
from statemachine.evaluation import reviews
from statemachine.evaluation.node_comparison import Decider, Doubt, NodeComparison
from statemachine.evaluation.reviews import TwoPlayerTest, format_node_names
from statemachine.jobs.start_failures import list_active_start_failures
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.peers import ANY_WORK_TYPE
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import NodeResults, sum_node_results, total_games
from statemachine.types import HoldKind
from statemachine.work.excluded_nodes import is_node_in_service
from statemachine.work.gang_members import list_jobs_since_manual_retry

#: Until a test has a verdict, this many games are needed to conclude that a player fails in most of them.
MIN_GAMES_OF_FAILING_PLAYER = 16
#: A player that has failed on this many nodes, and worked on none, is not tried on the remaining nodes.
MAX_TRIED_NODES = 5
#: A test whose verdict depends on a single or suspect node may play this multiple of its game limit. If the doubt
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
    #: Why the test must end as inconclusive although its games have chosen a player, or "".
    unresolved_doubt: str = ""


def find_usable_nodes(
    state: State, config: GameConfig, test: TwoPlayerTest, *, includes_suspect_nodes: bool = False
) -> set[str]:
    """Return the nodes that could play for a test, unless they are excluded or their latest job for it has failed."""
    suitable_nodes = find_suitable_nodes(
        state, config.gate.stage, test.spec.config, includes_suspect_nodes=includes_suspect_nodes
    )
    return suitable_nodes.difference(_list_unusable_nodes(test, min_failures=1))


def _list_unusable_nodes(test: TwoPlayerTest, min_failures: int) -> list[str]:
    review = reviews.get_review(test)
    failing_nodes = [entry.node for entry in review.failing if entry.count >= min_failures]
    return [entry.node for entry in review.excluded] + failing_nodes


def check_nodes_of_test(state: State, config: GameConfig, record: PlayerTestRecord) -> VerdictCheck:
    """Exclude a deviating node from a running test, or decide whether its verdict must wait for other nodes."""
    test, rule, decide = record.row, record.rule, record.rule.decide
    results_by_node = reviews.get_results_by_node(state, test)
    if voids := void_games_of_excluded_nodes(state, test):
        return VerdictCheck(voids, may_conclude=False, may_queue=False)
    comparison = NodeComparison(results_by_node)
    if exclusion := comparison.find_node_to_exclude():
        command = ExcludeNode(record.name, exclusion.node, exclusion.reason)
        return VerdictCheck([command], may_conclude=False, may_queue=False)

    total = sum_node_results(results_by_node.values())
    if doubt := _find_failing_player(results_by_node, total, decide):
        if not _may_player_work_elsewhere(state, config, test, doubt, comparison.nodes):
            return VerdictCheck(may_conclude=False, may_queue=False, failure=doubt.reason)
        return _hold_verdict(test, doubt)
    doubt = _find_doubt_about_results(config, comparison, total, rule)
    if doubt is None:
        return VerdictCheck(_release_verdict(test))
    stage, key = config.gate.stage, test.spec.config
    if doubt.kind is HoldKind.CONFLICTING_NODES:
        may_queue = _can_more_games_settle_conflict(state, config, test, doubt, comparison, decide)
        if not may_queue and isinstance(test, Gauntlet) and not is_background_test(state, record):
            # A gating test blocks all promotions, which must resume once a node of the two is gone for good.
            absent_nodes = {node for node in doubt.nodes if not is_node_in_service(state, node)}
            if gone_nodes := sorted(absent_nodes - find_nodes_for_second_opinion(state, stage, key)):
                note = f"{doubt.reason}; out of service: {format_node_names(gone_nodes)}"
                end = conclude_without_verdict(test, GauntletStatus.SUPERSEDED, note)
                return VerdictCheck([end], may_conclude=False, may_queue=False)
        return _hold_verdict(test, doubt, may_queue=may_queue)

    # One failure can be chance, and the scheduler keeps giving such a node the test's jobs.
    unfit_nodes = {*_list_unusable_nodes(test, MAX_CONSECUTIVE_FAILURES), *_find_nodes_that_cannot_start(state, record)}
    if len(doubt.nodes) == 1:
        unfit_nodes.update(doubt.nodes)
    expected_nodes = find_nodes_for_second_opinion(state, stage, key) - unfit_nodes
    if not expected_nodes and not has_job_on_other_node(state, test, unfit_nodes):
        # No other node could run the test.
        return VerdictCheck([] if decide(total) else _release_verdict(test))
    if (games := total_games(total.tally)) >= MAX_GAME_LIMIT_FACTOR * rule.max_games:
        reason = f"no verdict after {games} games, because {doubt.reason}"[:MAX_REASON_CHARS]
        return VerdictCheck(_release_verdict(test), may_conclude=False, may_queue=False, unresolved_doubt=reason)
    # While the other nodes are away, new jobs would only add to the games that are in doubt.
    return _hold_verdict(test, doubt, may_queue=bool(expected_nodes & find_suitable_nodes(state, stage, key)))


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
    config: GameConfig, comparison: NodeComparison, total: NodeResults, rule: StoppingRule
) -> Doubt | None:
    """Return the doubt that a test acts on. Only some doubts make a test exceed its game limit."""
    games = total_games(total.tally)
    doubt = comparison.find_doubt(rule.decide, suspects_all_nodes=config.gate.leave_one_out)
    if games >= rule.max_games:
        if doubt is None or doubt.kind is HoldKind.CONFLICTING_NODES:
            return doubt
        # The games that are played during a hold must not bring about the doubtful verdict by reaching the limit.
        return doubt if rule.decide(total) in rule.decisive_verdicts else None
    if doubt is None and 2 * games >= rule.max_games:
        # A test that ends at its limit must get its second opinion before then.
        return comparison.find_single_node_doubt()
    return doubt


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


def _find_nodes_that_cannot_start(state: State, test: PlayerTestRecord) -> set[str]:
    """Return the nodes on which jobs keep failing to start, which a test's review does not record."""
    items = list_evaluations_of_match(state, test.stem)
    jobs = (job for item in items for job in list_jobs_since_manual_retry(state.jobs, item))
    missed_starts = Counter(job.peer for job in jobs if job.finished_at_ms and not job.started_at_ms)
    nodes = {node for node, count in missed_starts.items() if count >= MAX_CONSECUTIVE_FAILURES}
    nodes -= find_nodes_with_games(state, test.row)
    for name, peer in state.peers.items():
        for failures in list_active_start_failures(peer, state.now_ms):
            if failures.work_type in (EVALUATION, ANY_WORK_TYPE) and failures.count >= MAX_CONSECUTIVE_FAILURES:
                nodes.add(name)
    return nodes


def _hold_verdict(test: TwoPlayerTest, doubt: Doubt, *, may_queue: bool = True) -> VerdictCheck:
    hold = reviews.get_review(test).hold
    nodes, reason = doubt.nodes[:MAX_HELD_NODES], doubt.reason[:MAX_REASON_CHARS]
    is_recorded = hold is not None and (hold.kind, hold.nodes, hold.reason) == (doubt.kind, nodes, reason)
    commands = [] if is_recorded else [HoldVerdict(reviews.get_test_name(test), doubt.kind, nodes, reason)]
    return VerdictCheck(commands, may_conclude=False, may_queue=may_queue)


def _release_verdict(test: TwoPlayerTest) -> list[Command]:
    return [] if reviews.get_review(test).hold is None else [HoldVerdict(reviews.get_test_name(test))]

"""Builds the API views of the crashes, time losses, nodes and opening book of a test or tournament."""

from __future__ import annotations

import re
from collections.abc import Iterator

from msgspec.structs import astuple, replace

from executors.text.plurals import format_count
from ringrift_cluster.controllers.evaluation.failed_evaluations import CANNOT_PLAY
from ringrift_cluster.controllers.evaluation.pairings import games_per_group
from ringrift_cluster.operations.evaluation.conditions import build_conditions_view
from ringrift_cluster.protocol.reviews import (
    BookStatus,
    FaultCounts,
    NodeReview,
    VerdictReview,
    describe_unchecked_versions,
)
from statemachine.evaluation import reviews
from statemachine.evaluation.match_details import find_book_of_test
from statemachine.evaluation.reviews import TwoPlayerTest, format_node_names
from statemachine.reasons import get_test_reason, get_test_reason_code
from statemachine.schema.matches import Faults
from statemachine.schema.plans import Plan
from statemachine.schema.reviews import Review
from statemachine.state import State
from statemachine.tallies import (
    NodeResults,
    sum_faults,
    sum_node_results,
    swap_fault_sides,
    total_games,
    wins_draws_losses,
)
from statemachine.types import ReasonCode
from statemachine.work.project_versions import list_unchecked_versions

BLAMED_SIDE = re.compile(CANNOT_PLAY.format("([ab])"))
#: If at least this many games all have one result, the parameters of the evaluation may have made it deterministic.
MIN_ALIKE_GAMES = 24


def build_verdict_review(state: State, test: TwoPlayerTest, name_a: str, name_b: str) -> VerdictReview:
    """Build the review of an A/B test or a gating test whose players have the given display names."""
    review = reviews.get_review(test)
    results_by_node = reviews.get_results_by_node(state, test)
    total = sum_node_results(results_by_node.values())
    view = VerdictReview(
        faults=_build_fault_counts(total, total.faults),
        voided_games=total.voided_games,
        nodes=_build_node_reviews(review, results_by_node),
        book=_build_book_status(state, test, total_games(total.tally)),
        hold=review.hold if reviews.is_test_running(test) else None,
        needs_recheck=review.needs_recheck,
        withdrawn_at_ms=review.withdrawn_at_ms,
        is_status_withdrawn=review.is_status_withdrawn,
        reason=_name_blamed_player(test, name_a, name_b),
    )
    notes = [*_describe_circumstances(view), *_describe_possible_repetition(state, test, view, total)]
    has_expired = not isinstance(test, Plan) and bool(test.matches_expired)
    if has_expired:
        notes.append("the single matches have expired, with their nodes, crashes and LLR history; the totals remain")
    return replace(view, notes=notes, has_expired=has_expired)


def sum_faults_by_player(state: State, plan: Plan) -> dict[str, Faults]:
    """Return the crashes and time losses of a plan's players, each as player a. Players without a report are absent."""
    faults_by_player: dict[str, Faults] = {}
    for (_, a, b), results in state.index.test_results_by_node.get(plan.spec.plan, {}).items():
        if not results.reports_faults:
            continue
        for player, faults in ((a, results.faults), (b, swap_fault_sides(results.faults))):
            faults_by_player[player] = sum_faults(faults_by_player.get(player, Faults()), faults)
    return faults_by_player


def _name_blamed_player(test: TwoPlayerTest, name_a: str, name_b: str) -> str:
    reason = get_test_reason(test)
    if get_test_reason_code(test) is ReasonCode.CALIBRATION_FAILED:
        # The opponent plays both sides of the calibration games.
        return reason
    names = {"a": name_a, "b": name_b}
    return BLAMED_SIDE.sub(lambda match: f"{names[match[1]]} cannot play: ", reason, count=1)


def _build_fault_counts(results: NodeResults, faults: Faults) -> FaultCounts | None:
    return FaultCounts(*astuple(faults)) if results.reports_faults else None


def _build_node_reviews(review: Review, results_by_node: dict[str, NodeResults]) -> list[NodeReview]:
    exclusion_reasons = {entry.node: entry.reason for entry in review.excluded}
    failures = {entry.node: entry for entry in review.failing}
    rows = []
    for node in sorted({*results_by_node, *exclusion_reasons, *failures}):
        results = results_by_node.get(node, NodeResults())
        won, drawn, lost = wins_draws_losses(results.tally)
        games = won + drawn + lost
        failure = failures.get(node)
        row = NodeReview(
            node=node,
            games=games,
            score=(won + drawn / 2) / games if games else None,
            faults=_build_fault_counts(results, results.faults),
            voided_games=results.voided_games,
            voided_faults=_build_fault_counts(results, results.voided_faults),
            exclusion_reason=exclusion_reasons.get(node, ""),
            failed_jobs=failure.count if failure else 0,
            error=failure.error if failure else "",
        )
        rows.append(row)
    return rows


def _build_book_status(state: State, test: TwoPlayerTest, games: int) -> BookStatus | None:
    name = reviews.get_test_name(test)
    book = find_book_of_test(state, name)
    if book is None:
        return None
    if book.deterministic:
        # The positions do not show the end of the book, because the openings of voided games are played again.
        config = state.config(test.spec.config)
        has_played_all = config is not None and games >= book.book_size * games_per_group(config)
        is_exhausted = has_played_all or get_test_reason_code(test) is ReasonCode.BOOK_EXHAUSTED
    else:
        is_exhausted = state.index.opening_stops[name] > book.book_size
    return BookStatus(book.book_size, book.deterministic, is_exhausted)


def _describe_possible_repetition(
    state: State, test: TwoPlayerTest, view: VerdictReview, total: NodeResults
) -> Iterator[str]:
    """Yield a caveat if the games of a project's evaluation may repeat, unless the program describes its book."""
    conditions = build_conditions_view(state, test)
    if conditions is None or not conditions.version or view.book is not None:
        return
    games = total_games(total.tally)
    is_one_sided = games >= MIN_ALIKE_GAMES and games in wins_draws_losses(total.tally)
    if conditions.version in list_unchecked_versions(state, test.spec.config):
        yield describe_unchecked_versions([conditions.version])
    elif is_one_sided and conditions.params:
        # The trial has not played with the parameters that a user has set since.
        yield f"all {games} games had the same result; make sure that the games differ with these parameters"


def _describe_circumstances(view: VerdictReview) -> Iterator[str]:
    if view.hold is not None:
        yield f"waiting for games from other nodes: {view.hold.reason}"
    if view.needs_recheck:
        yield "games were voided, so the verdict is being checked again"
    if view.is_status_withdrawn:
        yield "the verdict is withdrawn because its games were voided, and the match cannot continue"
    elif view.withdrawn_at_ms:
        yield "an earlier verdict was withdrawn because its games were voided"
    if excluded_nodes := [row.node for row in view.nodes if row.exclusion_reason]:
        yield f"excluded from the test: {format_node_names(excluded_nodes)}"
    if failing_nodes := [row.node for row in view.nodes if row.failed_jobs]:
        yield f"jobs failed on {format_node_names(failing_nodes)}"
    if view.book is not None and view.book.exhausted and not view.book.deterministic:
        yield f"the book of {format_count(view.book.size, 'opening')} is exhausted, so its openings now repeat"

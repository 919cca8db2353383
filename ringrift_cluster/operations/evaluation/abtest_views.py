"""Builds the API views of A/B tests."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import list_evaluations_of_match
from ringrift_cluster.operations.evaluation.match_plans import (
    MatchPlanDisplayData,
    read_plan_for_display,
)
from ringrift_cluster.operations.evaluation.sprt_views import (
    build_sprt_status,
    compute_llr_history,
    count_game_groups_by_score,
)
from ringrift_cluster.protocol.abtests import (
    AbTest,
    AbTestQuery,
)
from ringrift_cluster.protocol.sprt import SprtHistory
from statemachine.evaluation.abtests import (
    build_first_player_score_sample,
    build_sprt_for_plan,
    estimate_elo_difference,
)
from statemachine.evaluation.match_details import BOOK_SIZE, DETERMINISTIC, find_book_of_test
from statemachine.evaluation.meetings import MatchState, PlanScoreboard
from statemachine.evaluation.progress import TEST, compute_plan_state
from statemachine.jobs.results import match_id_of_job
from statemachine.schema.matches import Match
from statemachine.schema.plans import Plan, PlanStatus
from statemachine.schema.work import WorkStatus
from statemachine.state import State
from statemachine.types import Format


def _format_abtest_outcome_message(plan: Plan, winner: str, names: dict[str, str]) -> str:
    """Describe the outcome. The winner of a one-sided test has not necessarily been shown to be stronger."""
    test = build_sprt_for_plan(plan)
    if test is None or test.two_sided or plan.forfeits:
        return f"{names[winner]} {'wins by forfeit' if plan.forfeits else 'is stronger'}"
    a, b = plan.spec.players
    unit = "normalized Elo" if test.normalized else "Elo"
    if winner == a:
        return f"H1 accepted: {names[a]} is more than {test.elo0:+g} {unit} relative to {names[b]}"
    return f"H0 accepted: {names[a]} is less than {test.elo1:+g} {unit} relative to {names[b]}"


def _summarize_abtest_result(plan_rows: MatchPlanDisplayData, meeting: MatchState) -> str:
    """Summarize a test in one line. Only the recorded decision is a verdict, whatever the current games suggest."""
    plan, review = plan_rows.plan, plan_rows.review
    reason, _, _ = review.reason.partition("\n")
    if plan.status is not PlanStatus.COMPLETED:
        return reason or (f"no verdict after {meeting.games} games" if meeting.over else meeting.note)
    parts = [_format_abtest_outcome_message(plan, plan.winner, plan_rows.names) if plan.winner else ""]
    is_supported = meeting.over and meeting.winner == plan.winner
    parts.append(reason or (meeting.note if is_supported else ""))
    if plan.winner and not is_supported and review.voided_games and not review.needs_recheck:
        parts.append("this decision used games that were voided later")
    return "; ".join(filter(None, parts))


def build_abtest_view(plan_rows: MatchPlanDisplayData) -> AbTest:
    plan, spec, names = plan_rows.plan, plan_rows.plan.spec, plan_rows.names
    record = PlanScoreboard(plan, plan_rows.results)
    error_rate = spec.error_milli / 1000
    (meeting,) = compute_plan_state(plan, plan_rows.results).meetings
    a, b = spec.players
    test, sample = build_sprt_for_plan(plan), build_first_player_score_sample(record, TEST)
    elo_difference = estimate_elo_difference(sample, error_rate)
    won, drawn, lost = record.count_wins_draws_losses(TEST, a, b)
    return AbTest(
        test_id=spec.plan,
        config=spec.config,
        status=plan.status,
        a=a,
        b=b,
        winner=plan.winner if plan.status is PlanStatus.COMPLETED else "",
        verdict=_summarize_abtest_result(plan_rows, meeting),
        games=meeting.games,
        target_games=spec.games,
        fixed=spec.format is Format.FIXED,
        wins_a=won,
        draws=drawn,
        wins_b=lost,
        score=elo_difference.score,
        elo=elo_difference.elo,
        elo_low=elo_difference.low,
        elo_high=elo_difference.high,
        confidence=1 - error_rate,
        description=spec.note,
        names=names,
        sprt=build_sprt_status(test, sample) if test else None,
        pairs=count_game_groups_by_score(sample),
        running_jobs=plan_rows.running_jobs,
        started_at_ms=plan.started_at_ms,
        finished_at_ms=plan.finished_at_ms,
        conditions=plan_rows.conditions,
        review=plan_rows.review,
    )


def get_abtest_status(state: State, query: AbTestQuery) -> AbTest:
    """Get the status and results of an A/B test.

    `elo` is the Elo advantage of player `a` over player `b`, computed only from the games of this A/B test.
    """
    view = build_abtest_view(read_plan_for_display(state, query.test_id, tests=True))
    return replace(view, counts=_sum_evaluation_counters_except_score(state, view.test_id))


def _sum_evaluation_counters_except_score(state: State, test: str) -> dict[str, int]:
    """Sum the counts of the evaluations whose games count, except for those that describe the score or the book."""
    matches = state.index.test_matches.get(test, {})
    totals: Counter[str] = Counter()
    for item in list_evaluations_of_match(state, f"{test}/{TEST}"):
        if item.status is not WorkStatus.COMPLETED:
            continue
        match = matches.get(match_id_of_job(state.jobs[item.job]))
        if match is not None and not match.voided:
            totals.update(item.counts)
    names = totals.keys() - {"games", "groups", "wins", "draws", "losses"}
    if find_book_of_test(state, test) is not None:
        names -= {BOOK_SIZE, DETERMINISTIC}
    return {name: totals[name] for name in sorted(names)}


def build_abtest_history(plan_rows: MatchPlanDisplayData, matches: list[Match]) -> SprtHistory:
    """Replay the matches of a test. This is too slow for the state machine's thread."""
    view, plan = build_abtest_view(plan_rows), plan_rows.plan
    points = compute_llr_history(matches, view.b, build_sprt_for_plan(plan), plan.spec.error_milli / 1000)
    return SprtHistory(view.test_id, view.sprt, view.pairs, points)

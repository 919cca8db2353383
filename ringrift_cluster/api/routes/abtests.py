"""Routes that create, inspect and cancel A/B tests between two players, and record their results."""

from __future__ import annotations

import asyncio
import math
from collections import Counter

from msgspec.structs import replace

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ, SUBMIT
from ringrift_cluster.api.match_plans import (
    cancel_tournament_or_abtest,
    read_tournament_or_abtest,
    record_external_games,
    start_tournament_or_abtest,
)
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.controllers.evaluation.pairings import list_evaluations_of_match
from ringrift_cluster.operations.evaluation.match_plans import (
    MatchPlanDisplayData,
    copy_plans_for_display,
    find_tournament_or_abtest,
    paginate_tournaments_or_abtests,
)
from ringrift_cluster.operations.evaluation.sprt_views import (
    build_sprt_status,
    compute_llr_history,
    count_game_groups_by_score,
    list_recorded_matches,
)
from ringrift_cluster.operations.lookups import validate_status_filter
from ringrift_cluster.protocol.abtests import (
    DEFAULT_ELO,
    AbTest,
    AbTestCancel,
    AbTestGames,
    AbTestList,
    AbTestQuery,
    NewAbTest,
)
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.match_plans import PlanFilter
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.sprt import SprtHistory
from statemachine.commands.plans import OneSidedSprt
from statemachine.errors import Code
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

router = Router("abtests")

#: The default game limits. A one-sided test with narrow bounds often needs more than 100,000 games.
DEFAULT_GAMES, DEFAULT_ONE_SIDED_GAMES = 1_000, 1_000_000


@router.post("/abtest/create", dependencies=[SUBMIT])
async def create_abtest(call: RequestContext, body: NewAbTest) -> AbTest:
    """Start an A/B test between two players.

    Each player plays both sides of every opening. The A/B test runs in parallel with other evaluations and is not
    stopped by a promotion.

    Repeating the same request has no effect.
    """
    if body.fixed and body.elo != DEFAULT_ELO:
        raise Problem(
            Code.INVALID, "`fixed` cannot be combined with `elo`, which ends a test early; remove one of them"
        )
    player_names = (body.model_a, body.model_b)
    plan_format = Format.FIXED if body.fixed else Format.SEQUENTIAL
    test_options = {"elo": body.elo, "error_milli": round(1_000 * (1 - body.confidence_threshold))}
    sprt = _build_one_sided_sprt(body)
    games = body.target_games or (DEFAULT_ONE_SIDED_GAMES if sprt else DEFAULT_GAMES)
    command, _ = await start_tournament_or_abtest(
        call, body, body.test_id, player_names, plan_format, games, sprt, **test_options
    )
    return build_abtest_view(await read_tournament_or_abtest(call, command.plan, tests=True))


def _build_one_sided_sprt(body: NewAbTest) -> OneSidedSprt | None:
    """Convert the requested hypotheses to thousandths. Raises Problem if the request contradicts them."""
    bounds = body.sprt
    if not bounds:
        return None
    if body.fixed or body.elo != DEFAULT_ELO:
        conflict = "fixed" if body.fixed else "elo"
        raise Problem(Code.INVALID, f"`sprt` cannot be combined with `{conflict}`; remove one of them")

    def convert_to_thousandths(name: str) -> int:
        value: float = getattr(bounds, name)
        if not math.isclose(1000 * value, round(1000 * value)):
            raise Problem(Code.INVALID, f"invalid SPRT {name} {value!r}; expected at most three decimal places")
        return round(1000 * value)

    elo0, elo1, alpha, beta = map(convert_to_thousandths, ("elo0", "elo1", "alpha", "beta"))
    return OneSidedSprt(elo0, elo1, bounds.normalized, alpha, beta)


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


@router.get("/abtest/status", dependencies=[READ])
async def get_abtest_status(call: RequestContext, query: AbTestQuery) -> AbTest:
    """Get the status and results of an A/B test.

    `elo` is the Elo advantage of player `a` over player `b`, computed only from the games of this A/B test.
    """

    def read_plan_and_counts(state: State) -> tuple[MatchPlanDisplayData, dict[str, int]]:
        plan = find_tournament_or_abtest(state, query.test_id, tests=True)
        return copy_plans_for_display(state, [plan])[0], _sum_evaluation_counters_except_score(state, plan.spec.plan)

    plan_rows, counts = await read_state(call, read_plan_and_counts, query)
    return replace(build_abtest_view(plan_rows), counts=counts)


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


@router.get("/abtest/history", dependencies=[READ])
async def get_abtest_history(call: RequestContext, query: AbTestQuery) -> SprtHistory:
    """Get the log-likelihood ratio and the Elo estimate of an A/B test over time."""

    def read_plan_and_matches(state: State) -> tuple[MatchPlanDisplayData, list[Match]]:
        plan = find_tournament_or_abtest(state, query.test_id, tests=True)
        return copy_plans_for_display(state, [plan])[0], list_recorded_matches(state, plan.spec.plan)

    plan_rows, matches = await read_state(call, read_plan_and_matches, query)
    view, plan = build_abtest_view(plan_rows), plan_rows.plan
    points = await asyncio.to_thread(
        compute_llr_history, matches, view.b, build_sprt_for_plan(plan), plan.spec.error_milli / 1000
    )
    return SprtHistory(view.test_id, view.sprt, view.pairs, points)


@router.get("/abtest/list", dependencies=[READ])
async def list_abtests(call: RequestContext, query: PlanFilter) -> AbTestList:
    """List A/B tests, newest first."""
    validate_status_filter(query.status, PlanStatus)

    def read_abtest_page(state: State) -> tuple[list[MatchPlanDisplayData], str]:
        rows, after = paginate_tournaments_or_abtests(state, query, tests=True)
        return copy_plans_for_display(state, rows), after

    plans, after = await read_state(call, read_abtest_page, query)
    return AbTestList([build_abtest_view(plan) for plan in plans], after)


@router.post("/abtest/result", dependencies=[SUBMIT])
async def record_abtest_result(call: RequestContext, body: AbTestGames) -> Outcome:
    """Record A/B test games that were played outside the cluster.

    The games count toward the A/B test and the ratings. Submissions are deduplicated by `game_id`.
    """
    return await record_external_games(call, body, body.test_id, ("model_a", "model_b"), tests=True)


@router.post("/abtest/cancel", dependencies=[SUBMIT])
async def cancel_abtest(call: RequestContext, body: AbTestCancel) -> Outcome:
    """Cancel an A/B test.

    Pending work items are removed from the queue. Games that were already recorded still count toward the ratings.
    """
    return await cancel_tournament_or_abtest(call, body.test_id, body.reason, tests=True)

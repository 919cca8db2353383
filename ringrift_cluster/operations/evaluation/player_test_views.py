"""Builds the API views of a two-player test of any kind: its result, and the history of its statistics."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cache, partial

from msgspec import Struct

from ringrift_cluster.controllers.evaluation.player_test_records import PlayerTestRecord, read_test_record
from ringrift_cluster.monitoring.ratings import INTERVAL_ERROR
from ringrift_cluster.operations.evaluation.conditions import build_conditions_view
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver
from ringrift_cluster.operations.evaluation.review_views import build_verdict_review
from ringrift_cluster.protocol.conditions import PlayingConditions
from ringrift_cluster.protocol.player_tests import (
    PlayerTest,
    PlayerTestKind,
    PlayerTestResult,
    classify_gauntlet_kind,
    classify_gauntlet_result,
)
from ringrift_cluster.protocol.reviews import VerdictReview
from ringrift_cluster.protocol.sprt import LlrPoint, SprtHistory, SprtStatus
from statemachine.evaluation.abtests import AbTestVerdict, decide_ab_test, estimate_elo_difference
from statemachine.evaluation.reviews import TwoPlayerTest
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.matches import Match
from statemachine.schema.plans import Plan, PlanStatus
from statemachine.schema.work import LIVE_WORK
from statemachine.state import State
from statemachine.tallies import NodeResults, sum_node_results, swap_player_sides, total_games, wins_draws_losses

#: Maximum number of points in an LLR history.
MAX_POINTS = 200


class PlayerTestDisplayData(Struct, frozen=True):
    """A test and the data needed to display it, which are safe to read outside the state machine's thread."""

    test: PlayerTestRecord
    #: Short display name of each player.
    names: dict[str, str]
    running_jobs: int
    conditions: PlayingConditions | None
    review: VerdictReview


def copy_tests_for_display(state: State, rows: Iterable[TwoPlayerTest]) -> list[PlayerTestDisplayData]:
    get_roster = cache(partial(PlayerNameResolver, state))
    copies = []
    for row in rows:
        test = read_test_record(state, row)
        names = get_roster(row.spec.config).build_display_names((test.a, test.b))
        items = map(state.work.__getitem__, state.index.gauntlet_work.get(test.name, ()))
        running_jobs = sum(item.status in LIVE_WORK for item in items)
        roles = (names[test.a], names[test.b]) if isinstance(row, Plan) else ("the candidate", "the opponent")
        review = build_verdict_review(state, row, *roles)
        copies.append(PlayerTestDisplayData(test, names, running_jobs, build_conditions_view(state, row), review))
    return copies


def classify_test(row: TwoPlayerTest) -> tuple[PlayerTestKind, PlayerTestResult]:
    if isinstance(row, Gauntlet):
        return classify_gauntlet_kind(row), classify_gauntlet_result(row)
    if row.status is not PlanStatus.COMPLETED:
        return PlayerTestKind.AB, PlayerTestResult(row.status)
    results = dict(zip(row.spec.players, (PlayerTestResult.PASSED, PlayerTestResult.FAILED), strict=True))
    return PlayerTestKind.AB, results.get(row.winner, PlayerTestResult.INCONCLUSIVE)


def build_test_view(data: PlayerTestDisplayData) -> PlayerTest:
    """Return a test in the common form, with its ID as its name."""
    test, row = data.test, data.test.row
    kind, result = classify_test(row)
    wins, draws, losses = wins_draws_losses(test.results.tally)
    estimate = estimate_elo_difference(test.sample, _get_interval_error(row))
    return PlayerTest(
        test_id=test.name,
        name=test.name,
        kind=kind,
        config=row.spec.config,
        result=result,
        status=row.status,
        summary=_summarize_ab_test(data, row) if isinstance(row, Plan) else _summarize_gating_test(data),
        description=row.spec.note if isinstance(row, Plan) else "",
        a=test.a,
        b=test.b,
        name_a=data.names[test.a],
        name_b=data.names[test.b],
        wins=wins,
        draws=draws,
        losses=losses,
        max_games=test.rule.max_games,
        elo=estimate.elo,
        elo_low=estimate.low,
        elo_high=estimate.high,
        confidence=1 - _get_interval_error(row),
        sprt=_build_sprt_status(test),
        started_at_ms=row.started_at_ms,
        finished_at_ms=row.finished_at_ms,
        conditions=data.conditions,
        review=data.review,
    )


def count_game_groups_by_score(test: PlayerTestRecord) -> list[int]:
    """Return the number of game groups per score, or an empty list if the test consists of single games."""
    sample = test.sample
    return [count for _, count in sample.scores] if sample.group_games > 1 else []


def read_test_and_matches(state: State, row: TwoPlayerTest) -> tuple[PlayerTestRecord, list[Match]]:
    """Return the arguments of `build_test_history`."""
    test = read_test_record(state, row)
    return test, list(state.index.test_matches.get(test.name, {}).values())


def build_test_history(test: PlayerTestRecord, matches: Sequence[Match]) -> SprtHistory:
    """Replay the matches of a test. This is too slow for the state machine's thread.

    The current calibration of a gating test is applied to every point.
    """
    points = []
    for at_ms, results in _sample_cumulative_results(matches, test.b):
        sample = test.build_calibrated_sample(results)
        estimate = estimate_elo_difference(sample, _get_interval_error(test.row))
        elo_values = (round(elo, 2) for elo in (estimate.elo, estimate.low, estimate.high))
        llr = test.rule.sprt.llr(sample) if test.rule.sprt else None
        points.append(LlrPoint(at_ms, total_games(results.tally), llr, *elo_values))
    has_expired = isinstance(test.row, Gauntlet) and bool(test.row.matches_expired)
    return SprtHistory(test.name, _build_sprt_status(test), count_game_groups_by_score(test), points, has_expired)


def _sample_cumulative_results(matches: Sequence[Match], opponent: str) -> Iterator[tuple[int, NodeResults]]:
    """Yield the time and the totals against `opponent` after up to `MAX_POINTS` matches, ending with the last match."""
    counted = [match for match in matches if not match.voided and opponent in (match.result.a, match.result.b)]
    total = NodeResults()
    for number, match in enumerate(counted):
        result = match.result if match.result.b == opponent else swap_player_sides(match.result)
        total = sum_node_results((total, NodeResults(result.tally, result.histogram)))
        if (number + 1) * MAX_POINTS // len(counted) > number * MAX_POINTS // len(counted):
            yield match.at_ms, total


def _get_interval_error(row: TwoPlayerTest) -> float:
    return row.spec.error_milli / 1000 if isinstance(row, Plan) else INTERVAL_ERROR


def _build_sprt_status(test: PlayerTestRecord) -> SprtStatus | None:
    sprt = test.rule.sprt
    if sprt is None:
        return None
    method = "two-sided" if sprt.two_sided else "one-sided"
    return SprtStatus(method, sprt.exact, sprt.elo0, sprt.elo1, sprt.normalized, sprt.llr(test.sample), *sprt.bounds)


def _summarize_gating_test(data: PlayerTestDisplayData) -> str:
    test, status = data.test, data.test.row.status
    if data.review.reason:
        return data.review.reason.partition("\n")[0]
    if status is GauntletStatus.RUNNING:
        return f"undecided after {test.games} of at most {test.rule.max_games} games"
    if status in test.rule.decisive_verdicts:
        return f"{data.names[test.a]} was {status} after {test.games} games against {data.names[test.b]}"
    return f"no verdict after {test.games} games"


def _summarize_ab_test(data: PlayerTestDisplayData, plan: Plan) -> str:
    """Only the recorded decision is a verdict, whatever the current games suggest."""
    test, review = data.test, data.review
    reason, _, _ = review.reason.partition("\n")
    outcome = decide_ab_test(plan, test.sample, test.games)
    if plan.forfeits:
        outcome = AbTestVerdict(over=True, winner=plan.winner, text=plan.forfeits[-1].reason)
    if plan.status is not PlanStatus.COMPLETED:
        return reason or (f"no verdict after {test.games} games" if outcome.over else outcome.text)
    parts = [_describe_winner(data, plan) if plan.winner else ""]
    is_supported = outcome.over and outcome.winner == plan.winner
    parts.append(reason or (outcome.text if is_supported else ""))
    if plan.winner and not is_supported and review.voided_games and not review.needs_recheck:
        parts.append("this decision used games that were voided later")
    return "; ".join(filter(None, parts))


def _describe_winner(data: PlayerTestDisplayData, plan: Plan) -> str:
    """The winner of a one-sided test has not necessarily been shown to be stronger."""
    sprt, a, b = data.test.rule.sprt, data.names[data.test.a], data.names[data.test.b]
    if sprt is None or sprt.two_sided or plan.forfeits:
        return f"{data.names[plan.winner]} {'wins by forfeit' if plan.forfeits else 'is stronger'}"
    unit = "normalized Elo" if sprt.normalized else "Elo"
    if plan.winner == data.test.a:
        return f"H1 accepted: {a} is more than {sprt.elo0:+g} {unit} relative to {b}"
    return f"H0 accepted: {a} is less than {sprt.elo1:+g} {unit} relative to {b}"

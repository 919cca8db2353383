"""Computes a plan's standings and next matches from its row and its recorded results."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from statemachine.evaluation import brackets, rounds
from statemachine.evaluation.abtests import build_first_player_score_sample, decide_ab_test
from statemachine.evaluation.meetings import MatchState, PlanScoreboard, PlanState, Results
from statemachine.schema.plans import Plan
from statemachine.state import State
from statemachine.types import AB_TEST_FORMATS, Format

#: Name of the single match in an A/B test.
TEST = "test"

_STATE_FUNCTIONS: Mapping[Format, Callable[[PlanScoreboard], PlanState]] = {
    Format.ROUND_ROBIN: rounds.compute_round_robin_state,
    Format.SINGLE_ELIMINATION: brackets.compute_single_elimination_state,
    Format.DOUBLE_ELIMINATION: brackets.compute_double_elimination_state,
    Format.SWISS: rounds.compute_swiss_state,
}


def get_plan_results(state: State, plan: str) -> Results:
    """Return the totals of a plan's recorded matches."""
    return state.index.meetings.get(plan, {})


def compute_plan_state(plan: Plan, results: Results) -> PlanState:
    """Return a plan's matches, its standings, and whether it is finished."""
    record = PlanScoreboard(plan, results)
    if plan.spec.format in AB_TEST_FORMATS:
        return _compute_ab_test_state(record)
    return _STATE_FUNCTIONS[plan.spec.format](record)


def list_playable_matches(plan: Plan, results: Results) -> list[MatchState]:
    """Return the matches that can be played now. No player appears in more than one."""
    if plan.spec.format is Format.ROUND_ROBIN:
        return [*rounds.iter_playable_round_robin_matches(PlanScoreboard(plan, results))]
    return [meeting for meeting in compute_plan_state(plan, results).meetings if meeting.missing]


def _compute_ab_test_state(record: PlanScoreboard) -> PlanState:
    a, b = record.spec.players
    meeting = record.compute_match_state(TEST, 1, a, b)
    if meeting.note:
        # The match was forfeited.
        return PlanState((meeting,), record.compute_standings((meeting,)), over=True, winner=meeting.winner)
    verdict = decide_ab_test(record.plan, build_first_player_score_sample(record, TEST), meeting.games)
    missing = 0 if verdict.over else meeting.missing
    meeting = replace(meeting, over=verdict.over, winner=verdict.winner, missing=missing, note=verdict.text)
    return PlanState((meeting,), record.compute_standings((meeting,)), verdict.over, verdict.winner)

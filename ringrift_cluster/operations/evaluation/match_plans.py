"""Operations shared by the tournament and A/B test routes: start, find or cancel a match plan, and record games."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from msgspec import Struct

from executors.text.suggestions import similar_ids_hint
from ringrift_cluster.operations.evaluation.conditions import (
    build_conditions_view,
)
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver
from ringrift_cluster.operations.evaluation.review_views import build_verdict_review, sum_faults_by_player
from ringrift_cluster.operations.lookups import paginate
from ringrift_cluster.protocol.conditions import PlayingConditions
from ringrift_cluster.protocol.match_plans import PlanFilter
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.reviews import VerdictReview
from statemachine.errors import Code
from statemachine.evaluation.meetings import Results
from statemachine.evaluation.progress import get_plan_results
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.matches import Faults
from statemachine.schema.plans import Plan
from statemachine.schema.work import LIVE_WORK
from statemachine.state import State
from statemachine.types import AB_TEST_FORMATS, Format

MAX_PLAYERS = 256


class MatchPlanDisplayData(Struct, frozen=True):
    """A match plan together with the data needed to display it."""

    plan: Plan
    results: Results
    #: Short display name of each player.
    names: dict[str, str]
    running_jobs: int
    conditions: PlayingConditions | None
    #: The review of an A/B test, which is empty for a tournament.
    review: VerdictReview
    #: The crashes and time losses of each player of a tournament, as player a.
    faults_by_player: dict[str, Faults]


def find_tournament_or_abtest(state: State, name: str, *, tests: bool) -> Plan:
    """Return the tournament or A/B test with ID `name`, or the newest one if `name` is empty.

    Raises Problem if there is none, and suggests similar IDs.
    """
    same_kind = (plan for plan in reversed(state.plans.values()) if is_ab_test(plan) is tests)
    plan = state.plans.get(name) if name else next(same_kind, None)
    if plan is not None and is_ab_test(plan) is tests:
        return plan
    kind = "A/B test" if tests else "tournament"
    if not name:
        raise Problem(Code.NOT_FOUND, f"no {kind} has been started yet")
    if plan is not None:
        actual = "a tournament, not an A/B test" if tests else "an A/B test, not a tournament"
        raise Problem(Code.NOT_FOUND, f"{name!r} is {actual}")
    raise Problem(
        Code.NOT_FOUND,
        f"unknown {kind} {name!r}{similar_ids_hint(name, (other_plan.spec.plan for other_plan in same_kind))}",
    )


def is_ab_test(row: Plan) -> bool:
    return row.spec.format in AB_TEST_FORMATS


def paginate_gauntlets_or_plans[T: (Gauntlet, Plan)](
    rows: dict[str, T], query: PlanFilter, keep: Callable[[T], bool] = lambda row: True
) -> tuple[list[T], str]:
    """Return a page of the gauntlets or plans that match the query, newest first, and the cursor of the next page."""

    def matches_query(row: T) -> bool:
        return query.config in ("", row.spec.config) and query.status in ("", row.status) and keep(row)

    return paginate(rows, query, matches_query)


def paginate_tournaments_or_abtests(state: State, query: PlanFilter, *, tests: bool) -> tuple[list[Plan], str]:
    """Return a page of tournaments or A/B tests, newest first, and the cursor of the next page."""
    return paginate_gauntlets_or_plans(state.plans, query, lambda row: is_ab_test(row) is tests)


def copy_plans_for_display(state: State, rows: Iterable[Plan]) -> list[MatchPlanDisplayData]:
    """Return the plans with copies of their results, which are safe to read outside the state machine's thread."""
    rosters: dict[str, PlayerNameResolver] = {}
    plan_rows = []
    for plan in rows:
        key = plan.spec.config
        if key not in rosters:
            rosters[key] = PlayerNameResolver(state, key)
        names = rosters[key].build_display_names(plan.spec.players)
        running_jobs = sum(
            state.work[item].status in LIVE_WORK for item in state.index.gauntlet_work.get(plan.spec.plan, ())
        )
        results = dict(get_plan_results(state, plan.spec.plan))
        conditions = build_conditions_view(state, plan)
        review, faults_by_player = VerdictReview(), {}
        if is_ab_test(plan):
            a, b = plan.spec.players
            review = build_verdict_review(state, plan, names[a], names[b])
        else:
            faults_by_player = sum_faults_by_player(state, plan)
        plan_rows.append(MatchPlanDisplayData(plan, results, names, running_jobs, conditions, review, faults_by_player))
    return plan_rows


def parse_tournament_format(text: str) -> Format:
    """Parse a tournament format, accepting variants such as `Round_Robin` or `single`. Raises Problem if invalid."""
    letters = "".join(char for char in text.lower() if char.isalpha())
    matches = [
        candidate
        for candidate in Format
        if candidate not in AB_TEST_FORMATS and letters and candidate.replace("-", "").startswith(letters)
    ]
    if len(matches) != 1:
        valid_formats = ", ".join(candidate for candidate in Format if candidate not in AB_TEST_FORMATS)
        raise Problem(Code.INVALID, f"unknown tournament format {text!r}; expected one of {valid_formats}")
    return matches[0]

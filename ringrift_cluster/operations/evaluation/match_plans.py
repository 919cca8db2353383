"""Finds, lists and cancels match plans: tournaments and A/B tests."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from executors.text.suggestions import similar_ids_hint
from ringrift_cluster.operations.evaluation.conditions import build_conditions_view
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver
from ringrift_cluster.operations.evaluation.review_views import sum_faults_by_player
from ringrift_cluster.operations.lookups import paginate, validate_status_filter
from ringrift_cluster.operations.planning import Planner, Sender
from ringrift_cluster.protocol.abtests import AbTestCancel
from ringrift_cluster.protocol.conditions import PlayingConditions
from ringrift_cluster.protocol.match_plans import PlanFilter
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.tournaments import TournamentCancel
from statemachine.commands import Command
from statemachine.commands.plans import EndPlan
from statemachine.errors import Code
from statemachine.evaluation.meetings import Results
from statemachine.evaluation.progress import get_plan_results
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.matches import Faults
from statemachine.schema.plans import Plan, PlanStatus
from statemachine.state import State
from statemachine.types import AB_TEST_FORMATS


class MatchPlanDisplayData(Struct, frozen=True):
    """A match plan together with the data needed to display it."""

    plan: Plan
    results: Results
    #: Short display name of each player.
    names: dict[str, str]
    conditions: PlayingConditions | None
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
    validate_status_filter(query.status, PlanStatus)
    return paginate_gauntlets_or_plans(state.plans, query, lambda row: is_ab_test(row) is tests)


def read_plan_for_display(state: State, name: str, *, tests: bool) -> MatchPlanDisplayData:
    """Return the tournament or A/B test with ID `name`, or the newest one if `name` is empty. Raises Problem.

    The results are a copy, which is safe to read outside the state machine's thread.
    """
    plan = find_tournament_or_abtest(state, name, tests=tests)
    names = PlayerNameResolver(state, plan.spec.config).build_display_names(plan.spec.players)
    results = dict(get_plan_results(state, plan.spec.plan))
    conditions = build_conditions_view(state, plan)
    return MatchPlanDisplayData(plan, results, names, conditions, sum_faults_by_player(state, plan))


@Planner
def cancel_tournament(request: TournamentCancel, state: State, sender: Sender) -> Command:
    find_tournament_or_abtest(state, request.tournament_id, tests=False)
    return sender.sign(EndPlan(request.tournament_id, PlanStatus.CANCELLED, request.reason or "cancelled"))


@Planner
def cancel_abtest(request: AbTestCancel, state: State, sender: Sender) -> Command:
    find_tournament_or_abtest(state, request.test_id, tests=True)
    return sender.sign(EndPlan(request.test_id, PlanStatus.CANCELLED, request.reason or "cancelled"))

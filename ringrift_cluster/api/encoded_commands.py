"""Repeats the checks of the `submit` routes for the commands that arrive through `POST /propose`."""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.api.attribution import admit_command
from ringrift_cluster.api.authorizer import Authorizer, Caller
from ringrift_cluster.controllers.search_items import build_sample_evaluation
from ringrift_cluster.operations.lookups import build_unknown_config_error
from ringrift_cluster.operations.work.new_items import validate_item_against_template
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands import Command, Effect, unwrap_command
from statemachine.commands.plans import RecordPlanGames, StartPlan
from statemachine.commands.searches import StartOptionSearch, StartSearch, StartSearch2
from statemachine.commands.work import AddWork
from statemachine.errors import Code
from statemachine.evaluation.progress import get_plan_results, list_playable_matches
from statemachine.schema.plans import PlanStatus
from statemachine.state import State
from statemachine.types import Format, Scope


def admit_encoded_command(
    authorizer: Authorizer | None, caller: Caller, state: State | None, command: Command
) -> Command:
    """Return the form of a command to propose. Raises Problem if its route would refuse it.

    An administrator may send any command, such as one that repairs the state.
    """
    admitted_command = admit_command(authorizer, caller, command)
    if state is None or caller.scope is not Scope.SUBMIT:
        return admitted_command
    if error := _explain_why_route_would_refuse(state, unwrap_command(command)):
        raise Problem(Code.INVALID, error)
    return admitted_command


def _explain_why_route_would_refuse(state: State, command: Effect) -> str:
    """Return the error with which a route refuses a command that the state machine would accept, or an empty string."""
    match command:
        case AddWork():
            return validate_item_against_template(state, command)
        case StartSearch(evaluation=AddWork() as evaluation) if command.search not in state.searches:
            return _validate_search_evaluation(state, command, evaluation)
        case StartPlan() if command.plan not in state.plans:
            return _validate_plan(state, command)
        case RecordPlanGames() if command.match not in state.matches:
            return _validate_meeting(state, command)
    return ""


def _validate_search_evaluation(state: State, search: StartSearch, evaluation: AddWork) -> str:
    if isinstance(search, StartOptionSearch):
        return ""  # Its matches get their openings and options when they are queued.
    space = search.space
    if isinstance(search, StartSearch2) and len(search.names) == len(space):
        space = tuple(replace(dimension, name=name) for dimension, name in zip(space, search.names, strict=True))
    return validate_item_against_template(state, build_sample_evaluation(state, evaluation, space))


def _validate_plan(state: State, plan: StartPlan) -> str:
    if state.config(plan.config) is None:
        return build_unknown_config_error(plan.config, state.configs()).detail
    if plan.rounds and plan.format is not Format.SWISS:
        return f"`rounds` applies only to swiss tournaments; omit it for the {plan.format} format"
    return ""


def _validate_meeting(state: State, games: RecordPlanGames) -> str:
    plan = state.plans.get(games.plan)
    if plan is None or plan.status is not PlanStatus.RUNNING:
        return ""  # The state machine refuses these games.
    players = {games.result.a, games.result.b}
    open_matches = list_playable_matches(plan, get_plan_results(state, games.plan))
    if any(match.name == games.meeting and {match.a, match.b} == players for match in open_matches):
        return ""
    return f"{games.plan!r} has no open match {games.meeting} between these two players; see its bracket"

"""Refuses the commands that the state machine would accept, although they could never do what the user intends."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from executors.text.suggestions import known_names_hint
from ringrift_cluster.controllers.search_items import build_sample_evaluation
from ringrift_cluster.operations.lookups import build_unknown_config_error
from ringrift_cluster.operations.work.new_items import validate_item_against_template
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands import Effect
from statemachine.commands.plans import RecordPlanGames, StartPlan
from statemachine.commands.searches import StartOptionSearch, StartSearch, StartSearch2
from statemachine.commands.sweeps import AddLines
from statemachine.commands.work import AddWork, RunCommand
from statemachine.errors import Code
from statemachine.evaluation.progress import get_plan_results, list_playable_matches
from statemachine.schema.plans import PlanStatus
from statemachine.state import State
from statemachine.types import Dimension, Format


def check_command(state: State, command: Effect) -> None:
    """Raise Problem if a new work item, search or test could not run. The repetition of a command is accepted."""
    match command:
        case AddWork():
            _check_item(state, command)
        case RunCommand() if command.work not in state.work:
            _require_known_names(state, command)
        case AddLines():
            _require_known_names(state, command)
        case StartOptionSearch():
            pass  # Its matches get their openings and options when they are queued.
        case StartSearch(evaluation=AddWork() as evaluation) if command.search not in state.searches:
            _check_item(state, build_sample_evaluation(state, evaluation, _list_named_dimensions(command)))
        case StartPlan() if command.plan not in state.plans:
            _check_plan(state, command)


def _check_item(state: State, item: AddWork) -> None:
    if error := validate_item_against_template(state, item):
        raise Problem(Code.INVALID, error)


def _require_known_names(state: State, command: RunCommand | AddLines) -> None:
    """Raise Problem for an unknown project, and for an unknown node, for which the command would wait forever."""
    if command.project and state.project(command.project) is None:
        hint = known_names_hint(command.project, state.projects())
        raise Problem(Code.NOT_FOUND, f"project {command.project!r} does not exist{hint}")
    for node in command.needs.peers:
        if node not in state.peers:
            raise Problem(Code.NOT_FOUND, f"node {node!r} is not in the cluster{known_names_hint(node, state.peers)}")


def _list_named_dimensions(search: StartSearch) -> Sequence[Dimension]:
    if isinstance(search, StartSearch2) and len(search.names) == len(search.space):
        return [replace(dimension, name=name) for dimension, name in zip(search.space, search.names, strict=True)]
    return search.space


def _check_plan(state: State, plan: StartPlan) -> None:
    if state.config(plan.config) is None:
        raise Problem(Code.INVALID, build_unknown_config_error(plan.config, state.configs()).detail)
    if plan.rounds and plan.format is not Format.SWISS:
        raise Problem(Code.INVALID, f"`rounds` applies only to swiss tournaments; omit it for the {plan.format} format")


def require_open_match(state: State, games: RecordPlanGames) -> None:
    """Raise Problem if new games name a match of a running tournament that their players are not due to play."""
    plan = state.plans.get(games.plan)
    if games.match in state.matches or plan is None or plan.status is not PlanStatus.RUNNING:
        return  # The state machine recognizes a repetition, and refuses games for any other plan.
    players = {games.result.a, games.result.b}
    open_matches = list_playable_matches(plan, get_plan_results(state, games.plan))
    if not any(match.name == games.meeting and {match.a, match.b} == players for match in open_matches):
        message = f"{games.plan!r} has no open match {games.meeting} between these two players; see its bracket"
        raise Problem(Code.INVALID, message)

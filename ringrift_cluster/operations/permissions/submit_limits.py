"""Finds the commands with which a `submit` token would decide for the leader. `code_selection` covers choosing code.

The request body of a route lacks some fields of its command, but a command that arrives through `POST /propose` can
have any value. The command itself is therefore checked.
"""

from __future__ import annotations

from msgspec.structs import asdict, replace

from ringrift_cluster.controllers.evaluation.gauntlets import build_gating_match_command
from statemachine.commands import Effect
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.origins import Creator
from statemachine.commands.plans import EndPlan, ForfeitMatch, RecordPlanGames
from statemachine.commands.searches import EndSearch, StartSearch
from statemachine.commands.work import AddWork, AddWork4
from statemachine.generated_ids import is_unique_name_of_pipeline
from statemachine.origins import get_test_origin
from statemachine.state import State


def explain_why_command_exceeds_submit_scope(state: State, command: Effect) -> str:
    """Describe an action that only the leader or an administrator may take, or return an empty string."""
    match command:
        case AddWork() if command.gauntlet:
            return f"adding the games of a work item to the test {command.gauntlet!r}"
        case AddWork() if is_unique_name_of_pipeline(command.unique):
            return f"taking the pipeline's unique name {command.unique!r}"
        case AddWork4() if command.window_games:
            return "reading a training window"
        case StartSearch(evaluation=AddWork() as evaluation):
            return explain_why_command_exceeds_submit_scope(state, evaluation)
        case StartGauntlet() if difference := _describe_difference_from_gate(state, command):
            return f"starting a gating test of {command.config} with {difference}"
        case EndPlan() if command.status != "cancelled" or command.winner:
            return f"deciding the result of the test {command.plan!r}"
        case ForfeitMatch():
            return f"forfeiting a match of the test {command.plan!r}"
        case RecordPlanGames() if _does_plan_steer_training(state, command.plan):
            return f"reporting games for the test {command.plan!r}, which the cluster has started,"
        case EndSearch() if command.status != "cancelled":
            return f"deciding the result of the search {command.search!r}"
    return ""


def _describe_difference_from_gate(state: State, test: StartGauntlet) -> str:
    """Describe the first setting of a match that differs from its config's gate, or return an empty string."""
    config = state.config(test.config)
    if config is None:
        return "no gate settings"
    gate = config.gate
    expected = build_gating_match_command(
        gate, test.gauntlet, test.config, test.candidate, test.opponent, test.cap_games
    )
    # A match may leave out some of the games against baselines.
    baselines = test.baselines if set(test.baselines) <= set(gate.baselines) else gate.baselines
    expected = replace(expected, baselines=baselines, baseline_games=min(test.baseline_games, gate.baseline_games))
    for name, expected_value in asdict(expected).items():
        if getattr(test, name) != expected_value:
            return f"{name}={getattr(test, name)} instead of the gate's {expected_value}"
    return ""


def _does_plan_steer_training(state: State, name: str) -> bool:
    """Return whether a plan chooses the members of a population or the weights of a heuristic."""
    plan = state.plans.get(name)
    return plan is not None and get_test_origin(plan).creator is Creator.PIPELINE

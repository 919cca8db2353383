"""Starts experiment branches, applies them to their parents, and undoes that."""

from __future__ import annotations

from functools import partial

from executors.text.suggestions import similar_ids_hint
from ringrift_cluster.controllers.experiments import population_history
from ringrift_cluster.controllers.experiments.branch_differences import list_overridden_settings
from ringrift_cluster.operations.experiments.branch_specs import (
    build_branch_specs,
    build_population_command,
    list_branch_warnings,
)
from ringrift_cluster.operations.experiments.changed_experiments import list_experiment_warnings
from ringrift_cluster.operations.planning import Planner, Proposal, Sender
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.branches import (
    BranchChange,
    BranchesStarted,
    BranchMoved,
    BranchStart,
    BranchTakeBack,
    BranchTakeOver,
    PopulationStart,
    PopulationStarted,
)
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.branches import BranchSpec, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.errors import Code
from statemachine.feature_levels import BRANCH_VERDICTS
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.schema.figures import Spent
from statemachine.state import State
from statemachine.types import MAX_TEXT_CHARS


@Planner
def start_branch(request: BranchStart, state: State) -> Proposal[BranchesStarted]:
    specs = build_branch_specs(state, request)
    warnings = list_branch_warnings(state, specs[0])
    family = (request.parent, *state.index.branches.get(request.parent, ()))
    enabled_count = sum(config.enabled for config in filter(None, map(state.config, family)))
    new_count = sum(spec.branch not in state.branches for spec in specs)
    return Proposal(
        StartBranches(specs, _read_parent_values(state, specs[0])),
        lambda outcome: BranchesStarted(
            branches=[spec.branch for spec in specs if not spec.control],
            controls=[spec.branch for spec in specs if spec.control],
            gpu_hours=request.gpu_hours,
            sharing=enabled_count + new_count,
            warnings=warnings,
            repeat="repeat" in outcome.result,
            index=outcome.index,
        ),
    )


def _read_parent_values(state: State, spec: BranchSpec) -> dict[str, str]:
    if not state.cluster.supports(BRANCH_VERDICTS):
        return {}
    draft = Branch(spec, BranchStatus.RUNNING, seq=0, started_at_ms=0, start=Spent())
    return {row.field: row.parent[:MAX_TEXT_CHARS] for row in list_overridden_settings(state, draft)}


@Planner
def start_population(request: PopulationStart, state: State) -> Proposal[PopulationStarted]:
    command = build_population_command(state, request)
    warnings = list_branch_warnings(state, command.members[0])
    return Proposal(
        command,
        lambda outcome: PopulationStarted(
            population=command.population,
            warnings=warnings,
            members={
                member.branch: population_history.format_varied_settings(command.vary, member.changes)
                for member in command.members
            },
            gpu_hours=request.gpu_hours,
            repeat="repeat" in outcome.result,
            index=outcome.index,
        ),
    )


@Planner
def apply_branch_to_parent(request: BranchTakeOver, state: State, sender: Sender) -> Proposal[BranchMoved]:
    key = _resolve_takeover_run_name(state, request)
    return Proposal(TakeOverBranch(key, request.reason, sender.token_name), partial(_describe_move, key))


@Planner
def undo_branch_takeover(request: BranchTakeBack, state: State, sender: Sender) -> Proposal[BranchMoved]:
    key = _resolve_takeover_run_name(state, request)
    return Proposal(TakeBackBranch(key, request.reason, sender.token_name), partial(_describe_move, key))


def _describe_move(key: str, outcome: Outcome) -> BranchMoved:
    # A repeated request changes nothing, so its result may omit these fields.
    result, champion = outcome.result, outcome.result.get("champion", "")
    previous, settings = result.get("previous", champion), result.get("settings", [])
    return BranchMoved(key, champion, previous, settings, outcome.index, list_experiment_warnings(outcome))


def find_branch_runs_by_name(state: State, body: BranchChange) -> list[Branch]:
    """Return all runs of the named group, or the single named run. Raises Problem if there is no match."""
    branches = state.index.branches.get(body.parent, {})
    key = body.name if body.name in branches else f"{body.parent}.{body.name}"
    matches = [run for run in branches.values() if run.spec.group == body.name]
    if not matches and key in branches:
        matches = [branches[key]]
    if not matches:
        known_names = [name.removeprefix(f"{body.parent}.") for name in reversed(branches)]
        suggestion = (
            similar_ids_hint(body.name, known_names)
            if known_names
            else "; run `ringrift-node branch list` to list all branches"
        )
        raise Problem(Code.NOT_FOUND, f"{body.parent} has no branch {body.name!r}{suggestion}")
    return matches


def _resolve_takeover_run_name(state: State, body: BranchChange) -> str:
    """Return the name of the run that a take-over or take-back request refers to.

    For a population, this is the member that was taken over or, if there is none, the strongest member. Otherwise, it
    is the run with the requested name or the first run of the group.
    """
    runs = find_branch_runs_by_name(state, body)
    population = state.populations.get(f"{body.parent}.{body.name}")
    if population is not None:
        taken_over = next((run.branch for run in runs if run.taken_over is not None), "")
        if strongest := taken_over or population_history.build_round_history(population).strongest:
            return strongest
        raise Problem(
            Code.CONFLICT,
            f"the members of {body.name} have not played each other yet; specify a member, such as {body.name}-1",
        )
    return next((run.branch for run in runs if run.branch == f"{body.parent}.{body.name}"), runs[0].branch)

"""Starts and cancels parameter searches, records fitness values, and applies the result."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec.structs import asdict, replace

from executors.engines import heuristic_weights
from ringrift_cluster.controllers.evaluation.pairings import games_per_group
from ringrift_cluster.controllers.search_items import build_sample_evaluation
from ringrift_cluster.extensions.searches.generations import SCORE
from ringrift_cluster.extensions.searches.heuristics import build_candidate_evaluation
from ringrift_cluster.extensions.searches.inputs import check_search_inputs, describe_external_evaluation
from ringrift_cluster.extensions.searches.option_requests import build_option_search, find_base_of_request
from ringrift_cluster.extensions.searches.views import (
    require_search,
)
from ringrift_cluster.operations.configs.config_warnings import (
    list_scheduled_parameter_warnings,
    list_unused_parameter_warnings,
)
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver
from ringrift_cluster.operations.experiments.changed_experiments import list_experiment_warnings
from ringrift_cluster.operations.planning import Planner, Proposal, Sender
from ringrift_cluster.operations.work.new_items import (
    build_add_work_command,
)
from ringrift_cluster.protocol.base import Outcome, param_to_string
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.ranges import range_to_dimension
from ringrift_cluster.protocol.searches import (
    SearchApply,
    SearchCancel,
    SearchReport,
    SearchStart,
)
from ringrift_cluster.protocol.settings import SettingChanged
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.searches import (
    MAX_DIMENSIONS,
    EndSearch,
    StartOptionSearch,
    StartSearch,
    StartSearch2,
    TellCandidate,
)
from statemachine.commands.work import AddWork
from statemachine.errors import Code
from statemachine.experiments.searches import (
    get_result_candidate,
    map_parameter_names_to_values,
)
from statemachine.schema.searches import SearchStatus
from statemachine.state import State
from statemachine.types import Dimension, NamePart

DEFAULT_CONFIRMATIONS = 8


def _build_evaluation_item(request: SearchStart, name: str) -> AddWork | None:
    if request.key and request.evaluation is not None:
        raise Problem(Code.INVALID, "specify either `evaluation` or the `config` whose heuristic to tune, but not both")
    if request.evaluation is None:
        return None
    item = build_add_work_command(request.evaluation, name, 0)
    games = {"games": str(request.games_per_eval)} if request.games_per_eval else {}
    return replace(item, params={**item.params, **games})


@Planner
def start_search(request: SearchStart, state: State, sender: Sender) -> Proposal[Outcome]:
    name = sender.choose_resource_id(request.search_id, "search")
    space = tuple(range_to_dimension(key, parameter) for key, parameter in request.space.items())
    command = StartSearch(
        search=name,
        space=space,
        evaluation=_build_evaluation_item(request, name),
        measure=request.measure,
        maximize=request.maximize,
        population=request.population_size,
        spare=request.spare,
        generations=request.generations,
        patience=request.patience,
        target="" if request.target is None else param_to_string(request.target),
        sigma_milli=round(1000 * request.sigma),
        seed=request.seed,
    )
    base = find_base_of_request(state, request)
    confirmations = request.confirmations
    if confirmations is msgspec.UNSET:
        # The A/B test that follows a heuristic search already measures the best weights with new games.
        confirmations = DEFAULT_CONFIRMATIONS if base or request.evaluation else 0
    if base:
        return Proposal(build_option_search(state, request, command, base, confirmations), lambda outcome: outcome)
    _refuse_invalid_request_without_base(request)
    if request.key:
        space, evaluation = _prepare_heuristic_tuning(state, name, request, space)
        command = replace(command, space=space, evaluation=evaluation, measure=request.measure or SCORE, maximize=True)
    note = _check_evaluation(state, request, command)
    return Proposal(
        _upgrade_search_command_if_needed(command, confirmations),
        lambda outcome: replace(outcome, result={**outcome.result, "note": note}) if note else outcome,
    )


def _refuse_invalid_request_without_base(request: SearchStart) -> None:
    if request.params or request.priority is not msgspec.UNSET:
        message = "`params` and `priority` apply only to a search for options; add `base`, or set them in `evaluation`"
        raise Problem(Code.INVALID, message)
    if not request.key and not request.space:
        message = "specify `board_type` and `num_players` to tune a game's heuristic, or list the parameters in `space`"
        raise Problem(Code.INVALID, message)
    if request.games_per_eval and not request.key and request.evaluation is None:
        raise Problem(Code.INVALID, "no job would receive `games_per_eval`; remove it, or add `evaluation` or `config`")
    if len(request.space) > MAX_DIMENSIONS:
        message = (
            f"`space` has {len(request.space)} parameters, but the limit is {MAX_DIMENSIONS}; search fewer at a time"
        )
        raise Problem(Code.INVALID, message)


def _upgrade_search_command_if_needed(command: StartSearch, confirmations: int) -> StartSearch:
    """Return version 2 of the command if the search has confirmations, or names that a `Dimension` cannot store."""
    names = tuple(dimension.name for dimension in command.space)
    try:
        msgspec.convert(names, tuple[NamePart, ...])
    except msgspec.ValidationError:
        space = tuple(replace(dimension, name=f"p{number}") for number, dimension in enumerate(command.space))
        return StartSearch2(**{**asdict(command), "space": space}, names=names, confirmations=confirmations)
    return StartSearch2(**asdict(command), confirmations=confirmations) if confirmations else command


def _prepare_heuristic_tuning(
    state: State, name: str, request: SearchStart, space: tuple[Dimension, ...]
) -> tuple[tuple[Dimension, ...], AddWork]:
    """Return the search space and the evaluation work item for tuning the weights of a config's heuristic."""
    if name in state.searches and (existing_spec := state.searches[name].spec).evaluation is not None:
        return space or existing_spec.space, existing_spec.evaluation
    config = PlayerNameResolver(state, request.key).require_config()
    template = state.template(config.gate.stage.template)
    space = space or heuristic_weights.find_weight_search_space(template.argv if template else ())
    if not space:
        message = f"the heuristic weights of template {config.gate.stage.template!r} are unknown; list them in `space`"
        raise Problem(Code.INVALID, message)
    if categorical := [parameter.name for parameter in space if parameter.choices]:
        raise Problem(Code.INVALID, f"parameter {categorical[0]!r} has choices, but heuristic weights must be numeric")
    games = request.games_per_eval or config.gate.groups_per_job * games_per_group(config)
    return space, build_candidate_evaluation(state, request.key, games)


def _check_evaluation(state: State, request: SearchStart, search: StartSearch) -> str:
    """Raise Problem if a new search's program would not receive its parameters. Return a note for the user."""
    if search.search in state.searches:
        return ""
    note = describe_external_evaluation(state, search)
    if search.evaluation is None:
        return note
    sample_item = build_sample_evaluation(state, search.evaluation, search.space)
    template = state.template(sample_item.template)
    if template is not None and not request.force:
        given_params = search.evaluation.params if request.evaluation is not None else {}
        item = replace(search.evaluation, template=sample_item.template)
        note = check_search_inputs(template, item, [dimension.name for dimension in search.space], given_params)
    return note


@Planner
def report_candidate_fitness(request: SearchReport) -> TellCandidate:
    value = "" if request.fitness is None else param_to_string(request.fitness)
    return TellCandidate(
        search=request.search_id,
        generation=request.generation,
        candidate=request.individual_idx,
        value=value,
        failure=request.error,
        source=request.worker_id,
    )


@Planner
def cancel_search(request: SearchCancel) -> EndSearch:
    return EndSearch(request.search_id, SearchStatus.CANCELLED, request.reason or "cancelled")


@Planner
def apply_best_parameters(request: SearchApply, state: State) -> Proposal[SettingChanged]:
    search = require_search(state, request.search_id)
    if isinstance(search.spec, StartOptionSearch):
        raise Problem(
            Code.INVALID,
            f"cannot apply search {request.search_id!r}, because no setting holds the options of a player; verify the "
            "options with the command that `search show` prints, and make them the defaults of your engine",
        )
    setting = state.settings.get(request.setting)
    if setting is None:
        raise Problem(Code.NOT_FOUND, f"unknown setting {request.setting!r}")
    if search.best is None:
        raise Problem(Code.CONFLICT, f"search {request.search_id!r} has no evaluated candidate yet")
    value: Any = msgspec.json.decode(setting.value)
    target = value
    for key in request.path.split("."):
        target = target.setdefault(key, {}) if isinstance(target, dict) else None
    if not isinstance(target, dict):
        raise Problem(Code.INVALID, f"setting {request.setting!r} has no object at {request.path!r}")
    params = map_parameter_names_to_values(search, get_result_candidate(search.best))
    target |= params
    text = msgspec.json.encode(value).decode()
    command = ChangeSetting(request.setting, text, expected_version=setting.version, by=f"search {request.search_id}")
    warnings = list_unused_parameter_warnings(state, request.setting, request.path, params)
    warnings += list_scheduled_parameter_warnings(state, request.setting, request.path, params)
    return Proposal(
        command,
        lambda outcome: SettingChanged(outcome.result, outcome.index, warnings + list_experiment_warnings(outcome)),
    )

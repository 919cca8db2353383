"""Routes for CMA-ES parameter searches: start, inspect, report fitness values, cancel, and apply the result."""

from __future__ import annotations

import math
from functools import partial
from statistics import fmean, stdev
from typing import Any

import msgspec
from msgspec.structs import asdict, replace

from executors.engines import heuristic_weights
from executors.text.suggestions import similar_ids_hint
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, READ, SUBMIT
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import choose_resource_id, commit_command
from ringrift_cluster.controllers.evaluation.pairings import games_per_group
from ringrift_cluster.controllers.experiments.comparison import t_quantile
from ringrift_cluster.controllers.search_items import build_candidate_evaluation_params, build_sample_evaluation
from ringrift_cluster.extensions.searches import option_search_views
from ringrift_cluster.extensions.searches.generations import SCORE, choose_weights_export_item_id
from ringrift_cluster.extensions.searches.heuristics import build_candidate_evaluation
from ringrift_cluster.extensions.searches.inputs import check_search_inputs
from ringrift_cluster.extensions.searches.option_requests import build_option_search, find_base_of_request
from ringrift_cluster.operations.configs.config_warnings import (
    list_scheduled_parameter_warnings,
    list_unused_parameter_warnings,
)
from ringrift_cluster.operations.lookups import build_unknown_config_error, paginate
from ringrift_cluster.operations.work.new_items import (
    apply_config_defaults,
    build_add_work_command,
    validate_item_against_template,
)
from ringrift_cluster.protocol.base import Outcome, View, build_struct_from_attributes, param_to_string
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.ranges import range_to_dimension
from ringrift_cluster.protocol.searches import (
    Best,
    Candidate,
    Estimate,
    SearchApply,
    SearchCancel,
    SearchFilter,
    SearchList,
    SearchReport,
    SearchStart,
    SearchState,
)
from ringrift_cluster.protocol.settings import SettingChanged
from statemachine.artifacts import heuristics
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
    FAILED,
    choose_search_item_id,
    count_best_candidate_reevaluations,
    get_result_candidate,
    map_parameter_names_to_values,
)
from statemachine.replica import Consistency
from statemachine.schema.searches import Search, SearchStatus
from statemachine.state import State
from statemachine.types import Dimension, NamePart

router = Router("searches")

DEFAULT_CONFIRMATIONS = 8
#: The error rate of an estimate's confidence interval.
ESTIMATE_ERROR = 0.05


def _build_evaluation_item(body: SearchStart, name: str) -> AddWork | None:
    if body.key and body.evaluation is not None:
        raise Problem(Code.INVALID, "specify either `evaluation` or the `config` whose heuristic to tune, but not both")
    if body.evaluation is None:
        return None
    item = build_add_work_command(body.evaluation, name, 0)
    games = {"games": str(body.games_per_eval)} if body.games_per_eval else {}
    return replace(item, params={**item.params, **games})


@router.post("/cmaes/start", dependencies=[SUBMIT])
async def start_search(call: RequestContext, body: SearchStart) -> Outcome:
    """Start a CMA-ES search for a program's best parameters.

    Each candidate is evaluated by a copy of the work item in `evaluation`, extended with the candidate's parameters. A
    job template reads these parameters as `{name}`, and a parameter that the program would not receive is refused.
    With the `config` of an engine, the parameters are options of a player instead. Repeating the same request with
    the same search ID has no effect.

    The result has a `note` if the search waits for external workers or reports, or relies on spec.json.
    """
    name = choose_resource_id(call, body.search_id, "search")
    space = tuple(range_to_dimension(key, parameter) for key, parameter in body.space.items())
    command = StartSearch(
        search=name,
        space=space,
        evaluation=_build_evaluation_item(body, name),
        measure=body.measure,
        maximize=body.maximize,
        population=body.population_size,
        spare=body.spare,
        generations=body.generations,
        patience=body.patience,
        target="" if body.target is None else param_to_string(body.target),
        sigma_milli=round(1000 * body.sigma),
        seed=body.seed,
    )
    option_search = await read_state(call, partial(_build_option_search_if_requested, body=body, search=command))
    if option_search is not None:
        return await commit_command(call, option_search)
    _refuse_invalid_request_without_base(body)
    if body.key:
        space, evaluation = await read_state(call, lambda state: _prepare_heuristic_tuning(state, name, body, space))
        command = replace(command, space=space, evaluation=evaluation, measure=body.measure or SCORE, maximize=True)
    note = await _validate_evaluation(call, body, command)
    confirmations = body.confirmations
    if confirmations is msgspec.UNSET:
        # The A/B test that follows a heuristic search already measures the best weights with new games.
        confirmations = DEFAULT_CONFIRMATIONS if body.evaluation else 0
    outcome = await commit_command(call, _upgrade_search_command_if_needed(command, confirmations))
    return replace(outcome, result={**outcome.result, "note": note}) if note else outcome


def _build_option_search_if_requested(state: State, body: SearchStart, search: StartSearch) -> StartOptionSearch | None:
    base = find_base_of_request(state, body)
    if not base:
        return None
    confirmations = DEFAULT_CONFIRMATIONS if body.confirmations is msgspec.UNSET else body.confirmations
    return build_option_search(state, body, search, base, confirmations)


def _refuse_invalid_request_without_base(body: SearchStart) -> None:
    if body.params or body.priority is not msgspec.UNSET:
        message = "`params` and `priority` apply only to a search for options; add `base`, or set them in `evaluation`"
        raise Problem(Code.INVALID, message)
    if not body.key and not body.space:
        message = "specify `board_type` and `num_players` to tune a game's heuristic, or list the parameters in `space`"
        raise Problem(Code.INVALID, message)
    if body.games_per_eval and not body.key and body.evaluation is None:
        raise Problem(Code.INVALID, "no job would receive `games_per_eval`; remove it, or add `evaluation` or `config`")
    if len(body.space) > MAX_DIMENSIONS:
        message = f"`space` has {len(body.space)} parameters, but the limit is {MAX_DIMENSIONS}; search fewer at a time"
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
    state: State, name: str, body: SearchStart, space: tuple[Dimension, ...]
) -> tuple[tuple[Dimension, ...], AddWork]:
    """Return the search space and the evaluation work item for tuning the weights of a config's heuristic."""
    if name in state.searches and (existing_spec := state.searches[name].spec).evaluation is not None:
        return space or existing_spec.space, existing_spec.evaluation
    config = state.config(body.key)
    if config is None:
        raise build_unknown_config_error(body.key, state.configs())
    template = state.template(config.gate.stage.template)
    space = space or heuristic_weights.find_weight_search_space(template.argv if template else ())
    if not space:
        message = f"the heuristic weights of template {config.gate.stage.template!r} are unknown; list them in `space`"
        raise Problem(Code.INVALID, message)
    if categorical := [parameter.name for parameter in space if parameter.choices]:
        raise Problem(Code.INVALID, f"parameter {categorical[0]!r} has choices, but heuristic weights must be numeric")
    games = body.games_per_eval or config.gate.groups_per_job * games_per_group(config)
    return space, build_candidate_evaluation(state, body.key, games)


async def _validate_evaluation(call: RequestContext, body: SearchStart, search: StartSearch) -> str:
    """Raise Problem if a new search's work items would not suit their job template. Return a note for the user."""
    check = partial(_check_evaluation, body=body, search=search)
    try:
        return await read_state(call, check)
    except Problem:
        # Check again with a linearizable read, because this node may not have applied a recent template change yet.
        return await read_state(call, check, View(consistency=Consistency.LINEARIZABLE))


def _check_evaluation(state: State, body: SearchStart, search: StartSearch) -> str:
    if search.search in state.searches:
        return ""
    if search.evaluation is None:
        return describe_external_evaluation(state, search)
    sample_item = build_sample_evaluation(state, search.evaluation, search.space)
    note = describe_external_evaluation(state, search)
    template = state.template(sample_item.template)
    if template is not None and not body.force:
        given_params = search.evaluation.params if body.evaluation is not None else {}
        item = replace(search.evaluation, template=sample_item.template)
        note = check_search_inputs(template, item, [dimension.name for dimension in search.space], given_params)
    if error := validate_item_against_template(state, sample_item):
        raise Problem(Code.INVALID, error)
    return note


def describe_external_evaluation(state: State, search: StartSearch) -> str:
    """Explain what a search waits for if the cluster's nodes do not evaluate its candidates, or return ""."""
    if isinstance(search, StartOptionSearch):
        return ""
    if search.evaluation is None:
        return (
            "no job evaluates the candidates, so the search waits for external reports; send them with "
            "`ringrift-node search report`, or start a search with --template"
        )
    placeholder_values = {dimension.name: "0" for dimension in search.space}
    params = build_candidate_evaluation_params(search.evaluation, placeholder_values)
    if apply_config_defaults(state, replace(search.evaluation, params=params)).template:
        return ""
    return "the evaluation has no template, so the search waits for external workers to claim its work items"


def _find_abtest_of_best_weights(state: State, search: Search) -> str:
    """Return the ID of the A/B test of a search's best heuristic weights, or an empty string if there is none."""
    item = state.work.get(choose_weights_export_item_id(state, search.spec.search))
    job = state.jobs.get(item.job) if item is not None else None
    return heuristics.ab_test_name_for_weights(state, job.outputs[0].digest) if job is not None and job.outputs else ""


def _estimate_fitness_from_reevaluations(search: Search) -> Estimate | None:
    """Return the mean of the confirmations and its confidence interval from Student's t distribution."""
    values = [float(value) for value in search.confirmation.values or ()] if search.confirmation else []
    if len(values) < 2:
        return None
    mean = fmean(values)
    half_width = t_quantile(ESTIMATE_ERROR, len(values) - 1) * stdev(values) / math.sqrt(len(values))
    return Estimate(mean, mean - half_width, mean + half_width, len(values))


def build_search_view(state: State, row: Search, detailed: bool) -> SearchState:
    """Build the API view of a search, with named parameters and numeric fitness values."""
    search, best = row.spec, row.best
    unreported_status = "waits" if row.status is SearchStatus.RUNNING else "cancelled"
    candidates = []
    if detailed:
        for number, (parameters, value) in enumerate(zip(row.candidates, row.values, strict=True)):
            has_fitness = value not in ("", FAILED)
            fitness = float(value) if has_fitness else None
            status = "told" if has_fitness else value or unreported_status
            work_id = choose_search_item_id(state, search.search, row.generation, number) if search.evaluation else ""
            faults = option_search_views.read_faults_of_match(state, work_id)
            values = map_parameter_names_to_values(row, parameters)
            candidates.append(Candidate(number, values, fitness, status, work_id, faults))
    repeats_games = option_search_views.do_confirmations_repeat_games(state, row)
    return build_struct_from_attributes(
        SearchState,
        row,
        search,
        search_id=search.search,
        best=Best(float(best.value), map_parameter_names_to_values(row, best.candidate), best.generation, best.source)
        if best
        else None,
        optimum=map_parameter_names_to_values(row, best.optimum) if best and best.optimum else None,
        candidates=candidates,
        test_id=_find_abtest_of_best_weights(state, row) if detailed else "",
        waits_for=describe_external_evaluation(state, search) if row.status is SearchStatus.RUNNING else "",
        estimate=None if repeats_games else _estimate_fitness_from_reevaluations(row),
        tuning=option_search_views.build_option_tuning_view(state, row),
        confirmations=count_best_candidate_reevaluations(row),
    )


@router.get("/cmaes/status", dependencies=[READ])
def list_searches(state: State, query: SearchFilter) -> SearchList:
    """List parameter searches, newest first.

    If `search_id` is set, the response contains only that search, including the candidates of its current generation.
    """
    if query.search_id:
        search = _require_search(state, query.search_id)
        return SearchList([build_search_view(state, search, detailed=True)], "")
    searches, after = paginate(state.searches, query, lambda search: True)
    return SearchList([build_search_view(state, search, detailed=False) for search in searches], after)


def _require_search(state: State, name: str) -> Search:
    search = state.searches.get(name)
    if search is None:
        raise Problem(Code.NOT_FOUND, f"unknown search {name!r}{similar_ids_hint(name, reversed(state.searches))}")
    return search


@router.post("/cmaes/report", dependencies=[SUBMIT])
async def report_candidate_fitness(call: RequestContext, body: SearchReport) -> Outcome:
    """Report the fitness value of a search candidate.

    Repeated reports are deduplicated. A value is rejected if it is for an earlier generation or differs from the value
    already reported.
    """
    value = "" if body.fitness is None else param_to_string(body.fitness)
    command = TellCandidate(
        search=body.search_id,
        generation=body.generation,
        candidate=body.individual_idx,
        value=value,
        failure=body.error,
        source=body.worker_id,
    )
    return await commit_command(call, command)


@router.post("/cmaes/cancel", dependencies=[SUBMIT])
async def cancel_search(call: RequestContext, body: SearchCancel) -> Outcome:
    """Cancel a parameter search.

    Its unfinished evaluations are cancelled. The best parameters found so far are kept.
    """
    return await commit_command(call, EndSearch(body.search_id, SearchStatus.CANCELLED, body.reason or "cancelled"))


@router.post("/cmaes/apply", dependencies=[ADMIN])
async def apply_best_parameters(call: RequestContext, body: SearchApply) -> SettingChanged:
    """Write a search's best parameters to a cluster setting.

    These are the parameters in `optimum` if the search has one, and otherwise those in `best`. Other parameters in the
    setting are preserved. A parameter that the template does not use, or that a schedule overrides, is written too,
    with a warning.
    """
    command, warnings = await read_state(call, lambda state: _build_best_parameters_setting_change(state, body))
    outcome = await commit_command(call, command)
    return SettingChanged(outcome.result, outcome.index, warnings)


def _build_best_parameters_setting_change(state: State, body: SearchApply) -> tuple[ChangeSetting, list[str]]:
    """Return the command that writes a search's best parameters to a setting, and the warnings about it."""
    search = _require_search(state, body.search_id)
    if isinstance(search.spec, StartOptionSearch):
        raise Problem(
            Code.INVALID,
            f"cannot apply search {body.search_id!r}, because no setting holds the options of a player; verify the "
            "options with the command that `search show` prints, and make them the defaults of your engine",
        )
    setting = state.settings.get(body.setting)
    if setting is None:
        raise Problem(Code.NOT_FOUND, f"unknown setting {body.setting!r}")
    if search.best is None:
        raise Problem(Code.CONFLICT, f"search {body.search_id!r} has no evaluated candidate yet")
    value: Any = msgspec.json.decode(setting.value)
    target = value
    for key in body.path.split("."):
        target = target.setdefault(key, {}) if isinstance(target, dict) else None
    if not isinstance(target, dict):
        raise Problem(Code.INVALID, f"setting {body.setting!r} has no object at {body.path!r}")
    params = map_parameter_names_to_values(search, get_result_candidate(search.best))
    target |= params
    text = msgspec.json.encode(value).decode()
    command = ChangeSetting(body.setting, text, expected_version=setting.version, by=f"search {body.search_id}")
    warnings = list_unused_parameter_warnings(state, body.setting, body.path, params)
    warnings += list_scheduled_parameter_warnings(state, body.setting, body.path, params)
    return command, warnings

"""Runs parameter searches: evaluates one generation of candidates, then requests the next from the optimizer.

Evaluations and optimizer steps are both ordinary work items. An optimizer step receives its input in its parameters and
returns its output in its metrics, so the cluster state holds everything needed to resume a search.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

import msgspec
from msgspec.structs import replace

from executors.engines import heuristic_weights
from executors.jobs.search_messages import (
    CandidatesRequest,
    CandidatesResponse,
    decode_message_chunks,
    encode_message_chunks,
)
from executors.text import numbers
from ringrift_cluster.controllers.search_items import (
    TEMPLATE,
    build_candidate_evaluation_params,
    evaluates_heuristic_weights,
)
from ringrift_cluster.controllers.work_defaults import apply_work_defaults
from ringrift_cluster.extensions.searches import option_searches
from statemachine.commands import Command
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.origins import Purpose
from statemachine.commands.searches import (
    BeginGeneration,
    ConfirmSearch,
    EndSearch,
    RecordSearchOptimum,
    StartOptionSearch,
    StartSearch,
    TellCandidate,
)
from statemachine.commands.work import AddWork
from statemachine.experiments.searches import (
    FAILED,
    choose_search_item_id,
    get_result_candidate,
    is_better_objective_value,
    list_reevaluation_work_item_ids,
    map_parameter_names_to_values,
    must_reevaluate_best_candidate,
)
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.schema.searches import Search, SearchStatus
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.tallies import wins_draws_losses_from_counts

#: The optimizer runs ahead of self-play, because the rest of the search waits for it.
OPTIMIZER_PRIORITY = 100
#: The metric for the fraction of points won. The built-in evaluation reports it, and it is computed for programs that
#: report win counts.
SCORE = "score"
#: Maximum length, in characters, of the reason why a search or an evaluation ended.
MAX_REASON = 256
#: The forms in which the optimizer writes the value of a numeric dimension.
_CANDIDATE_NUMBER = re.compile(r"-?[0-9]+(?:\.[0-9]+)?(?:e[-+]?[0-9]+)?")


def advance_parameter_searches(state: State) -> list[Command]:
    """Advance every running search according to the results of its work items."""
    commands: list[Command] = []
    for search in state.searches.values():
        if search.status is not SearchStatus.RUNNING:
            continue
        if error := _describe_player_that_cannot_play(state, search):
            commands.append(_build_end_search_command(search, SearchStatus.FAILED, error))
        elif search.best is not None and _is_target_reached(search.spec, search.best.value):
            reason = f"the target value {search.spec.target} was reached"
            commands += _finish_search(state, search, SearchStatus.COMPLETED, reason)
        elif generation_needs_results(search):
            commands += _queue_evaluations_and_record_results(state, search)
        else:
            commands += _start_next_generation(state, search)
    return commands


def _describe_player_that_cannot_play(state: State, search: Search) -> str:
    """Return the error that ends an option search, such as an option that the engine rejects, or an empty string."""
    if not isinstance(search.spec, StartOptionSearch):
        return ""
    candidate_numbers = range(len(search.candidates))
    names = [
        choose_search_item_id(state, search.spec.search, search.generation, number) for number in candidate_numbers
    ]
    return option_searches.describe_player_that_cannot_play(
        state, [*names, *list_reevaluation_work_item_ids(state, search)]
    )


def _finish_search(state: State, search: Search, status: SearchStatus, reason: str) -> list[Command]:
    """End a search after its confirmations. A heuristic search first writes its result to a file."""
    if status is SearchStatus.COMPLETED and must_reevaluate_best_candidate(search):
        return _reevaluate_best_candidate(state, search)
    evaluation = search.spec.evaluation
    tunes_weights = evaluation is not None and evaluates_heuristic_weights(evaluation)
    if search.best is None or evaluation is None or not tunes_weights or status is SearchStatus.FAILED:
        return [_build_end_search_command(search, status, reason)]
    name = choose_weights_export_item_id(state, search.spec.search)
    item = state.work.get(name)
    if item is None:
        weights = map_parameter_names_to_values(search, get_result_candidate(search.best))
        params = {heuristic_weights.FILE: heuristic_weights.encode_weights(weights)}
        export = AddWork(name, "search", evaluation.config, OPTIMIZER_PRIORITY, TEMPLATE, params)
        return [_add_search_origin(search, export)]
    if item.status in OPEN_WORK:
        return []
    if item.status is not WorkStatus.COMPLETED:
        return [_build_end_search_command(search, SearchStatus.FAILED, f"{name} is {item.status}: {item.reason}")]
    return [_build_end_search_command(search, status, reason)]


def _reevaluate_best_candidate(state: State, search: Search) -> list[Command]:
    """Queue new evaluations of the search's result, and record their values when all have finished."""
    assert search.best is not None
    names = list_reevaluation_work_item_ids(state, search)
    missing_items = [
        _build_evaluation(state, search, name, get_result_candidate(search.best), number)
        for number, name in enumerate(names, start=len(search.candidates))
        if name not in state.work
    ]
    if missing_items:
        return missing_items
    items = [state.work[name] for name in names]
    if any(item.status in OPEN_WORK for item in items):
        return []
    values = (read_measured_value(item, search.spec.measure)[0] for item in items)
    return [ConfirmSearch(search.spec.search, tuple(filter(None, values)))]


def _build_evaluation(state: State, search: Search, name: str, candidate: tuple[str, ...], number: int) -> Command:
    """Build the evaluation with this number in the current generation. Confirmations follow the last candidate."""
    values = map_parameter_names_to_values(search, candidate)
    if isinstance(search.spec, StartOptionSearch):
        match_number = option_searches.count_matches_before_generation(search, search.generation) + number
        match = option_searches.build_candidate_match(state, search.spec, name, values, match_number)
        return _add_search_origin(search, match)
    evaluation = search.spec.evaluation
    assert evaluation is not None
    params = build_candidate_evaluation_params(evaluation, values)
    return _add_search_origin(search, apply_work_defaults(state, replace(evaluation, work=name, params=params)))


def _add_search_origin(search: Search, item: AddWork) -> AddWork:
    return add_item_origin(item, build_pipeline_origin(Purpose.SEARCH, group=search.spec.search))


def choose_weights_export_item_id(state: State, search: str) -> str:
    """Return the name of the work item that writes a search's best heuristic weights to a file."""
    return choose_search_item_id(state, search, heuristic_weights.FILE)


def _build_end_search_command(search: Search, status: SearchStatus, reason: str) -> EndSearch:
    return EndSearch(search.spec.search, status, reason[:MAX_REASON])


def generation_needs_results(search: Search) -> bool:
    """Return whether the current generation still needs evaluation results."""
    result_count = sum(1 for value in search.values if value)
    required_count = len(search.values) - search.spec.spare
    return result_count < required_count


def _queue_evaluations_and_record_results(state: State, search: Search) -> list[Command]:
    spec = search.spec
    if spec.evaluation is None:
        return []
    commands: list[Command] = []
    for number, value in enumerate(search.values):
        if value:
            continue
        name = choose_search_item_id(state, spec.search, search.generation, number)
        item = state.work.get(name)
        if item is None:
            commands.append(_build_evaluation(state, search, name, search.candidates[number], number))
        elif item.status not in OPEN_WORK:
            value, failure = read_measured_value(item, spec.measure)
            commands.append(TellCandidate(spec.search, search.generation, number, value, failure, source=name))
    return commands


def read_measured_value(item: Work, measure: str) -> tuple[str, str]:
    """Return the value that a finished evaluation measured and an error message. One of the two is empty."""
    if item.status is not WorkStatus.COMPLETED:
        return "", f"{item.work} is {item.status}: {item.reason}"[:MAX_REASON]
    metrics = {**compute_score_from_win_counts(item.counts), **item.metrics, **item.counts}
    if measure not in metrics:
        reported_names = ", ".join([*item.counts, *item.metrics]) or "nothing"
        return "", f"{item.work} did not report the metric {measure!r}; it reported {reported_names}"[:MAX_REASON]
    text = str(metrics[measure])
    try:
        return repr(float(numbers.parse_finite_number(text, percent=True))), ""
    except ValueError as error:
        remedy = f"change the program's output, or `summary` in template {item.spec.template}"
        return "", f"{item.work} reported {measure} = {text[:40]!r}, which {error}; {remedy}"[:MAX_REASON]


def compute_score_from_win_counts(counts: Mapping[str, int]) -> dict[str, float]:
    """Compute the `score` metric (the fraction of points won) from a program's win counts."""
    won, drawn, lost = wins_draws_losses_from_counts(counts)
    games = won + drawn + lost
    return {SCORE: (won + drawn / 2) / games} if games else {}


def _start_next_generation(state: State, search: Search) -> list[Command]:
    """End a search, or run its optimizer to generate the next generation of candidates."""
    outcome = decide_whether_search_ends(search)
    if outcome:
        return _estimate_optimum_and_finish(state, search, *outcome)
    item = state.work.get(_choose_optimizer_item_id(state, search))
    if item is None:
        return _queue_optimizer_step(state, search)
    if item.status in OPEN_WORK:
        return []
    response, error = _read_optimizer_response(search, item)
    if response is None:
        return [_build_end_search_command(search, SearchStatus.FAILED, error)]
    # The candidate that reaches a target is the result, and an earlier mean may be far from it.
    may_reach_target = bool(search.spec.target) and not response.over
    commands = [] if may_reach_target else _record_changed_optimum(state, search, response)
    if response.over:
        reason = "the optimizer expects no further improvement"
        return commands or _finish_search(state, search, SearchStatus.COMPLETED, reason)
    generation = BeginGeneration(search.spec.search, search.generation + 1, response.candidates, response.optimizer)
    return [*commands, generation]


def _estimate_optimum_and_finish(state: State, search: Search, status: SearchStatus, reason: str) -> list[Command]:
    """End a search. One more step of the optimizer lets the estimate of the optimum include the last generation."""
    if status is not SearchStatus.COMPLETED or not _should_estimate_optimum(state, search):
        return _finish_search(state, search, status, reason)
    item = state.work.get(_choose_optimizer_item_id(state, search))
    if item is None:
        return _queue_optimizer_step(state, search)
    if item.status in OPEN_WORK:
        return []
    # If this step has failed, the estimate from the earlier generations is still a result.
    response, _ = _read_optimizer_response(search, item)
    commands = _record_changed_optimum(state, search, response) if response is not None else []
    return commands or _finish_search(state, search, status, reason)


def _should_estimate_optimum(state: State, search: Search) -> bool:
    """Return whether a search's values are match results, and its result may still change.

    Other values may be exact, and the best candidate is then a safer result than parameters that were never evaluated.
    """
    spec = search.spec
    if spec.evaluation is None or search.best is None:
        return False
    # The confirmations and the exported weights must belong to the result that is shown beside them.
    final_items = [*list_reevaluation_work_item_ids(state, search), choose_weights_export_item_id(state, spec.search)]
    if any(name in state.work for name in final_items):
        return False
    if search.best.optimum or isinstance(spec, StartOptionSearch) or evaluates_heuristic_weights(spec.evaluation):
        return True
    candidate_numbers = range(len(search.candidates))
    names = (choose_search_item_id(state, spec.search, search.generation, number) for number in candidate_numbers)
    return any(_has_played_match(state.work[name]) for name in names if name in state.work)


def _has_played_match(item: Work) -> bool:
    """Return whether an evaluation has reported win counts, or games and a score as the built-in evaluation does."""
    return bool(compute_score_from_win_counts(item.counts)) or ("games" in item.counts and SCORE in item.metrics)


def _record_changed_optimum(state: State, search: Search, response: CandidatesResponse) -> list[Command]:
    if len(response.mean) != len(search.spec.space) or not _should_estimate_optimum(state, search):
        return []
    assert search.best is not None
    return [] if search.best.optimum == response.mean else [RecordSearchOptimum(search.spec.search, response.mean)]


def _choose_optimizer_item_id(state: State, search: Search) -> str:
    return choose_search_item_id(state, search.spec.search, search.generation + 1, "ask")


def _queue_optimizer_step(state: State, search: Search) -> list[Command]:
    spec = replace(search.spec, evaluation=None)
    request = CandidatesRequest(spec, search.generation + 1, search.optimizer, search.values)
    item = AddWork(
        work=_choose_optimizer_item_id(state, search),
        work_type="search",
        template=TEMPLATE,
        priority=OPTIMIZER_PRIORITY,
        params=encode_message_chunks(request),
    )
    item = _add_search_origin(search, item)
    if state.template(TEMPLATE):
        return [item]
    return [_build_optimizer_template_command(), item]


def _read_optimizer_response(search: Search, item: Work) -> tuple[CandidatesResponse | None, str]:
    """Return the response of a finished optimizer step, or None and an error message."""
    if item.status is not WorkStatus.COMPLETED:
        return None, f"{item.work} is {item.status}: {item.reason}"
    try:
        response = decode_message_chunks(item.metrics, CandidatesResponse)
    except msgspec.MsgspecError as error:
        return None, f"cannot decode the optimizer output of {item.work}: {error}"
    if problem := _describe_invalid_candidate_value(search.spec, (*response.candidates, response.mean)):
        return None, f"invalid optimizer output of {item.work}: {problem}"
    return response, ""


def _describe_invalid_candidate_value(spec: StartSearch, candidates: Sequence[Sequence[str]]) -> str:
    """Describe the first value that is not of its dimension's kind, or return an empty string.

    The values come from a node and become parameters of jobs on other nodes, where they must not choose code.
    """
    for candidate in candidates:
        for dimension, value in zip(spec.space, candidate, strict=False):
            if dimension.choices:
                is_valid = value in dimension.choices
                expected = "one of its choices"
            else:
                is_valid = _CANDIDATE_NUMBER.fullmatch(value) is not None
                expected = "a number"
            if not is_valid:
                return f"parameter {dimension.name!r} is {value[:40]!r}; expected {expected}"
    return ""


def decide_whether_search_ends(search: Search) -> tuple[SearchStatus, str] | None:
    """Return the final status and reason if a search ends after its current generation, otherwise None."""
    spec = search.spec
    failed_count = search.values.count(FAILED)
    if 2 * failed_count > len(search.values):
        reason = f"{failed_count} of {len(search.values)} evaluations failed; last error: {search.reason}"
        return SearchStatus.FAILED, reason
    if search.generation >= spec.generations:
        return SearchStatus.COMPLETED, f"the generation limit of {spec.generations} was reached"
    if search.best is not None and spec.patience > 0:
        generations_without_improvement = search.generation - search.best.generation
        if generations_without_improvement >= spec.patience:
            noun = "generation" if spec.patience == 1 else "generations"
            return SearchStatus.COMPLETED, f"no improvement for {spec.patience} {noun}"
    return None


def _is_target_reached(spec: StartSearch, value: str) -> bool:
    return bool(spec.target) and not is_better_objective_value(spec, spec.target, value)


def _build_optimizer_template_command() -> ChangeSetting:
    argv = ("{python}", "-m", "executors.workloads.cma_es")
    value = Template(argv=argv, require_counts=("candidates",))
    return ChangeSetting(f"template/{TEMPLATE}", settings_codec.encode(value), expected_version=0, by="searches")

"""Lists and describes parameter searches."""

from __future__ import annotations

import math
from statistics import fmean, stdev

from executors.text.suggestions import similar_ids_hint
from ringrift_cluster.controllers.experiments.comparison import t_quantile
from ringrift_cluster.extensions.searches import option_search_views
from ringrift_cluster.extensions.searches.generations import choose_weights_export_item_id
from ringrift_cluster.extensions.searches.inputs import describe_external_evaluation
from ringrift_cluster.operations.lookups import paginate
from ringrift_cluster.protocol.base import build_struct_from_attributes
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.searches import (
    Best,
    Candidate,
    Estimate,
    SearchFilter,
    SearchList,
    SearchState,
)
from statemachine.artifacts import heuristics
from statemachine.errors import Code
from statemachine.experiments.searches import (
    FAILED,
    choose_search_item_id,
    count_best_candidate_reevaluations,
    map_parameter_names_to_values,
)
from statemachine.schema.searches import Search, SearchStatus
from statemachine.state import State

#: The error rate of an estimate's confidence interval.
ESTIMATE_ERROR = 0.05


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


def list_searches(state: State, query: SearchFilter) -> SearchList:
    """List parameter searches, newest first.

    If `search_id` is set, the response contains only that search, including the candidates of its current generation.
    """
    if query.search_id:
        search = require_search(state, query.search_id)
        return SearchList([build_search_view(state, search, detailed=True)], "")
    searches, after = paginate(state.searches, query, lambda search: True)
    return SearchList([build_search_view(state, search, detailed=False) for search in searches], after)


def require_search(state: State, name: str) -> Search:
    search = state.searches.get(name)
    if search is None:
        raise Problem(Code.NOT_FOUND, f"unknown search {name!r}{similar_ids_hint(name, reversed(state.searches))}")
    return search

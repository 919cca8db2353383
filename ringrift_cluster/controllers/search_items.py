"""The work items of a parameter search. The core checks them, because `POST /propose` can start a search too."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from executors.engines import heuristic_weights
from ringrift_cluster.controllers.work_defaults import apply_work_defaults
from statemachine.commands.work import AddWork
from statemachine.state import State
from statemachine.types import Dimension

#: The job template that runs the optimizer. It is created when the first search starts.
TEMPLATE = "search-ask"
#: An evaluation parameter with this value is replaced by the candidate, encoded as heuristic weights.
WEIGHTS = "{weights}"


def build_candidate_evaluation_params(evaluation: AddWork, candidate: dict[str, str]) -> dict[str, str]:
    """Return the parameters of the work item that evaluates a candidate."""
    if not evaluates_heuristic_weights(evaluation):
        return evaluation.params | candidate
    text = heuristic_weights.encode_weights(candidate)
    return {name: text if value == WEIGHTS else value for name, value in evaluation.params.items()}


def evaluates_heuristic_weights(evaluation: AddWork) -> bool:
    return WEIGHTS in evaluation.params.values()


def build_sample_evaluation(state: State, evaluation: AddWork, space: Sequence[Dimension]) -> AddWork:
    """Return the work item of an arbitrary candidate, which can be checked against its template."""
    sample_values = {
        dimension.name: dimension.choices[0] if dimension.choices else dimension.low for dimension in space
    }
    params = build_candidate_evaluation_params(evaluation, sample_values)
    return apply_work_defaults(state, replace(evaluation, params=params))

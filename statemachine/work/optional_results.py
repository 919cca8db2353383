"""Decides for which work items exit code 0 is a complete result."""

from __future__ import annotations

from statemachine.commands.origins import Purpose
from statemachine.feature_levels import OPTIONAL_RESULTS
from statemachine.origins import has_purpose
from statemachine.schema.work import Work
from statemachine.state import State

#: The work types whose results the pipeline, tests, tournaments and searches read.
TYPES_WITH_RESULTS = frozenset({"initial", "selfplay", "training", "evaluation", "audit", "search"})


def is_result_optional(state: State, item: Work) -> bool:
    """Return whether an item is one-off work whose template declares no output.

    Agents of earlier releases fail such a job. The feature level keeps the outcome independent of the job's node.
    """
    spec = item.spec
    if not state.cluster.supports(OPTIONAL_RESULTS) or spec.work_type in TYPES_WITH_RESULTS:
        return False
    config = state.config(spec.config)
    is_pipeline_stage = config is not None and spec.work_type in config.stages
    if is_pipeline_stage or spec.gauntlet or has_purpose(item, Purpose.SEARCH):
        return False
    template = state.template(spec.template)
    return template is not None and not (
        template.outputs
        or template.summary
        or template.result
        or template.require_outputs
        or template.require_counts
        or template.state
    )

"""Recognizes the completed items of users whose output files no longer exist, so that they can be retried."""

from __future__ import annotations

from statemachine.commands.origins import Purpose
from statemachine.feature_levels import LOST_RESULT_RETRIES
from statemachine.origins import has_purpose
from statemachine.schema.work import TYPES_WITH_RESULTS, Work, WorkStatus
from statemachine.state import State


def has_lost_result(state: State, item: Work) -> bool:
    """Return whether an item has completed, but no node or store has one of its output files.

    The types whose results the cluster reads are exempt, because a second run would count its games or its model again.
    """
    if item.status is not WorkStatus.COMPLETED or item.shares or item.spec.work_type in TYPES_WITH_RESULTS:
        return False
    job = state.jobs[item.job]
    for output in job.outputs:
        file = state.artifacts.get(output.digest)
        if file is None or not file.holders:
            # An external worker keeps its files itself.
            return not job.claim and has_purpose(item, Purpose.REQUEST) and state.cluster.supports(LOST_RESULT_RETRIES)
    return False

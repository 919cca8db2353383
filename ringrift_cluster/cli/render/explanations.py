"""Formats why a work item waits or a node is idle."""

from __future__ import annotations

from collections.abc import Iterable

from ringrift_cluster.cli.render.format import get_first_line
from statemachine.query_results import MAX_LISTED_REASONS, Why


def format_explanation(value: Why) -> Iterable[str]:
    """Yield the summary, followed by each reason that the summary does not already mention."""
    yield get_first_line(value.sentence)
    for reason in value.reasons[MAX_LISTED_REASONS:]:
        yield f"  {reason.code} ({reason.count}): {get_first_line(reason.detail)}"

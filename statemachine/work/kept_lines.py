"""Bounds the number of lines in a cluster. Finished lines do not expire, and each takes memory on every node."""

from __future__ import annotations

from statemachine.errors import Code, Refused
from statemachine.feature_levels import KEPT_RESULTS
from statemachine.state import State

MAX_KEPT_LINES = 1_000_000


def refuse_too_many_lines(state: State, added_count: int) -> None:
    """Refuse to add lines beyond the limit. The indexes must not count the added lines yet."""
    if not added_count or not state.cluster.supports(KEPT_RESULTS):
        return
    line_counts = {sweep: len(lines) for sweep, lines in sorted(state.index.line_ends.items())}
    if sum(line_counts.values()) + added_count > MAX_KEPT_LINES:
        largest_sweep = max(line_counts, key=line_counts.__getitem__)
        raise Refused(
            Code.LIMIT,
            f"cannot add {added_count:,} lines: the cluster has {sum(line_counts.values()):,}, and keeps at most "
            f"{MAX_KEPT_LINES:,}; delete a sweep, such as the largest with "
            f"`ringrift-node work delete --type {largest_sweep}`, and then repeat the request",
        )

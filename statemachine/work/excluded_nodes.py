"""Reads which nodes are excluded from a config's self-play. `statemachine.jobs.selfplay_exclusions` excludes them."""

from __future__ import annotations

from statemachine.schema.selfplay_nodes import NodeStanding, SelfplayVerdict, selfplay_node_key
from statemachine.state import State


def list_exclusions(state: State) -> list[SelfplayVerdict]:
    return [row for row in state.selfplay_verdicts.values() if row.standing is NodeStanding.EXCLUDED]


def find_exclusion(state: State, work_type: str, config: str, node: str) -> SelfplayVerdict | None:
    """Return the verdict that keeps this work off a node, if any."""
    row = state.selfplay_verdicts.get(selfplay_node_key(config, node)) if work_type == "selfplay" else None
    return row if row is not None and row.standing is NodeStanding.EXCLUDED else None

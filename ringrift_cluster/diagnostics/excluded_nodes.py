"""Explains why a node is excluded from a config, and how it returns."""

from __future__ import annotations

from statemachine.conditions import Condition
from statemachine.state import State
from statemachine.work.excluded_nodes import list_exclusions


def describe_exclusion(node: str, config: str, reason: str) -> Condition:
    remedy = (
        f"repair the node and run `ringrift-node nodes readmit {node}`; if its games are sound, run "
        f"`ringrift-node nodes readmit {node} --trust`"
    )
    return Condition("barred", f"{node} is excluded from the jobs of {config}, because {reason}", remedy)


def explain_exclusions_from_selfplay(state: State, node: str) -> list[Condition]:
    return [describe_exclusion(node, row.config, row.reason) for row in list_exclusions(state) if row.node == node]

"""Explains why a node is excluded from self-play, and how it returns."""

from __future__ import annotations

from statemachine.state import State
from statemachine.work.eligibility import Obstacle
from statemachine.work.excluded_nodes import list_exclusions


def describe_readmission(node: str) -> str:
    return (
        f"repair the node and run `ringrift-node nodes readmit {node}`; if its games are sound, run "
        f"`ringrift-node nodes readmit {node} --trust`"
    )


def explain_exclusions_from_selfplay(state: State, node: str) -> list[Obstacle]:
    advice = describe_readmission(node)
    return [
        Obstacle("barred", f"{node} is excluded from the self-play of {row.config}, because {row.reason}; {advice}")
        for row in list_exclusions(state)
        if row.node == node
    ]

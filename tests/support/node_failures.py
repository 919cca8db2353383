"""The failures that a node has recorded."""

from __future__ import annotations

from statemachine.schema.peers import Peer


def count_recorded_failures(node: Peer) -> int:
    """Return a node's failures, including those that no success on another node has confirmed yet."""
    return node.failures + sum(failures.count for failures in node.program_failures or ())

"""Raises the feature level once all nodes have supported the next level for a while."""

from __future__ import annotations

from statemachine.cluster.control import nodes_below_feature_level
from statemachine.commands import Command
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.peers import Peer
from statemachine.state import State
from statemachine.types import NodeProblemCode

#: The name of the controller. Disabling it holds the level, and so keeps a downgrade possible.
UPGRADE_CONTROLLER = "upgrade"
#: The delay outlasts the rollback of a failed `fleet update`, and gives the operator time to hold the level.
RAISE_DELAY_MS = 600_000


def raise_level_when_due(state: State) -> list[Command]:
    """Raise the feature level if every node supports the next level, and none has recently been upgraded."""
    level = state.cluster.feature_level + 1
    if level > SUPPORTED_FEATURE_LEVEL or nodes_below_feature_level(state, level) or list_delaying_nodes(state):
        return []
    return [RaiseFeatureLevel(level)]


def list_delaying_nodes(state: State) -> list[Peer]:
    return [node for node in state.peers.values() if explain_delay(state, node)]


def explain_delay(state: State, node: Peer) -> str:
    """Say why the raise waits for a node, or return an empty string if it does not."""
    cutoff_ms, minutes = state.now_ms - RAISE_DELAY_MS, RAISE_DELAY_MS // 60_000
    if node.facts.feature_level <= state.cluster.feature_level:
        # The node may be stopped for its upgrade, which could still be rolled back.
        return f"was heard with its old release within {minutes} minutes" if node.heard_at_ms > cutoff_ms else ""
    # Ephemeral and rented nodes can arrive all the time, and are replaced instead of upgraded.
    is_permanent = not node.ephemeral and node.peer not in state.rentals.machines
    if is_permanent and node.joined_at_ms > cutoff_ms:
        return f"has started within the last {minutes} minutes"
    if any(problem.code is NodeProblemCode.RAFT_DISK for problem in node.problems or ()):
        return "lacks the disk space to save the state"
    return ""

"""Raises the feature level once all nodes have supported the next level for a while."""

from __future__ import annotations

from statemachine.cluster.control import nodes_below_feature_level
from statemachine.commands import Command
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.peers import Peer
from statemachine.state import State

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
    """Return the nodes whose upgrade may be recent or in progress, so that it could still be rolled back."""
    level, cutoff_ms = state.cluster.feature_level + 1, state.now_ms - RAISE_DELAY_MS

    def is_delaying(node: Peer) -> bool:
        if node.facts.feature_level < level:
            return node.heard_at_ms > cutoff_ms
        # Ephemeral nodes can arrive all the time, and are replaced instead of upgraded.
        return node.joined_at_ms > cutoff_ms and not node.ephemeral

    return [node for node in state.peers.values() if is_delaying(node)]

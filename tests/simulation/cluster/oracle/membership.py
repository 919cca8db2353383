"""Asserts that a silent node keeps the token with which it can return."""

from __future__ import annotations

from statemachine.cluster.tokens import NODE_EXPIRED, node_token_name
from statemachine.feature_levels import SILENT_EPHEMERAL_NODES
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.world import World


class MembershipOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        self._checked_at_ms = 0
        #: The last heartbeat of each node that had not left at the previous check.
        self._heard_at_ms: dict[str, int] = {}

    def check_tokens(self) -> None:
        state = self._world.state
        for name, heard_at_ms in self._heard_at_ms.items():
            token = state.tokens.get(node_token_name(name))
            if token is None or token.ended != NODE_EXPIRED or token.ended_at_ms <= self._checked_at_ms:
                continue
            if (silent_ms := token.ended_at_ms - heard_at_ms) < state.retention.dead_peer_ms:
                self._world.findings.report(Rule.RECOVERY, f"{name} lost its token after {silent_ms} ms of silence")
        self._checked_at_ms = state.now_ms
        # A restore can return the cluster to the earlier level.
        nodes = state.peers.values() if state.cluster.supports(SILENT_EPHEMERAL_NODES) else ()
        self._heard_at_ms = {node.peer: node.heard_at_ms for node in nodes if not node.left}

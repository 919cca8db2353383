"""The alerts for an upgrade that does not finish by itself."""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter

from ringrift_cluster.controllers.upgrade import RAISE_DELAY_MS, UPGRADE_CONTROLLER, explain_delay, list_delaying_nodes
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.cluster.control import nodes_below_feature_level
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.peers import SSH, Peer
from statemachine.state import State

UPGRADE_HELD = AlertKind("upgrade_held", "An operator holds the feature level below that of the installed release.")
UPGRADE_BLOCKED = AlertKind(
    "upgrade_blocked",
    "A node that runs an earlier release, keeps restarting or lacks disk space holds back the feature level.",
)
NODE_OUTDATED = AlertKind("node_outdated", "A permanent node's release is too old for the cluster's feature level.")

_UPGRADE_ADVICE = "upgrade the node, for example with `ringrift-node fleet update --restart`, or retire it"


def find_upgrade_obstacles(state: State) -> Iterator[AlertCondition]:
    level = state.cluster.feature_level
    older_groups = (names for highest_level, names in state.index.peers_by_level.items() if highest_level < level)
    for node in map(state.peers.__getitem__, sorted(name for names in older_groups for name in names)):
        if _has_missed_upgrade(state, node):
            remedy = f"{_UPGRADE_ADVICE}; the cluster forgets the files of a dead node after `retention.dead_peer_ms`"
            yield _describe_node(NODE_OUTDATED, node, f"cannot join the cluster at feature level {level}", remedy)
    if level >= SUPPORTED_FEATURE_LEVEL:
        return
    is_held = not state.controller(UPGRADE_CONTROLLER).enabled
    if is_held:
        yield AlertCondition(
            UPGRADE_HELD.name,
            f"the cluster is held at feature level {level}, so it lacks the corrections of level {level + 1}",
            "when you no longer need a downgrade, run "
            f"`ringrift-node settings change controller/{UPGRADE_CONTROLLER} enabled=true`",
        )
    if nodes := nodes_below_feature_level(state, level + 1):
        for node in sorted(nodes, key=attrgetter("peer")):
            yield _describe_node(UPGRADE_BLOCKED, node, f"keeps the cluster at feature level {level}", _UPGRADE_ADVICE)
    elif not is_held and _is_raise_overdue(state):
        for node in sorted(list_delaying_nodes(state), key=attrgetter("peer")):
            predicate = f"{explain_delay(state, node)}, which delays feature level {level + 1}"
            yield _describe_node(UPGRADE_BLOCKED, node, predicate, "repair the node, or retire it")


def _has_missed_upgrade(state: State, node: Peer) -> bool:
    # An upgraded node is listed with its old release until it joins, and an SSH host with that of its gateway.
    is_silent = state.now_ms - node.heard_at_ms > state.timing.dead_after_ms
    return node.is_outdated(state.cluster.feature_level) and is_silent and not node.may_be_absent and node.role != SSH


def _is_raise_overdue(state: State) -> bool:
    """Return whether more than the usual delay has passed. The voters are upgraded last, at about the same time."""
    cutoff_ms = state.now_ms - 2 * RAISE_DELAY_MS
    return any(state.peers[name].joined_at_ms < cutoff_ms for name in state.index.voter_peers)


def _describe_node(kind: AlertKind, node: Peer, predicate: str, remedy: str) -> AlertCondition:
    cause = f"{node.peer} runs release {node.facts.release or 'unknown'} and {predicate}"
    return AlertCondition(kind.name, cause, remedy, subject=node.peer)

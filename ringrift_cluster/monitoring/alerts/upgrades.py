"""The alerts for an upgrade that does not finish by itself."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from ringrift_cluster.controllers.upgrade import RAISE_DELAY_MS, UPGRADE_CONTROLLER, explain_delay, list_delaying_nodes
from ringrift_cluster.monitoring.alerts.kinds import AlertKind, format_other_nodes
from statemachine.cluster.control import nodes_below_feature_level
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.query_results import Alarm
from statemachine.schema.peers import SSH, Peer
from statemachine.state import State

UPGRADE_HELD = AlertKind("upgrade_held", "An operator holds the feature level below that of the installed release.")
UPGRADE_BLOCKED = AlertKind(
    "upgrade_blocked",
    "A node that runs an earlier release, keeps restarting or lacks disk space holds back the feature level.",
)
NODE_OUTDATED = AlertKind("node_outdated", "A permanent node's release is too old for the cluster's feature level.")

_UPGRADE_ADVICE = "upgrade the node, for example with `ringrift-node fleet update --restart`, or retire it"


def find_upgrade_alerts(state: State) -> Iterator[Alarm]:
    level = state.cluster.feature_level
    older_groups = (names for highest_level, names in state.index.peers_by_level.items() if highest_level < level)
    older_nodes = (state.peers[name] for names in older_groups for name in names)
    if nodes := [node for node in older_nodes if _has_missed_upgrade(state, node)]:
        headline = _describe_nodes(nodes, f"cannot join the cluster at feature level {level}")
        advice = f"; {_UPGRADE_ADVICE}; the cluster forgets the files of a dead node after `retention.dead_peer_ms`"
        yield NODE_OUTDATED.build_alert(len(nodes), headline, advice)
    if level >= SUPPORTED_FEATURE_LEVEL:
        return
    is_held = not state.controller(UPGRADE_CONTROLLER).enabled
    if is_held:
        headline = f"the cluster is held at feature level {level}, so it lacks the corrections of level {level + 1}"
        advice = (
            "; when you no longer need a downgrade, run "
            f"`ringrift-node settings change controller/{UPGRADE_CONTROLLER} enabled=true`"
        )
        yield UPGRADE_HELD.build_alert(1, headline, advice)
    if nodes := nodes_below_feature_level(state, level + 1):
        headline = _describe_nodes(nodes, f"keeps the cluster at feature level {level}")
        yield UPGRADE_BLOCKED.build_alert(len(nodes), headline, f"; {_UPGRADE_ADVICE}")
    elif not is_held and _is_raise_overdue(state) and (nodes := list_delaying_nodes(state)):
        cause = explain_delay(state, min(nodes, key=lambda node: node.peer))
        advice = f", which delays feature level {level + 1}; repair the node, or retire it"
        yield UPGRADE_BLOCKED.build_alert(len(nodes), _describe_nodes(nodes, cause), advice)


def _has_missed_upgrade(state: State, node: Peer) -> bool:
    # An upgraded node is listed with its old release until it joins, and an SSH host with that of its gateway.
    is_silent = state.now_ms - node.heard_at_ms > state.timing.dead_after_ms
    return node.is_outdated(state.cluster.feature_level) and is_silent and not node.may_be_absent and node.role != SSH


def _is_raise_overdue(state: State) -> bool:
    """Return whether more than the usual delay has passed. The voters are upgraded last, at about the same time."""
    cutoff_ms = state.now_ms - 2 * RAISE_DELAY_MS
    return any(state.peers[name].joined_at_ms < cutoff_ms for name in state.index.voter_peers)


def _describe_nodes(nodes: Sequence[Peer], predicate: str) -> str:
    first, *others = sorted(nodes, key=lambda node: node.peer)
    other_names = format_other_nodes([node.peer for node in others])
    return f"{first.peer} runs release {first.facts.release or 'unknown'} and {predicate}{other_names}"

"""The alerts for an upgrade that does not finish by itself."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from ringrift_cluster.controllers.upgrade import RAISE_DELAY_MS, UPGRADE_CONTROLLER, list_delaying_nodes
from ringrift_cluster.monitoring.alerts.kinds import AlertKind, format_other_nodes
from statemachine.cluster.control import nodes_below_feature_level
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.query_results import Alarm
from statemachine.schema.peers import Peer
from statemachine.state import State

UPGRADE_HELD = AlertKind("upgrade_held", "An operator holds the feature level below that of the installed release.")
UPGRADE_BLOCKED = AlertKind(
    "upgrade_blocked", "A node that runs an earlier release, or keeps restarting, stops the feature level from rising."
)
NODE_OUTDATED = AlertKind("node_outdated", "A permanent node's release is too old for the cluster's feature level.")

_UPGRADE_ADVICE = "upgrade the node, for example with `ringrift-node fleet update --restart`, or retire it"


def find_upgrade_alerts(state: State) -> Iterator[Alarm]:
    level = state.cluster.feature_level
    older_groups = (names for highest_level, names in state.index.peers_by_level.items() if highest_level < level)
    older_nodes = (state.peers[name] for names in older_groups for name in names)
    if nodes := [node for node in older_nodes if node.is_outdated(level) and not node.may_be_absent]:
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
        return
    nodes = list_delaying_nodes(state)
    # The voters are upgraded last, so the delay after their restart is part of every upgrade.
    if nodes and not is_held and {voter.node for voter in state.voters.voters}.isdisjoint(node.peer for node in nodes):
        headline = _describe_nodes(nodes, f"has started or stopped within {RAISE_DELAY_MS // 60_000} minutes")
        advice = (
            f", which delays feature level {level + 1}; if the node keeps restarting, run "
            f"`ringrift-node cluster feature-level {level + 1}`"
        )
        yield UPGRADE_BLOCKED.build_alert(len(nodes), headline, advice)


def _describe_nodes(nodes: Sequence[Peer], predicate: str) -> str:
    first, *others = sorted(nodes, key=lambda node: node.peer)
    other_names = format_other_nodes([node.peer for node in others])
    return f"{first.peer} runs release {first.facts.release or 'unknown'} and {predicate}{other_names}"

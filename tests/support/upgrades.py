"""Upgrades a cluster of any earlier feature level, as its leader would."""

from __future__ import annotations

from statemachine.commands import Command
from statemachine.commands.cluster import RaiseFeatureLevel, UpgradeOldCluster
from statemachine.feature_levels import MINIMUM_FEATURE_LEVEL, SUPPORTED_FEATURE_LEVEL
from statemachine.schema.peers import PeerStatus
from statemachine.state import State
from tests.support.state_machine import StateMachineCluster, send_heartbeats


def build_upgrade_command(state: State) -> Command:
    is_old = state.cluster.feature_level < MINIMUM_FEATURE_LEVEL
    return (UpgradeOldCluster if is_old else RaiseFeatureLevel)(SUPPORTED_FEATURE_LEVEL)


def upgrade_cluster(cluster: StateMachineCluster) -> None:
    """Raise the level to the newest one, and let the nodes that were alive return."""
    names = [name for name, node in cluster.state.peers.items() if node.status is PeerStatus.ALIVE]
    cluster.apply_steps(build_upgrade_command(cluster.state), send_heartbeats(*names))

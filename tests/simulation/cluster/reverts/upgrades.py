"""Reverts of the rules for upgrades."""

from __future__ import annotations

from ringrift_cluster.controllers.upgrade import list_delaying_nodes
from statemachine.cluster.control import nodes_below_feature_level
from statemachine.feature_levels import MINIMUM_FEATURE_LEVEL
from statemachine.schema.peers import Peer
from statemachine.state import State
from tests.simulation.cluster.directed import upgrades
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.reverts.revert import CONTROLLERS, Revert

_CONTROLLER = f"{CONTROLLERS}.upgrade"


def _ignore_outdated_nodes(*, is_voter: bool) -> dict[str, object]:
    """Return patches with which neither the controller nor the state machine waits for old voters or old followers."""

    def omit_nodes(nodes: list[Peer]) -> list[Peer]:
        return [
            node
            for node in nodes
            if (node.role == "voter") != is_voter or node.facts.feature_level > MINIMUM_FEATURE_LEVEL
        ]

    def list_outdated_nodes(state: State, level: int) -> list[Peer]:
        return omit_nodes(nodes_below_feature_level(state, level))

    return {
        f"{_CONTROLLER}.list_delaying_nodes": lambda state: omit_nodes(list_delaying_nodes(state)),
        f"{_CONTROLLER}.nodes_below_feature_level": list_outdated_nodes,
        "statemachine.upgrades.nodes_below_feature_level": list_outdated_nodes,
    }


REVERTS = {
    "level-rises-without-delay": Revert(
        Rule.UPGRADES, upgrades.upgrade_during_training, {f"{_CONTROLLER}.RAISE_DELAY_MS": 0}
    ),
    "level-never-rises": Revert(
        Rule.UPGRADES,
        upgrades.upgrade_beside_old_pod,
        {f"{_CONTROLLER}.SUPPORTED_FEATURE_LEVEL": MINIMUM_FEATURE_LEVEL},
    ),
    "raise-ignores-hold": Revert(
        Rule.UPGRADES,
        upgrades.hold_level_during_upgrade,
        {"tests.support.fleet.find_disabled_controller": lambda *_: None},
    ),
    "raise-ignores-old-follower": Revert(
        Rule.UPGRADES, upgrades.upgrade_beside_old_pod, _ignore_outdated_nodes(is_voter=False)
    ),
    "raise-ignores-old-voter": Revert(
        Rule.UPGRADES, upgrades.upgrade_voter_late, _ignore_outdated_nodes(is_voter=True)
    ),
    "upgrade-deletes-old-exports": Revert(
        Rule.UPGRADES,
        upgrades.upgrade_with_old_exports,
        {f"{CONTROLLERS}.garbage_collection._omit_permanent_outputs": lambda state, expiries: expiries},
    ),
}

"""Reports and raises the feature level, and refuses commands and settings that require a higher one."""

from __future__ import annotations

from msgspec import Struct

from ringrift_cluster.controllers.upgrade import UPGRADE_CONTROLLER, explain_delay, list_delaying_nodes
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.problems import Problem, format_feature_level_requirement
from ringrift_cluster.protocol.status import NotReady
from ringrift_cluster.protocol.voters import FeatureLevel
from statemachine.cluster.control import nodes_below_feature_level
from statemachine.commands import Command, command_wire_name, required_feature_level, unwrap_command
from statemachine.commands.cluster import ChangeSetting, RaiseFeatureLevel
from statemachine.errors import Code
from statemachine.feature_levels import BASE_LEVEL, SUPPORTED_FEATURE_LEVEL
from statemachine.settings import codec as settings_codec
from statemachine.state import State
from statemachine.versioned_structs import find_field_above_feature_level


def require_feature_level_for_command(state: State | None, command: Command) -> None:
    """Raise Problem if the cluster's level is too low for a command. A setting requires the level of its group."""
    level = state.cluster.feature_level if state else BASE_LEVEL
    if level >= SUPPORTED_FEATURE_LEVEL:
        return
    effect = unwrap_command(command)
    if isinstance(effect, ChangeSetting):
        required_level = settings_codec.GROUP_LEVELS.get(effect.name.partition("/")[0], BASE_LEVEL)
        feature = f"the setting {effect.name}"
    else:
        required_level = required_feature_level(command)
        feature = f"the command {command_wire_name(effect)}"
    if required_level > level:
        field = find_field_above_feature_level(effect, max(required_level - 1, effect.required_level))
        subject = f"the field {field}" if field else feature
        raise Problem(Code.INVALID, f"{subject} {format_feature_level_requirement(required_level, level)}")


def require_feature_level_for_setting(state: State, name: str, value: Struct) -> None:
    """Raise Problem if the setting's value requires a higher feature level than the cluster's."""
    required_level, level = settings_codec.required_feature_level(name, value), state.cluster.feature_level
    if required_level > level:
        field = find_field_above_feature_level(value, level)
        subject = f"{field} of the setting {name}" if field else f"the setting {name}"
        raise Problem(Code.INVALID, f"{subject} {format_feature_level_requirement(required_level, level)}")


def get_feature_level(state: State, query: View) -> FeatureLevel:
    """Get the cluster's feature level and the nodes that do not support the next level."""
    level = state.cluster.feature_level
    outdated_nodes = [
        NotReady(peer.peer, peer.status, peer.facts.release, peer.facts.feature_level)
        for peer in nodes_below_feature_level(state, level + 1)
    ]
    is_held = not state.controller(UPGRADE_CONTROLLER).enabled
    delaying_nodes = list_delaying_nodes(state) if level < SUPPORTED_FEATURE_LEVEL else []
    delays = {node.peer: explain_delay(state, node) for node in delaying_nodes}
    return FeatureLevel(level, SUPPORTED_FEATURE_LEVEL, outdated_nodes, is_held, delays)


def plan_level_raise(level: int) -> RaiseFeatureLevel:
    """Return the command that raises the feature level. Raises Problem if this release does not support the level."""
    if level > SUPPORTED_FEATURE_LEVEL:
        raise Problem(
            Code.INVALID,
            f"this node's release supports feature levels up to {SUPPORTED_FEATURE_LEVEL}; "
            f"first install a release that supports level {level}",
        )
    return RaiseFeatureLevel(level=level)

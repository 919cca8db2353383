"""Refuses commands and settings that require a higher feature level than the cluster has."""

from __future__ import annotations

from msgspec import Struct

from ringrift_cluster.protocol.problems import Problem, format_feature_level_requirement
from statemachine.commands import Command, command_wire_name, required_feature_level, unwrap_command
from statemachine.commands.cluster import ChangeSetting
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

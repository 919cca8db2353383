"""Rejects commands that require a higher feature level than the cluster has."""

from __future__ import annotations

from collections.abc import Iterable

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.problems import format_feature_level_requirement
from statemachine.commands import Command, Effect, command_wire_name, required_feature_level, unwrap_command
from statemachine.commands.cluster import ChangeSetting
from statemachine.feature_levels import BASE_LEVEL, SUPPORTED_FEATURE_LEVEL
from statemachine.replica import Consistency
from statemachine.settings import codec as settings_codec
from statemachine.versioned_structs import find_field_above_feature_level


def get_feature_level_required_by_command(command: Command) -> int:
    """Return the feature level that a command requires. A setting change requires the level of its group."""
    effect = unwrap_command(command)
    if isinstance(effect, ChangeSetting):
        return settings_codec.GROUP_LEVELS.get(effect.name.partition("/")[0], BASE_LEVEL)
    return required_feature_level(command)


def describe_feature_used_by_command(effect: Effect, required_level: int) -> str:
    """Name the part of a command that requires the given level."""
    if field := find_field_above_feature_level(effect, max(required_level - 1, effect.required_level)):
        return f"the field {field}"
    if isinstance(effect, ChangeSetting):
        return f"the setting {effect.name}"
    return f"the command {command_wire_name(effect)}"


async def read_feature_level(call: RequestContext, required_level: int) -> int:
    """Return the cluster's feature level. A level below `required_level` is confirmed with the leader."""
    state = call.services.replica.live_state()
    known_level = state.cluster.feature_level if state else BASE_LEVEL
    if known_level >= required_level:
        return known_level
    # Use a linearizable read, because this node may not have applied a recent increase of the level yet.
    view = View(consistency=Consistency.LINEARIZABLE)
    return await read_state(call, lambda state: state.cluster.feature_level, view)


async def find_feature_level_errors(call: RequestContext, commands: Iterable[Command]) -> dict[int, str]:
    """Return an error message, by command index, for each command that requires a higher feature level."""
    state = call.services.replica.live_state()
    if state and state.cluster.feature_level >= SUPPORTED_FEATURE_LEVEL:
        return {}
    commands = list(commands)
    required_levels = [get_feature_level_required_by_command(command) for command in commands]
    level = await read_feature_level(call, max(required_levels, default=BASE_LEVEL))
    errors = {}
    for index, required_level in enumerate(required_levels):
        if required_level > level:
            feature = describe_feature_used_by_command(unwrap_command(commands[index]), required_level)
            errors[index] = f"{feature} {format_feature_level_requirement(required_level, level)}"
    return errors

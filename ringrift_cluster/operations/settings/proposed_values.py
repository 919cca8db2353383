"""Checks the ranges of the durations and sizes in the commands that a client sends to `POST /propose`."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct

from ringrift_cluster.operations.lookups import decode_stored_setting
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.unit_fields import parse_units
from statemachine.commands import Command, Effect, unwrap_command
from statemachine.commands.branches import StartBranches
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.configs import ChangeConfig
from statemachine.commands.populations import StartPopulation
from statemachine.errors import Code
from statemachine.settings.branches import build_branch_config
from statemachine.settings.codec import decode_setting_json
from statemachine.state import State


def refuse_unusual_numbers(state: State, command: Command) -> None:
    """Raise Problem if a command has a duration or size outside its range, unless the setting already has it."""
    effect = unwrap_command(command)
    try:
        written_values = [(effect, None), *_iter_written_settings(state, effect)]
    except ValueError:
        return  # The state machine rejects this setting.
    for value, stored in written_values:
        try:
            parse_units(value, type(value), stored=stored)
        except ValueError as error:
            advice = "an encoded command cannot have units, so send such a value to the command's own route"
            raise Problem(Code.INVALID, f"{error}; {advice}") from None


def _iter_written_settings(state: State, command: Effect) -> Iterator[tuple[Struct, Struct | None]]:
    """Yield each setting that a command writes, with the value that it replaces or inherits. Raises ValueError."""
    match command:
        case ChangeSetting(name=name, value=text) if text:
            yield decode_setting_json(name, text), decode_stored_setting(state, name)
        case ChangeConfig(config=key, value=text) if text:
            yield decode_setting_json(f"config/{key}", text), state.stored_configs.get(key)
        case StartBranches(branches=specs) | StartPopulation(members=specs):
            for spec in specs:
                if parent := state.settings.get(f"config/{spec.parent}"):
                    yield (
                        build_branch_config(spec.parent, parent.value, spec.changes),
                        state.stored_configs[spec.parent],
                    )

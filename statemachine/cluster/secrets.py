"""Moves secret values from commands and stored rows to `State.secrets`, and deletes the values that nothing uses.

A voter replaces the values in a command before it runs the command, and sends followers only that form. The command
that a follower receives has nothing left to replace, so all replicas compute the same rows and the same digest.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from itertools import chain

import msgspec
from msgspec.structs import replace

from statemachine.cluster.masked_errors import mask_error_of_job, mask_stored_errors
from statemachine.commands import AttributedCommand, Command, IdempotentCommand, SignedCommand
from statemachine.commands.cluster import ChangeSetting, get_max_setting_chars
from statemachine.commands.jobs import CompleteJob, FailJob, RenewJobs, ReportJob, RestartJob
from statemachine.commands.work import AddWork, AddWork4, ClaimWork, PlaceWork, RunCommand
from statemachine.secret_values import find_secret_ids, parse_reference, replace_secret_fields
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import BRACES
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.types import MAX_TEXT_CHARS

#: Finding the unused values takes a scan of all work items.
DELETION_INTERVAL_MS = 3_600_000

#: Commands without secret values, which are so frequent that the call of `conceal_command` is worth avoiding.
FREQUENT_PUBLIC_COMMANDS = frozenset({AddWork, AddWork4, PlaceWork, ClaimWork, ReportJob, RenewJobs, CompleteJob})

_WRAPPERS = (IdempotentCommand, SignedCommand, AttributedCommand)
_PLACEHOLDERS_ONLY = re.compile(r"(?:\{\w+\})*")


def conceal_command(txn: Txn, command: Command) -> Command:
    """Store the secret values of a command and return it with references. Return the same object if it has none."""
    if type(command) is RunCommand:
        variables = _conceal_variables(txn, command.env)
        return command if variables == command.env else replace(command, env=variables)
    if type(command) is ChangeSetting:
        text = _conceal_setting(txn, command.name, command.value)
        if len(text) > get_max_setting_chars(txn.cluster.feature_level):
            text = "null"  # A follower could not decode the longer command. Every replica refuses this one.
        return command if text == command.value else replace(command, value=text)
    if type(command) is FailJob or type(command) is RestartJob:
        error = mask_error_of_job(txn.state, command.job, command.error)
        return command if error == command.error else replace(command, error=error)
    if isinstance(command, _WRAPPERS):
        inner_command = conceal_command(txn, command.command)
        return command if inner_command is command.command else replace(command, command=inner_command)
    return command


def conceal_stored_values(txn: Txn) -> None:
    """Replace the values that the rows of earlier feature levels contain. The settings keep their versions."""
    for name, setting in sorted(txn.settings.rows.items()):
        if (text := _conceal_setting(txn, name, setting.value)) != setting.value:
            txn.settings.change(name, value=text)
    for name, pinned in sorted(txn.pinned_templates.rows.items()):
        if (text := _conceal_setting(txn, f"template/{pinned.source}", pinned.value)) != pinned.value:
            txn.pinned_templates.change(name, value=text)
    commands = {name: item.command for name, item in txn.work.rows.items() if item.command and item.command.env}
    for name, command in sorted(commands.items()):
        txn.work.change(name, command=replace(command, env=_conceal_variables(txn, command.env)))
    mask_stored_errors(txn)


def delete_unused_secrets(state: State) -> None:
    if not state.secrets:
        return
    texts = chain(
        (setting.value for setting in state.settings.values()),
        (pinned.value for pinned in state.pinned_templates.values()),
        (text for item in state.work.values() if item.command for text in item.command.env.values()),
    )
    state.secrets.keep_only(find_secret_ids(texts))


def _conceal_setting(txn: Txn, name: str, text: str) -> str:
    """Return a setting's JSON with references. The setting need not be valid, since followers get refused commands."""
    is_template = name.startswith("template/")
    if not (is_template or name == "autoscaling") or settings_codec.nesting_depth(text) > settings_codec.MAX_DEPTH:
        return text
    try:
        settings_codec.check_decoder_depth(text)
        data = msgspec.json.decode(text, type=dict[str, object])
    except msgspec.MsgspecError, RecursionError:
        return text
    concealed_data = dict(data)
    conceal_value = _conceal_template_value if is_template else _conceal_literal_value
    replace_secret_fields(concealed_data, lambda value: conceal_value(txn, value))
    return text if concealed_data == data else msgspec.json.encode(concealed_data).decode()


def _conceal_variables(txn: Txn, variables: Mapping[str, str]) -> dict[str, str]:
    references = {name: _conceal_literal_value(txn, value) for name, value in sorted(variables.items())}
    return {name: references[name] for name in variables}


def _conceal_literal_value(txn: Txn, value: str) -> str:
    return value if not value or parse_reference(value) else txn.state.secrets.add_value(value, txn.index)


def _conceal_template_value(txn: Txn, value: str) -> str:
    if _PLACEHOLDERS_ONLY.fullmatch(value) or parse_reference(value):
        return value
    placeholders = dict.fromkeys(match[0] for match in BRACES.finditer(value) if match[1])
    return "".join((_conceal_literal_value(txn, value), *placeholders))[:MAX_TEXT_CHARS]

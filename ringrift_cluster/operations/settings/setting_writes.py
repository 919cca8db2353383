"""Validates the settings in requests, and builds the commands that replace or remove them."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

import msgspec

from executors.engines.learner_checks import describe_invalid_value, normalize_values
from executors.jobs import templates
from ringrift_cluster.config.prices import normalize_machine_price
from ringrift_cluster.config.ssh_addresses import parse_host_address
from ringrift_cluster.controllers import work_defaults
from ringrift_cluster.fleet import inventory
from ringrift_cluster.operations.cluster.feature_levels import require_feature_level_for_setting
from ringrift_cluster.operations.configs.config_warnings import list_config_warnings
from ringrift_cluster.operations.configs.replaced_configs import prepare_replacement
from ringrift_cluster.operations.lookups import decode_stored_setting
from ringrift_cluster.operations.projects import versions
from ringrift_cluster.operations.settings import setting_names
from ringrift_cluster.operations.settings.hidden_fields import restore_hidden_fields
from ringrift_cluster.operations.settings.secret_references import refuse_references
from ringrift_cluster.projects.setting_changes import AUTOMATIC_AUTHORS
from ringrift_cluster.protocol.decoding import decode_untyped_json, decode_written_setting
from ringrift_cluster.protocol.fleet import MachineChange
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.settings import Change, SettingRemoval
from ringrift_cluster.protocol.trials import Try
from ringrift_cluster.protocol.unit_fields import parse_units
from ringrift_cluster.protocol.work import explain_unused_gpu_memory
from statemachine.commands.cluster import ChangeSetting
from statemachine.errors import UNDECODABLE, Code
from statemachine.settings import Artifacts, Autoscaling, Host, Machine
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.projects import ProjectVersions
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.types import Needs


class PreparedWrite(NamedTuple):
    command: ChangeSetting
    value: msgspec.Struct
    warnings: list[str]
    #: The warnings about the differences from the stored value, which has the version `compared_version`.
    change_warnings: list[str]
    compared_version: int


def prepare_write(
    state: State, name: str, change: Change, controllers: Collection[str], client_level: int
) -> PreparedWrite:
    """Return the command that replaces a setting, with its warnings. Raises Problem.

    `state` must be current: a comparison with an outdated config would fix sizes that the request does not change.
    """
    setting, key = state.settings.get(name), name.partition("/")[2]
    if reason := setting_names.explain_misspelled_name(name, controllers):
        cleanup = f"; `ringrift-node settings remove {name}` removes the stored setting" if setting else ""
        raise Problem(Code.INVALID, reason + cleanup)
    stored_value = decode_stored_setting(state, name)
    try:
        text = restore_hidden_fields(state, name, bytes(change.value).decode(), client_level)
        value = decode_written_setting(name, _normalize_machine_price_in_json(name, text), stored_value)
    except ValueError as error:
        raise Problem(Code.INVALID, str(error)) from None
    change_warnings: list[str] = []
    # The registration of a project sends measured initial sizes, which no user has chosen.
    if change.by not in AUTOMATIC_AUTHORS:
        match value:
            case Template():
                value = msgspec.structs.replace(value, defaults=normalize_values(value.argv, value.defaults))
            case Artifacts():
                _refuse_copies_per_holder(state, value)
            case GameConfig():
                value, change_warnings = prepare_replacement(state, key, value, change.expected_version)
    reason = setting_names.explain_misspelled_work_or_file_type(state, name, value)
    if reason := reason or _explain_invalid_value(state, name, value, stored_value):
        raise Problem(Code.INVALID, f"setting {name}: {reason}")
    require_feature_level_for_setting(state, name, value)
    command = ChangeSetting(name, settings_codec.encode(value), change.expected_version, change.by)
    warnings = list_config_warnings(state, key, value) if isinstance(value, GameConfig) else []
    return PreparedWrite(command, value, warnings, change_warnings, setting.version if setting else 0)


def _explain_invalid_value(state: State, name: str, value: msgspec.Struct, stored_value: msgspec.Struct | None) -> str:
    """Return why a value is refused although the state machine would store it, or an empty string."""
    key = name.partition("/")[2]
    match value:
        case Autoscaling():
            refuse_references(f"setting {name}: provider", value.provider)
        case Template():
            refuse_references(f"setting {name}: env", value.env.values())
            return _explain_invalid_template(value, stored_value.needs if isinstance(stored_value, Template) else None)
        case Host():
            try:
                parse_host_address(value)
            except ValueError as error:
                return str(error)
        case GameConfig():
            return work_defaults.describe_invalid_stage_params(state, value, state.stored_configs.get(key))
        case ProjectVersions():
            return versions.explain_invalid_version_list_change(state, key, value)
    return ""


def _explain_invalid_template(template: Template, stored_needs: Needs | None) -> str:
    # The state machine validates a template's fields, but only the executor code can check that it is runnable.
    if errors := templates.find_template_errors(template):
        return "; ".join(errors)
    is_vram_changed = (template.needs or Needs()).vram_bytes != (stored_needs or Needs()).vram_bytes
    if is_vram_changed and (reason := explain_unused_gpu_memory(template.needs)):
        return reason
    reason = describe_invalid_value(template.argv, template.defaults)
    return f"the default of {reason}" if reason else ""


def _refuse_copies_per_holder(state: State, value: Artifacts) -> None:
    if value.copies_per_holder not in (Artifacts().copies_per_holder, state.artifact_rules.copies_per_holder):
        raise Problem(
            Code.INVALID,
            f"copies_per_holder={value.copies_per_holder} has no effect, because a node sends a file to every node "
            "that requests it; omit it, and limit a node's bandwidth with its transfer_bytes_per_s",
        )


def _normalize_machine_price_in_json(name: str, text: str) -> str:
    """Return a setting's JSON with a machine's price in the stored form. Raises ValueError."""
    if not name.startswith("machine/") or not isinstance(value := decode_untyped_json(text.encode()), dict):
        return text
    try:
        return msgspec.json.encode(normalize_machine_price(value)).decode()
    except ValueError as error:
        raise ValueError(f"setting {name}: {error}") from None


def plan_removal(state: State, request: SettingRemoval, controllers: Collection[str]) -> ChangeSetting:
    name = request.name
    group, _, key = name.partition("/")
    if group in ("config", "project", "template") and key:
        raise Problem(Code.INVALID, f"cannot remove {name!r} alone; run `ringrift-node {group}s delete {key}`")
    if not name.startswith("controller/"):
        message = (
            f"cannot remove {name!r}: only controller/NAME settings can be removed; change it or set enabled=false"
        )
        raise Problem(Code.INVALID, f"{message}; to remove a machine, use `ringrift-node fleet remove`")
    if name not in state.settings and (reason := setting_names.explain_misspelled_name(name, controllers)):
        raise Problem(Code.NOT_FOUND, reason)
    return ChangeSetting(name=name, value="", by=request.by)


def plan_machine_change(state: State, change: MachineChange, by: str, client_level: int) -> ChangeSetting:
    name, value = f"{inventory.PREFIX}{change.name}", ""
    if change.machine is not None:
        try:
            parse_units(change.machine, Machine, stored=decode_stored_setting(state, name))
        except ValueError as error:
            raise Problem(Code.INVALID, f"setting {name}: {error}") from None
        value = restore_hidden_fields(state, name, settings_codec.encode(change.machine), client_level)
    return ChangeSetting(name, value, change.expected_version, by)


def decode_trial_template(body: Try) -> Template:
    """Decode the job template in the request. Raises Problem if it is invalid."""
    try:
        template = decode_written_setting("template/tried", bytes(body.template).decode())
    except (ValueError, *UNDECODABLE) as error:
        raise Problem(Code.INVALID, f"invalid template: {error}") from None
    assert isinstance(template, Template)  # Settings under `template/` always decode to a Template.
    refuse_references("the template's env", template.env.values())
    return template

"""Applies the rules for changed values to a request that replaces a whole config or template."""

from __future__ import annotations

from typing import Any, NamedTuple

import msgspec

from executors.engines.learner_checks import normalize_values
from ringrift_cluster.controllers.work_defaults import list_unused_names
from ringrift_cluster.operations.configs import config_depth, config_sizes
from ringrift_cluster.operations.configs.config_changes import decode_config
from ringrift_cluster.operations.configs.config_parameters import ConfigParameters, flatten_config
from ringrift_cluster.operations.configs.config_warnings import list_changed_value_warnings, list_pacing_warnings
from ringrift_cluster.operations.configs.ineffective_values import refuse_ineffective_values
from ringrift_cluster.projects.setting_changes import AUTOMATIC_AUTHORS
from ringrift_cluster.protocol import setting_fields
from ringrift_cluster.protocol.configs import ChangedValue
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.settings import Change
from statemachine.errors import Code
from statemachine.settings import Artifacts
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template
from statemachine.state import State


class PreparedWrite(NamedTuple):
    value: msgspec.Struct
    warnings: list[str]
    #: The version of the stored setting to which the warnings refer.
    compared_version: int = 0


def prepare_write(state: State, name: str, value: msgspec.Struct, change: Change) -> PreparedWrite:
    """Return the value to store for a setting, and the warnings about its differences from the stored value.

    Raises Problem if one of the differences is a mistake.
    """
    if change.by in AUTOMATIC_AUTHORS:
        # The registration of a project sends measured initial sizes, which no user has chosen.
        return PreparedWrite(value, [])
    if isinstance(value, Template):
        defaults = normalize_values(value.argv, value.defaults)
        return PreparedWrite(msgspec.structs.replace(value, defaults=defaults), [])
    if isinstance(value, Artifacts):
        _refuse_copies_per_holder(state, value)
    if not isinstance(value, GameConfig):
        return PreparedWrite(value, [])
    return _prepare_config_write(state, name, value, change.expected_version)


def _refuse_copies_per_holder(state: State, value: Artifacts) -> None:
    if value.copies_per_holder not in (Artifacts().copies_per_holder, state.artifact_rules.copies_per_holder):
        raise Problem(
            Code.INVALID,
            f"copies_per_holder={value.copies_per_holder} has no effect, because a node sends a file to every node "
            "that requests it; omit it, and limit a node's bandwidth with its transfer_bytes_per_s",
        )


def _prepare_config_write(state: State, name: str, value: GameConfig, expected_version: int) -> PreparedWrite:
    key = name.removeprefix("config/")
    config = _normalize_job_parameters(state, key, value)
    setting = state.settings.get(name)
    if setting is None:
        return PreparedWrite(config, [])
    stored_config = decode_config(key, setting.value)
    config = config_sizes.fix_changed_sizes(stored_config, config)
    config = config_depth.fix_changed_depth(stored_config, config)
    # A request for another version ends in a conflict, and its differences from this version mean nothing.
    if expected_version in (-1, setting.version):
        _refuse_mistaken_changes(state, stored_config, config)
    return PreparedWrite(config, _list_warnings(state, stored_config, config), setting.version)


def _normalize_job_parameters(state: State, key: str, config: GameConfig) -> GameConfig:
    data = msgspec.json.decode(settings_codec.encode_all_fields(config), type=dict[str, Any])
    for path, value in flatten_config(data).items():
        parent = setting_fields.find_parent_object(data, path)
        if parent is not None and isinstance(value, str):
            parent[path.rpartition(".")[2]] = setting_fields.normalize_job_parameter(data, path, value, state.template)
    return decode_config(key, msgspec.json.encode(data).decode())


def _refuse_mistaken_changes(state: State, old: GameConfig, new: GameConfig) -> None:
    """Apply the checks of `configs set` to the values that differ, without those that a stage only inherits."""
    old_data, new_data = (msgspec.json.decode(settings_codec.encode_all_fields(config)) for config in (old, new))
    old_texts, new_texts = (ConfigParameters(state, config).texts for config in (old, new))
    changed_values = {
        path: value for path, value in flatten_config(new_data).items() if old_texts.get(path) != new_texts.get(path)
    }
    for path, value in changed_values.items():
        try:
            if path in old_texts:
                setting_fields.reject_default_for_number(old_data, path, value, state.template)
        except ValueError as error:
            raise Problem(Code.INVALID, str(error)) from None
    refuse_ineffective_values(state, new, changed_values)


def _list_warnings(state: State, old: GameConfig, new: GameConfig) -> list[str]:
    old_texts = ConfigParameters(state, old).texts
    new_texts = ConfigParameters(state, new).texts
    changes = [
        ChangedValue(path, old_texts.get(path), text) for path, text in new_texts.items() if old_texts.get(path) != text
    ]
    return [
        *list_changed_value_warnings(state, new, changes),
        *list_pacing_warnings(state, old, new),
        *config_sizes.list_automatic_size_warnings(old, new),
        *config_depth.list_depth_warnings(new, [change.path for change in changes]),
        *_list_new_parameter_warnings(state, old, new),
    ]


def _list_new_parameter_warnings(state: State, old: GameConfig, new: GameConfig) -> list[str]:
    """Return a warning for each added parameter that the template of its stage does not use."""
    warnings = []
    for stage_name, stage in new.stages.items():
        template = state.template(stage.template)
        if template is None:
            continue
        old_params = old.stages[stage_name].params if stage_name in old.stages else {}
        added_names = sorted(stage.params.keys() - old_params.keys())
        for name in list_unused_names(template, added_names):
            problem = setting_fields.explain_unused_template_parameter(name, stage.template, template)
            if problem:
                warnings.append(f"{name} has no effect on {stage_name} unless its program reads spec.json: {problem}")
    return warnings

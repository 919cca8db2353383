"""Applies the rules of `configs set` to a request that replaces a whole config."""

from __future__ import annotations

import msgspec

from ringrift_cluster.controllers.work_defaults import list_unused_names
from ringrift_cluster.operations.configs import config_depth, config_sizes
from ringrift_cluster.operations.configs.config_changes import (
    convert_to_plain_data,
    decode_config,
    review_config_change,
)
from ringrift_cluster.operations.configs.config_parameters import ConfigParameters
from ringrift_cluster.protocol import setting_fields
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code
from statemachine.settings.branches import flatten_config
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State


def prepare_replacement(
    state: State, key: str, value: GameConfig, expected_version: int
) -> tuple[GameConfig, list[str]]:
    """Return the config to store, and the warnings about its differences from the stored one. Raises Problem."""
    config = _normalize_job_parameters(state, key, value)
    setting = state.settings.get(f"config/{key}")
    if setting is None:
        return config, []
    stored_config = decode_config(key, setting.value)
    config = config_sizes.fix_changed_sizes(stored_config, config)
    config = config_depth.fix_changed_depth(stored_config, config)
    if expected_version not in (-1, setting.version):
        return config, []  # The request ends in a conflict, so its differences from this version mean nothing.
    _, warnings = review_config_change(state, stored_config, config, _list_changed_paths(state, stored_config, config))
    warnings += config_sizes.list_automatic_size_warnings(stored_config, config)
    return config, warnings + _list_new_parameter_warnings(state, stored_config, config)


def _normalize_job_parameters(state: State, key: str, config: GameConfig) -> GameConfig:
    data = convert_to_plain_data(config)
    for path, value in flatten_config(data).items():
        parent = setting_fields.find_parent_object(data, path)
        if parent is not None and isinstance(value, str):
            parent[path.rpartition(".")[2]] = setting_fields.normalize_job_parameter(data, path, value, state.template)
    return decode_config(key, msgspec.json.encode(data).decode())


def _list_changed_paths(state: State, old: GameConfig, new: GameConfig) -> list[str]:
    """Return the paths that differ, without those that a stage only inherits. Raises Problem for a mistaken value."""
    old_data, new_data = convert_to_plain_data(old), convert_to_plain_data(new)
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
    return list(changed_values)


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

"""Turns requests to create, change or resume a config into validated commands."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from executors.text.suggestions import known_names_hint
from ringrift_cluster.controllers import work_defaults
from ringrift_cluster.operations.configs import (
    config_depth,
    config_limits,
    config_sizes,
    learner_values,
    trainer_resources,
)
from ringrift_cluster.operations.configs.config_parameters import ConfigParameters
from ringrift_cluster.operations.configs.config_warnings import (
    list_changed_value_warnings,
    list_config_warnings,
    list_pacing_warnings,
)
from ringrift_cluster.operations.configs.ineffective_values import refuse_ineffective_values
from ringrift_cluster.operations.lookups import build_unknown_config_error
from ringrift_cluster.projects.setting_changes import AUTOMATIC_AUTHORS
from ringrift_cluster.protocol import setting_fields
from ringrift_cluster.protocol.configs import LIMIT_NAMES, ChangedValue, ConfigChange, ConfigResumption, NewConfig
from ringrift_cluster.protocol.decoding import decode_setting
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.unit_fields import parse_units
from statemachine.commands.configs import ChangeConfig, NewLimit, ResumeConfig
from statemachine.errors import Code
from statemachine.schema.cluster import Setting
from statemachine.settings import codec as settings_codec
from statemachine.settings.automatic_sizes import FIXED_SIZES, SIZE_NAMES, list_sizes_of_paths
from statemachine.settings.branches import apply_config_overrides, build_branch_config
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State


class PreparedChange(NamedTuple):
    command: ChangeConfig
    values: list[ChangedValue]
    warnings: list[str]

    @property
    def has_effect(self) -> bool:
        # A limit starts counting again even if its amount is the same.
        return any(
            value.old != value.new or (value.new and value.path in LIMIT_NAMES.values()) for value in self.values
        )


class _Edit(NamedTuple):
    config: GameConfig
    #: The requested values, as JSON by field path.
    overrides: dict[str, str]
    values: list[ChangedValue]
    warnings: list[str]


def require_config_setting(state: State, key: str) -> Setting:
    """Return the setting of a config. Raises Problem if `key` is unknown or names a branch."""
    if (branch := state.branches.get(key)) is not None:
        parent = branch.spec.parent
        text = f"{key} is an experiment branch, which has the settings, the pause and the limits of {parent}"
        raise Problem(Code.INVALID, f"{text}; specify {parent}, or see `ringrift-node branch --help`")
    setting = state.settings.get(f"config/{key}")
    if setting is None:
        raise build_unknown_config_error(key, [name for name in state.configs() if name not in state.branches])
    return setting


def decode_config(key: str, text: str) -> GameConfig:
    """Decode the JSON text of a config's setting. Raises Problem."""
    try:
        config = decode_setting(f"config/{key}", text)
    except ValueError as error:
        raise Problem(Code.INVALID, str(error)) from None
    assert isinstance(config, GameConfig)  # Every `config/` setting decodes to this type.
    return config


def list_overrides(state: State, key: str) -> dict[str, str]:
    """Return the individually set values that no later write to the setting has replaced."""
    control = state.config_controls.get(key)
    if control is None or not control.overrides:
        return {}
    data = convert_to_plain_data(decode_config(key, state.settings[f"config/{key}"].value))
    return {path: text for path, text in control.overrides.items() if _encode_field(data, path) == text}


def follows_project(state: State, key: str) -> bool:
    """Return whether a config's setting differs from its project's definition only by the recorded overrides."""
    setting, control = state.settings[f"config/{key}"], state.config_controls.get(key)
    return setting.by in AUTOMATIC_AUTHORS or (control is not None and control.tracked_version == setting.version)


def prepare_change(state: State, body: ConfigChange) -> PreparedChange:
    """Return the command that sets a config's values, unless its setting changes in the meantime. Raises Problem."""
    key = body.config
    setting = require_config_setting(state, key)
    if not body.values and not body.clear_overrides:
        raise Problem(Code.INVALID, "no value is given; specify a name and its new value, such as epochs=5")
    limits, values = config_limits.split_limits_from_values(body.values)
    edit = _edit_config(state, key, decode_config(key, setting.value), values)
    version = setting.version if body.expected_version < 0 else body.expected_version
    overrides = None
    if body.clear_overrides:
        overrides = edit.overrides
    elif follows_project(state, key):
        overrides = _merge_overrides(list_overrides(state, key), decode_config(key, setting.value), edit)
    return _build_command(state, key, edit, limits, version, overrides, body.by)


def _merge_overrides(earlier_overrides: Mapping[str, str], old: GameConfig, edit: _Edit) -> dict[str, str]:
    """Return the values that an update of the project keeps. It must not fix a size that has become automatic."""
    training = edit.config.training
    overrides = {
        path: text
        for path, text in {**earlier_overrides, **edit.overrides}.items()
        if path not in SIZE_NAMES or not training.is_automatic(SIZE_NAMES[path])
    }
    sizes_of_project = set(old.training.fixed_sizes).difference(list_sizes_of_paths(earlier_overrides))
    if FIXED_SIZES in overrides or any(map(training.is_automatic, sizes_of_project)):
        overrides[FIXED_SIZES] = _encode_field(convert_to_plain_data(edit.config), FIXED_SIZES)
    return overrides


def prepare_creation(state: State, body: NewConfig) -> PreparedChange:
    """Return the command that creates a config, unless one of that name exists by then. Raises Problem."""
    key = body.config
    # Dots are excluded because they separate an experiment branch from its config.
    if len(key) > settings_codec.MAX_KEY or not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_-]*", key):
        expected = f"up to {settings_codec.MAX_KEY} letters, digits, hyphens and underscores, such as hex7"
        raise Problem(Code.INVALID, f"invalid config name {key!r}: expected {expected}")
    if bool(body.copy_of) == (body.setting is not None):
        raise Problem(Code.INVALID, "specify exactly one of `copy_of` and `setting`")
    if body.copy_of:
        # Like a branch, the copy tells its programs to play the original's game.
        config = build_branch_config(body.copy_of, require_config_setting(state, body.copy_of).value, {})
    else:
        try:
            setting = parse_units(body.setting, GameConfig)
        except ValueError as error:
            raise Problem(Code.INVALID, f"setting config/{key}: {error}") from None
        config = decode_config(key, msgspec.json.encode(setting).decode())
    _require_templates(state, {stage.template for stage in config.stages.values()})
    limits, values = config_limits.split_limits_from_values(body.values)
    return _build_command(state, key, _edit_config(state, key, config, values), limits, 0, None, body.by)


def _build_command(
    state: State,
    key: str,
    edit: _Edit,
    limits: tuple[NewLimit, ...],
    version: int,
    overrides: dict[str, str] | None,
    by: str,
) -> PreparedChange:
    command = ChangeConfig(key, settings_codec.encode(edit.config), version, overrides, limits, by)
    values = [*edit.values, *config_limits.describe_limit_changes(state, key, limits)]
    return PreparedChange(command, values, [*edit.warnings, *config_limits.check_limits(state, key, limits)])


def _edit_config(state: State, key: str, config: GameConfig, values: Mapping[str, Any]) -> _Edit:
    """Apply values that are given by name. Raises Problem if one of them is unknown, ambiguous or invalid."""
    parameters = ConfigParameters(state, config)
    values_by_path: dict[str, Any] = {}
    paths_by_name = {name: parameters.resolve_name(key, name) for name in values}
    for name, value in values.items():
        path = paths_by_name[name]
        if path in values_by_path:
            raise Problem(Code.INVALID, f"{path} is given twice; specify it once")
        is_list = isinstance(parameters.values.get(path), list) and isinstance(value, str) and not value.startswith("[")
        values_by_path[path] = [part.strip() for part in value.split(",") if part.strip()] if is_list else value
    requested_paths = list(values_by_path)
    values_by_path = config_depth.resolve_auto_depth(state, key, config, parameters, values_by_path)
    auto_paths = config_sizes.list_paths_set_to_auto(values_by_path)
    values_by_path = {path: value for path, value in values_by_path.items() if path not in auto_paths}
    values_by_path = learner_values.complete_values(parameters, values_by_path)
    values_by_path |= config_sizes.choose_implied_values(state, key, config, values_by_path, auto_paths)
    data = convert_to_plain_data(config)
    for path, value in values_by_path.items():
        setting_fields.copy_inherited_needs(data, path, state.template)
        try:
            setting_fields.reject_default_for_number(data, path, value, state.template)
            setting_fields.change_field(f"config/{key}", data, path, value)
        except ValueError as error:
            raise Problem(Code.INVALID, str(error)) from None
    data = convert_to_plain_data(decode_config(key, msgspec.json.encode(data).decode()))
    # A stage's requirements replace those of its template as a whole, so they are also recorded as a whole.
    override_paths = (re.sub(r"(?<=\.needs)\.\w+$", "", path) for path in values_by_path)
    overrides = {path: _encode_field(data, path) for path in override_paths}
    # This also removes the schedules that would override the new values.
    new_config = decode_config(key, apply_config_overrides(msgspec.json.encode(data).decode(), overrides))
    earlier_paths = list_overrides(state, key) if state.config(key) else {}
    new_config = config_sizes.update_fixed_sizes(key, config, new_config, auto_paths, earlier_paths)
    if trainer_overrides := trainer_resources.derive_trainer_overrides(state, config, new_config, values_by_path):
        new_config = decode_config(key, apply_config_overrides(settings_codec.encode(new_config), trainer_overrides))
        new_data = convert_to_plain_data(new_config)
        overrides = {path: _encode_field(new_data, path) for path in overrides}
    old_templates, new_templates = (
        {stage.template for stage in entry.stages.values()} for entry in (config, new_config)
    )
    _require_templates(state, new_templates - old_templates)
    if reason := work_defaults.describe_invalid_stage_params(state, new_config, state.stored_configs.get(key)):
        raise Problem(Code.INVALID, reason)
    changes, warnings = review_config_change(state, config, new_config, requested_paths)
    changes = config_sizes.describe_size_changes(config, new_config, changes, parameters.texts)
    return _Edit(new_config, overrides, changes, [*warnings, *list_config_warnings(state, key, new_config)])


def review_config_change(
    state: State, old: GameConfig, new: GameConfig, requested_paths: Sequence[str]
) -> tuple[list[ChangedValue], list[str]]:
    """Return the requested and the changed values, and their warnings. Raises Problem if a change has no effect."""
    old_texts, new_texts = ConfigParameters(state, old).texts, ConfigParameters(state, new).texts
    refuse_ineffective_values(
        state, new, [path for path in requested_paths if old_texts.get(path) != new_texts.get(path)]
    )
    changed_paths = [path for path, text in old_texts.items() if new_texts.get(path) != text]
    changes = [
        ChangedValue(path, old_texts.get(path), new_texts.get(path))
        for path in dict.fromkeys([*requested_paths, *changed_paths])
    ]
    return changes, [
        *list_changed_value_warnings(state, new, changes),
        *list_pacing_warnings(state, old, new),
        *config_depth.list_depth_warnings(new, requested_paths),
    ]


def _require_templates(state: State, names: set[str]) -> None:
    if unknown_names := names - state.templates().keys():
        name = min(unknown_names)
        raise Problem(Code.INVALID, f"the template {name!r} does not exist{known_names_hint(name, state.templates())}")


def convert_to_plain_data(config: GameConfig) -> dict[str, Any]:
    return msgspec.json.decode(settings_codec.encode_all_fields(config), type=dict[str, Any])


def _encode_field(data: dict[str, Any], path: str) -> str:
    parent = setting_fields.find_parent_object(data, path) or {}
    return msgspec.json.encode(parent.get(path.rpartition(".")[2]), order="sorted").decode()


def require_training_pipeline(state: State, key: str) -> None:
    require_config_setting(state, key)
    if state.configs()[key].evaluation_only:
        raise Problem(Code.INVALID, f"{key} only plays tests, so it has no training pipeline to pause or resume")


def prepare_resumption(state: State, request: ConfigResumption) -> tuple[ResumeConfig, list[ChangedValue], list[str]]:
    """Return the command that resumes a config, the changes of its limits, and the warnings. Raises Problem."""
    key = request.config
    limits, other_values = config_limits.split_limits_from_values(request.limits)
    if other_values:
        raise Problem(Code.INVALID, f"unknown limit {min(other_values)!r}; expected {', '.join(LIMIT_NAMES.values())}")
    require_training_pipeline(state, key)
    warnings = config_limits.check_limits(state, key, limits)
    if state.cluster.paused:
        warnings.append("no job starts while the whole cluster is paused; run `ringrift-node resume`")
    values = config_limits.describe_limit_changes(state, key, limits, is_resuming=True)
    return ResumeConfig(key, limits, request.by), values, warnings

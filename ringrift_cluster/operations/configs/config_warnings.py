"""Warns about the changes of a config that are valid, but do not do what the user expects."""

from __future__ import annotations

import shlex
from collections.abc import Collection

from executors.jobs.templates import used_parameter_names
from executors.text.suggestions import known_names_hint
from ringrift_cluster.controllers.training.first_model import read_configured_initial_params, read_first_model_params
from ringrift_cluster.controllers.work_defaults import list_unused_names
from ringrift_cluster.diagnostics.unmet_requirements import describe_unmet_requirements
from ringrift_cluster.operations.configs.config_parameters import is_job_parameter
from ringrift_cluster.operations.configs.trainer_resources import list_kept_memory_warnings, list_trainer_warnings
from ringrift_cluster.projects.requirements import iter_config_stages
from ringrift_cluster.protocol.configs import ChangedValue
from ringrift_cluster.protocol.setting_fields import PARAMS, is_number, list_stage_paths
from statemachine import queries
from statemachine.schema.work import LIVE_WORK, WorkStatus
from statemachine.settings.branches import STEPS, STEPS_SCHEDULE
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State


def list_config_warnings(state: State, key: str, new_config: GameConfig) -> list[str]:
    """Return the warnings for writing the setting of a new or an existing config."""
    warnings = _list_first_model_warnings(state, key, new_config) + list_trainer_warnings(state, key, new_config)
    if old_config := state.stored_configs.get(key):
        warnings += list_kept_memory_warnings(state, old_config, new_config)
        for stage in ("selfplay", "training"):
            old_params, new_params = (getattr(config, stage).stage.params for config in (old_config, new_config))
            changed_names = [name for name, value in new_params.items() if value != old_params.get(name)]
            warnings += _list_override_warnings(key, new_config, stage, changed_names)
    return warnings


def _list_first_model_warnings(state: State, key: str, new_config: GameConfig) -> list[str]:
    config = state.config(key)
    if config is None or not (reason := _explain_why_first_model_is_fixed(state, key)):
        return []
    old_values = read_configured_initial_params(state, config)
    used_values = read_first_model_params(state, queries.champion_digest(state, key), config)
    changes = {
        path: value
        for path, value in read_configured_initial_params(state, new_config).items()
        if value not in (old_values.get(path), used_values.get(path))
    }
    if not changes:
        return []
    advice = f"run `ringrift-node branch start {key} NAME {_format_assignments(changes)}`"
    # Without a record of the first model, a branch can be compared only with the parent's setting.
    if restored := {path: old_values[path] for path in changes if path in old_values and path not in used_values}:
        advice = f"run `ringrift-node configs set {key} {_format_assignments(restored)}`, and then {advice}"
    return [f"changing {', '.join(changes)} has no effect on {key}, because {reason}; to train a new network, {advice}"]


def list_changed_value_warnings(state: State, config: GameConfig, changes: Collection[ChangedValue]) -> list[str]:
    """Return the warnings about the parameters and requirements that a request sets. `config` has the new values."""
    warnings = [warning for change in changes if (warning := _describe_doubtful_change(change))]
    return warnings + list_requirement_warnings(state, config, [change.path for change in changes])


def list_requirement_warnings(state: State, config: GameConfig, changed_paths: Collection[str]) -> list[str]:
    warnings: list[str] = []
    stage_paths = {path.partition(".needs.")[0] for path in changed_paths}
    needs_by_stage = [
        (name, state.resource_needs(stage)) for name, path, stage in iter_config_stages(config) if path in stage_paths
    ]
    if needs_by_stage:
        warnings += describe_unmet_requirements(needs_by_stage, list(state.peers.values()))
    return warnings


def _describe_doubtful_change(change: ChangedValue) -> str:
    if not is_job_parameter(change.path) or change.new is None or change.new == change.old:
        return ""
    if change.new == "default":
        return f"{change.path} was not reset; the program now receives the text 'default'"
    if change.old is not None and is_number(change.old) and not is_number(change.new):
        return f"{change.path} was a number, but the program now receives the text {change.new!r}"
    return ""


def list_pacing_warnings(state: State, old: GameConfig, new: GameConfig) -> list[str]:
    if not new.training.is_independent:
        return []
    warnings = []
    if not new.training.is_automatic("window_games") and new.training.games_between > new.training.window_games:
        warnings.append("games_between exceeds the fixed window_games, so training may not read all games")
    template = state.template(new.selfplay.stage.template)
    if not old.training.is_independent and template is not None and (template.project or template.tree):
        warnings.append("the next `ringrift-node projects add` fixes the sizes that ringrift.toml sets")
    return warnings


def list_unused_parameter_warnings(state: State, setting: str, path: str, names: Collection[str]) -> list[str]:
    """Return a warning for each parameter that is written to `path` of a setting, but that its template ignores."""
    template_name = _find_receiving_template_name(state, setting, path)
    template = state.template(template_name)
    if template is None:
        return []
    used_names = sorted(used_parameter_names(template))
    return [
        f"template {template_name!r} does not use {{{name}}}, so the value has no effect unless the program reads "
        f"spec.json{known_names_hint(name, used_names) or '; add the placeholder to its command'}"
        for name in list_unused_names(template, names)
    ]


def list_scheduled_parameter_warnings(state: State, setting: str, path: str, names: Collection[str]) -> list[str]:
    """Return a warning for each parameter that is written to `path` of a setting, but that a schedule overrides."""
    warnings = []
    for key, config in state.configs().items():
        if key in state.branches and setting != f"config/{key}":
            continue  # The warnings for its parent would be repeated.
        for stage, rules in (("selfplay", config.selfplay), ("training", config.training)):
            params_path = f"{stage}.stage.{PARAMS}"
            sources = ((f"config/{key}", params_path), (f"template/{rules.stage.template}", "defaults"))
            if (setting, path) in sources:
                warnings += _list_override_warnings(key, config, stage, names)
    return warnings


def _list_override_warnings(key: str, config: GameConfig, stage: str, names: Collection[str]) -> list[str]:
    warnings = []
    for name in names:
        if schedule := _find_schedule_of_parameter(config, stage, name):
            remedy = f"run `ringrift-node configs set {key} {stage}.stage.{PARAMS}.{name}=VALUE`"
            warnings.append(f"{schedule} of {key} overrides {name}; to use a fixed value instead, {remedy}")
    return warnings


def _find_schedule_of_parameter(config: GameConfig, stage: str, name: str) -> str:
    """Return the path of the field that sets a stage's parameter now or after more games, or "" if there is none."""
    if f"{stage}.stage.{PARAMS}.{name}" == STEPS and config.training.steps_per_thousand_games:
        return f"training.{STEPS_SCHEDULE}"
    schedule = config.training.params_by_games if stage == "training" else config.selfplay.params_by_games
    return f"{stage}.params_by_games" if any(name in params for params in schedule.values()) else ""


def _find_receiving_template_name(state: State, setting: str, path: str) -> str:
    """Return the template that receives the parameters at `path` of a setting, or "" if that has no parameters."""
    group, _, key = setting.partition("/")
    if group == "template" and path == "defaults":
        return key
    config = state.config(key) if group == "config" else None
    if config is None:
        return ""
    for name, stage_path in list_stage_paths(config).items():
        if path == f"{stage_path}.{PARAMS}" or path.startswith(f"{name}.params_by_games."):
            return config.stages[name].template
    return ""


def _explain_why_first_model_is_fixed(state: State, key: str) -> str:
    if queries.champion_digest(state, key):
        return "its first model already exists"
    if any(state.index.count_open_items("initial", key, status) for status in (WorkStatus.PENDING, *LIVE_WORK)):
        return "its first model is already being created, unless that work fails"
    return ""


def _format_assignments(values: dict[str, str]) -> str:
    return shlex.join(f"{path}={value}" for path, value in values.items())

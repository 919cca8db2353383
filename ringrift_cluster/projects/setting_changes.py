"""Computes which cluster settings change when a project is registered, preserving the users' own changes."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from ringrift_cluster.projects.capabilities import ProjectCapabilities
from ringrift_cluster.projects.game_modules import is_game_module_template
from ringrift_cluster.projects.manifest import derive_project_name, hash_checkout_path
from ringrift_cluster.projects.requirements import StageRequirements, iter_config_stages, read_stage_requirements
from ringrift_cluster.protocol.settings import SettingView
from ringrift_cluster.protocol.wire import decode_response
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Stage, Step
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template

#: Authors that write settings automatically. A setting with any other author counts as changed by a user.
AUTOMATIC_AUTHORS = ("adopt", "bootstrap")

#: Maximum length of a project name. It leaves space for the checkout hash within the limit for setting keys.
MAX_PROJECT_NAME_LENGTH = settings_codec.MAX_KEY - 5

Settings = Mapping[str, SettingView]


def _read_setting_group[T](settings: Settings, prefix: str, kind: type[T]) -> dict[str, T]:
    return {
        name.removeprefix(prefix): decode_response(setting.value, kind)
        for name, setting in settings.items()
        if name.startswith(prefix)
    }


def read_distributed_projects(settings: Settings) -> dict[str, ProjectVersions]:
    """Return the projects whose code is distributed to the nodes, by name."""
    return _read_setting_group(settings, "project/", ProjectVersions)


def read_templates(settings: Settings) -> dict[str, Template]:
    return _read_setting_group(settings, "template/", Template)


def find_template(settings: Settings, name: str) -> Template | None:
    row = settings.get(f"template/{name}")
    return decode_response(row.value, Template) if row else None


def find_config(settings: Settings, key: str) -> GameConfig | None:
    row = settings.get(f"config/{key}")
    return decode_response(row.value, GameConfig) if row else None


def read_game_projects(settings: Settings) -> dict[str, ProjectVersions]:
    """Return the projects that hold a user's OpenSpiel game, by name."""
    names = {template.project for template in read_templates(settings).values() if is_game_module_template(template)}
    projects = read_distributed_projects(settings)
    return {name: versions for name, versions in projects.items() if name in names}


def find_active_code_version(settings: Settings, project: str) -> ProjectVersion | None:
    """Return the code version that a project's new jobs run, or None for a new project."""
    versions = read_distributed_projects(settings).get(project)
    return versions.find(versions.selected) if versions else None


def choose_project_name(settings: Settings, checkout: Path) -> str:
    """Return the name of a checkout's project in the cluster, choosing an unused name for a new project."""
    registered = read_distributed_projects(settings)
    games = read_game_projects(settings)  # A game's directory can also be a project of its own.
    directories = {
        name: Path(versions.checkout)
        for name, versions in registered.items()
        if versions.checkout and name not in games
    }
    for name, directory in directories.items():
        if directory == checkout:
            return name
    for name, directory in directories.items():
        if os.path.realpath(directory) == os.path.realpath(checkout):
            return name
    name = derive_project_name(checkout)[:MAX_PROJECT_NAME_LENGTH]
    return f"{name}-{hash_checkout_path(checkout)}" if name in registered else name


def find_original_checkout_path(settings: Settings, project: str, checkout: Path) -> Path:
    """Return the checkout from which a project was first registered, or `checkout` for a new project."""
    versions = read_distributed_projects(settings).get(project)
    return Path(versions.checkout) if versions is not None and versions.checkout else checkout


def is_registered_in_place(settings: Settings, checkout: Path) -> bool:
    """Check whether a checkout is registered in place, so that its jobs use a directory that exists on each node."""
    return any(template.tree == str(checkout) for template in read_templates(settings).values())


def list_project_game_configs(settings: Settings, project: str) -> list[str]:
    """Return the game configs that use a project's job templates."""
    templates = {name for name, template in read_templates(settings).items() if template.project == project}
    configs = _read_setting_group(settings, "config/", GameConfig)
    return [key for key, config in configs.items() if config.initial.template in templates]


def read_project_requirements(settings: Settings, project: str) -> list[StageRequirements]:
    """Return the requirements of each stage of the game configs that use a project's job templates."""
    values = {name: setting.value for name, setting in settings.items()}
    return read_stage_requirements(values, list_project_game_configs(settings, project))


def find_gpu_choice_of_project(settings: Settings, project: str) -> bool | None:
    """Return True if a stage runs on GPUs, False if all GPU requirements were removed, and None if there are none."""
    stages = [
        entry for entry in read_project_requirements(settings, project) if entry.needs.gpus or entry.declared.gpus
    ]
    return any(entry.needs.gpus for entry in stages) if stages else None


def find_templates_of_other_projects(settings: Settings, own: Collection[str], keys: Collection[str]) -> set[str]:
    """Return the templates that configs other than `keys` use and that belong to a checkout or project not in `own`."""
    configs = [
        config for key, config in _read_setting_group(settings, "config/", GameConfig).items() if key not in keys
    ]
    used = {stage.template for config in configs for _, _, stage in iter_config_stages(config)}
    templates = read_templates(settings)
    return {name for name, entry in templates.items() if name in used and (entry.tree or entry.project) not in own}


def find_changed_settings(settings: Settings, wanted: Mapping[str, Raw]) -> dict[str, list[str]]:
    """Return the settings that differ from `wanted`, each with its field differences (empty for a new setting)."""
    changes: dict[str, list[str]] = {}
    for name, value in wanted.items():
        if name not in settings:
            changes[name] = []
            continue
        current_fields = _decode_setting_fields(name, settings[name].value)
        wanted_fields = _decode_setting_fields(name, value)
        if differences := list(_describe_field_differences(current_fields, wanted_fields)):
            changes[name] = differences
    return changes


def find_registered_config(settings: Settings, key: str, wanted: GameConfig) -> GameConfig | None:
    """Return the cluster's current config for `key` if it uses the same initial template as `wanted`."""
    config = find_config(settings, key)
    return config if config and config.initial.template == wanted.initial.template else None


def choose_job_replacement(settings: Settings, key: str, wanted: GameConfig) -> GameConfig:
    """Enable `replace_jobs` in a new config. An existing config keeps its value, as its jobs may share files."""
    if registered := find_registered_config(settings, key, wanted):
        return replace(wanted, replace_jobs=registered.replace_jobs)
    return replace(wanted, replace_jobs=True)


def infer_capabilities_from_settings(
    settings: Settings, configs: Mapping[str, GameConfig | None]
) -> dict[str, ProjectCapabilities]:
    """Reconstruct the capabilities that were detected when the given configs were last registered."""
    templates = {key: find_template(settings, config.gate.stage.template) for key, config in configs.items() if config}
    seats = {key: template.seats_a if template else None for key, template in templates.items()}
    return {
        key: ProjectCapabilities(baselines=config.gate.baselines, seats_match_results=seats[key] is not None)
        for key, config in configs.items()
        if config
    }


def was_setting_modified_by_user(name: str, settings: Settings, wanted: Mapping[str, Raw]) -> bool:
    """Check whether a user has changed a setting since the project was registered.

    Return False for a config that uses another initial template, because such a config is replaced entirely.
    """
    setting = settings.get(name)
    if setting is None or setting.by in AUTOMATIC_AUTHORS:
        return False
    old, new = msgspec.json.decode(setting.value), msgspec.json.decode(wanted[name])
    return not name.startswith("config/") or bool(old["initial"]["template"] == new["initial"]["template"])


def add_new_stages_to_configs(settings: Settings, wanted: Mapping[str, Raw]) -> dict[str, SettingView]:
    """Return the user-modified configs, extended with the stages that the project has added since.

    A stage is new if the cluster does not have its template yet, so no user can have removed it on purpose.
    """
    extended_settings: dict[str, SettingView] = {}
    for name, value in wanted.items():
        if not name.startswith("config/") or not was_setting_modified_by_user(name, settings, wanted):
            continue
        setting, new = settings[name], decode_response(value, GameConfig)
        old = decode_response(setting.value, GameConfig)
        extended = replace(
            old,
            steps=_insert_new_pipeline_stages(old.steps, new.steps, settings),
            after_training=_insert_new_pipeline_stages(old.after_training, new.after_training, settings),
            show=new.show if _is_new_stage(new.show, settings) else old.show,
            play=new.play if _is_new_stage(new.play, settings) else old.play,
        )
        if extended != old:
            extended_settings[name] = replace(setting, value=Raw(settings_codec.encode(extended).encode()))
    return extended_settings


def _insert_new_pipeline_stages(
    current: Collection[Step], wanted: Collection[Step], settings: Settings
) -> tuple[Step, ...]:
    """Return a config's additional stages, inserting each new stage after its predecessor in the project."""
    steps, position = list(current), 0
    for step in wanted:
        names = [existing.name for existing in steps]
        if step.name in names:
            position = names.index(step.name) + 1
        elif _is_new_stage(step.stage, settings):
            steps.insert(position, step)
            position += 1
    return tuple(steps)


def _is_new_stage(stage: Stage | None, settings: Settings) -> bool:
    return stage is not None and f"template/{stage.template}" not in settings


def _decode_setting_fields(name: str, value: Raw) -> object:
    setting_type = settings_codec.GROUPS[name.partition("/")[0]]
    return msgspec.to_builtins(decode_response(value, setting_type))


def _describe_field_differences(old: object, new: object, path: str = "") -> Iterator[str]:
    """Yield a line for each field that differs, with the cluster's value and the project's value."""
    if isinstance(old, dict) and isinstance(new, dict):
        for name in sorted({*old, *new}):
            yield from _describe_field_differences(old.get(name), new.get(name), f"{path}.{name}".lstrip("."))
    elif old != new:
        yield f"{path}: {msgspec.json.encode(old).decode()}, but the project sets {msgspec.json.encode(new).decode()}"

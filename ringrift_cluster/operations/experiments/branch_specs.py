"""Validates requests for experiment branches against the parent config, and adds the control runs that they need."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from random import Random
from typing import Any

import msgspec
from msgspec.structs import replace

from executors.jobs.templates import derive_seed_from_id, used_parameter_names
from executors.text.suggestions import known_names_hint
from ringrift_cluster.controllers import work_defaults
from ringrift_cluster.controllers.experiments.branch_results import HOUR_MS
from ringrift_cluster.controllers.experiments.population_rules import draw_initial_setting_values, parse_setting_range
from ringrift_cluster.controllers.training import first_model
from ringrift_cluster.operations.configs import learner_values, trainer_resources
from ringrift_cluster.operations.configs.config_parameters import ConfigParameters
from ringrift_cluster.operations.configs.config_warnings import list_requirement_warnings
from ringrift_cluster.operations.configs.ineffective_values import refuse_ineffective_values
from ringrift_cluster.operations.lookups import build_unknown_config_error
from ringrift_cluster.operations.projects import versions
from ringrift_cluster.protocol import setting_fields
from ringrift_cluster.protocol.branches import MIN_GPU_HOURS, BranchStart, PopulationStart
from ringrift_cluster.protocol.decoding import decode_setting
from ringrift_cluster.protocol.problems import Problem
from statemachine import queries
from statemachine.commands.branches import BranchSpec
from statemachine.commands.populations import StartPopulation
from statemachine.errors import Code
from statemachine.settings import codec as settings_codec
from statemachine.settings.branches import build_branch_config, changes_model_architecture
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.search_depth import MAX_DEPTH_PATH, is_depth_automatic
from statemachine.state import State

CONTROL = "control"


def build_branch_specs(state: State, body: BranchStart) -> tuple[BranchSpec, ...]:
    """Return the specs of an experiment's runs and of its control runs. Raises Problem if the request is invalid."""
    config = _require_parent_config(state, body.parent)
    if not body.changes and not body.version:
        raise Problem(Code.INVALID, "a branch must differ from its parent; specify a field and its value, or a version")
    if 0 < body.gpu_hours < MIN_GPU_HOURS:
        text = f"gpu_hours must be at least {MIN_GPU_HOURS}, or 0 for no limit; got {body.gpu_hours:g}"
        raise Problem(Code.INVALID, text)
    paths_by_name = _find_paths_of_names(state, config, body.changes)
    values_by_path = {paths_by_name[name]: value for name, value in body.changes.items()}
    stored_parameters = ConfigParameters(state, state.stored_configs[body.parent])
    body = replace(body, changes=learner_values.complete_values(stored_parameters, values_by_path))
    changes = _validate_and_encode_setting_changes(state, config, body)
    parent_json = state.settings[f"config/{body.parent}"].value
    branch_config = build_branch_config(body.parent, parent_json, changes)
    changes |= trainer_resources.derive_trainer_overrides(state, config, branch_config, changes)
    is_new = f"{body.parent}.{body.name}" not in state.branches
    from_scratch = changes_model_architecture(changes)
    # The parent's setting may no longer describe its network. The control runs get that network, and the branch
    # records the configured values as its own, so that all differences between the two are listed.
    network_changes: dict[str, str] = {}
    if from_scratch:
        used_values = first_model.find_ineffective_initial_params(state, body.parent, config)
        configured_values = first_model.read_configured_initial_params(state, config)
        network_changes = {path: msgspec.json.encode(value).decode() for path, value in used_values.items()}
        changes = {path: msgspec.json.encode(configured_values[path]).decode() for path in used_values} | changes
    if is_new and not body.version:
        changed_settings = build_branch_config(body.parent, parent_json, changes)
        if changed_settings == build_branch_config(body.parent, parent_json, network_changes):
            message = f"a branch must differ from its parent, but {body.parent} already has these values"
            raise Problem(Code.INVALID, message)
    names = [*_generate_run_names(body.name, body.runs)]
    controls = _generate_run_names(f"{body.name}-{CONTROL}", body.runs) if from_scratch or body.runs > 1 else []
    _reject_overlong_branch_names(body, (*names, *controls))
    if not from_scratch and not queries.champion_digest(state, body.parent):
        text = f"{body.parent} has no champion to branch from yet; wait until `ringrift-node models` shows one"
        raise Problem(Code.CONFLICT, text)
    version = _resolve_code_version(state, config, body.version) if body.version else ""
    machine_ms = round(body.gpu_hours * HOUR_MS)
    # If the branch is enabled while its parent is disabled, the control runs must be enabled too.
    control_changes = network_changes | {path: text for path, text in changes.items() if path == "enabled"}

    def build_run_spec(name: str) -> BranchSpec:
        return BranchSpec(f"{body.parent}.{name}", body.parent, body.name, machine_ms=machine_ms, anew=from_scratch)

    return (
        *(replace(build_run_spec(run_name), changes=changes, version=version) for run_name in names),
        *(replace(build_run_spec(run_name), changes=control_changes, control=True) for run_name in controls),
    )


def list_branch_warnings(state: State, spec: BranchSpec) -> list[str]:
    """Return a warning for each change that hinders the jobs of a branch."""
    config = build_branch_config(spec.parent, state.settings[f"config/{spec.parent}"].value, spec.changes)
    warnings = list_requirement_warnings(state, config, spec.changes)
    return warnings + trainer_resources.list_trainer_warnings(state, spec.parent, config)


def _require_parent_config(state: State, parent: str) -> GameConfig:
    config = state.config(parent)
    if (branch := state.branches.get(parent)) is not None:
        raise Problem(
            Code.INVALID,
            f"{parent} is itself a branch; branch from {branch.spec.parent} and include the changes of {parent}",
        )
    if config is None:
        raise build_unknown_config_error(parent, [key for key in state.configs() if key not in state.branches])
    if parent in state.paused_configs:
        raise Problem(Code.CONFLICT, f"{parent} is paused, as its branch would be; run `ringrift-node resume {parent}`")
    if config.evaluation_only:
        raise Problem(Code.INVALID, f"{parent} has no training pipeline to branch; compare players with `tests start`")
    return config


def _reject_overlong_branch_names(body: BranchStart | PopulationStart, names: Iterable[str]) -> None:
    max_length = settings_codec.MAX_KEY - len(body.parent) - 1
    if excess := max(names, key=len)[max_length:]:
        name_limit = len(body.name) - len(excess)
        raise Problem(Code.INVALID, f"the name {body.name!r} is too long; the maximum length is {max(name_limit, 0)}")


def build_population_command(state: State, body: PopulationStart) -> StartPopulation:
    """Return the command that starts a population, with the members' initial values spread across the ranges.

    Raises Problem if the request is invalid.
    """
    config = _require_parent_config(state, body.parent)
    paths_by_name = _find_paths_of_names(state, config, body.vary)
    body = replace(body, vary={paths_by_name[name]: text for name, text in body.vary.items()})
    if changes_model_architecture(body.vary):
        raise Problem(
            Code.INVALID, "fields under `initial` cannot vary, because members resume from each other's champions"
        )
    names = [f"{body.name}-{number}" for number in range(1, body.size + 1)]
    _reject_overlong_branch_names(body, names)
    seed = derive_seed_from_id(f"{body.parent}.{body.name}")
    rng = Random(seed)
    values: dict[str, tuple[str, ...]] = {}
    for path, text in body.vary.items():
        try:
            dimension = parse_setting_range(path, text)
        except ValueError as error:
            raise Problem(Code.INVALID, str(error)) from None
        for bound in dimension.choices or (dimension.low, dimension.high):
            _validate_and_encode_setting_changes(
                state, config, BranchStart(parent=body.parent, name=body.name, changes={path: bound})
            )
        values[path] = draw_initial_setting_values(dimension, body.size, rng)
    members = []
    for number, name in enumerate(names):
        member_values = {path: path_values[number] for path, path_values in values.items()}
        changes = _validate_and_encode_setting_changes(
            state, config, BranchStart(parent=body.parent, name=body.name, changes=member_values)
        )
        key = f"{body.parent}.{name}"
        members.append(BranchSpec(key, body.parent, body.name, changes, shares_games=True))
    return StartPopulation(tuple(members), body.vary, round(body.gpu_hours * HOUR_MS), seed)


def _generate_run_names(name: str, runs: int) -> list[str]:
    return [name, *(f"{name}-{number}" for number in range(2, runs + 1))]


def _find_paths_of_names(state: State, config: GameConfig, changes: Mapping[str, Any]) -> dict[str, str]:
    """Return the full path that each name means, as in `configs set`. An unknown name is its own path."""
    data: dict[str, Any] = msgspec.json.decode(settings_codec.encode_all_fields(config))
    parameters = ConfigParameters(state, config)
    paths_by_name: dict[str, str] = {}
    for name, value in changes.items():
        stage_paths = _find_parameter_paths(state, data, name)
        path = stage_paths[0] if len(stage_paths) == 1 else parameters.find_path(name)
        # `steps` is both the list of a config's additional stages and a parameter of the trainer.
        is_list = isinstance(value, list) or str(value).lstrip().startswith("[")
        if path is None or (name in data and (name != "steps" or is_list)):
            path = name
        if path in paths_by_name.values():
            raise Problem(Code.INVALID, f"{path} is given twice; specify it once")
        paths_by_name[name] = path
    return paths_by_name


def _validate_and_encode_setting_changes(state: State, config: GameConfig, body: BranchStart) -> dict[str, str]:
    """Validate the requested changes and return them in their stored form: JSON values keyed by field path."""
    name = f"config/{body.parent}"
    value: dict[str, Any] = msgspec.json.decode(settings_codec.encode_all_fields(config))
    changes = {}
    for path, requested_value in body.changes.items():
        if path not in value and (full_paths := _find_parameter_paths(state, value, path)):
            raise Problem(Code.INVALID, f"{path!r} is a stage parameter; did you mean {' or '.join(full_paths)}?")
        template_name = setting_fields.find_template_name_if_parameter_is_new(path, value)
        template = state.template(template_name) if template_name else None
        if template is not None:
            error_message = setting_fields.explain_unused_template_parameter(path, template_name, template)
            if error_message:
                raise Problem(Code.INVALID, error_message)
        had_parent = setting_fields.find_parent_object(value, path) is not None
        inherited_needs = setting_fields.copy_inherited_needs(value, path, state.template)
        if not had_parent:
            # The changes are applied to the parent's stored config, which does not have these requirements either.
            changes[path.rpartition(".")[0]] = msgspec.json.encode(inherited_needs, order="sorted").decode()
        try:
            setting_fields.reject_default_for_number(value, path, requested_value, state.template)
            new_value = setting_fields.change_field(name, value, path, requested_value)
        except ValueError as error:
            raise Problem(Code.INVALID, str(error)) from None
        changes[path] = msgspec.json.encode(new_value, order="sorted").decode()
    try:
        changed = decode_setting(name, msgspec.json.encode(value).decode())
        # A size that a branch sets becomes fixed, and must then fit the other sizes.
        build_branch_config(body.parent, state.settings[name].value, changes)
    except ValueError as error:
        raise Problem(Code.INVALID, str(error)) from None
    assert isinstance(changed, GameConfig)  # Every `config/` setting decodes to this type.
    if changed.players != config.players:
        raise Problem(Code.INVALID, f"a branch cannot change `players`; its parent {body.parent} has {config.players}")
    if MAX_DEPTH_PATH in changes and changed.selfplay.max_simulations and not is_depth_automatic(config):
        text = f"a branch follows the automatic search depth of its parent, but the depth of {body.parent} is fixed"
        raise Problem(Code.INVALID, f"{text}; set selfplay.simulations instead of max_simulations")
    if not changed.enabled:
        advice = f"run `ringrift-node configs set {body.parent} enabled=true` to enable both"
        text = "omit enabled=false" if config.enabled else f"its parent is disabled; {advice}"
        raise Problem(Code.INVALID, f"the branch would be disabled and never train: {text}")
    before, after = ({stage.template for stage in game_config.stages.values()} for game_config in (config, changed))
    unknown_templates = after - before - state.templates().keys()
    if unknown_templates:
        unknown = min(unknown_templates)
        text = f"the setting template/{unknown} does not exist{known_names_hint(unknown, state.templates())}"
        raise Problem(Code.NOT_FOUND, text)
    if error_message := work_defaults.describe_invalid_stage_params(state, changed, config):
        raise Problem(Code.INVALID, error_message)
    refuse_ineffective_values(state, changed, body.changes)
    return changes


def _find_parameter_paths(state: State, config: dict[str, Any], parameter: str) -> list[str]:
    """Return the full path of a parameter in each stage that sets it or whose template uses it, training first."""
    prefixes = ["training.stage", "selfplay.stage", "gate.stage", "initial"]
    prefixes += [f"steps.{step['name']}.stage" for step in config.get("steps", ())]
    paths = []
    for prefix in prefixes:
        stage = setting_fields.find_parent_object(config, f"{prefix}.template") or {}
        template = state.template(stage.get("template", ""))
        if parameter in stage.get("params", ()) or (
            template is not None and parameter in used_parameter_names(template)
        ):
            paths.append(f"{prefix}.params.{parameter}")
    return paths


def _resolve_code_version(state: State, config: GameConfig, word: str) -> str:
    """Resolve `word` to the digest of a code version of one of the projects that the config's stages use."""
    templates = (state.template(stage.template) for stage in config.stages.values())
    projects = {template.project for template in templates if template is not None and template.project}
    if not projects:
        raise Problem(
            Code.INVALID,
            "cannot select a code version, because no stage of this config uses a registered project; "
            "register one with `ringrift-node projects add DIRECTORY`",
        )
    try:
        project, version = versions.resolve_code_version(state, word, min(projects) if len(projects) == 1 else "")
    except Problem as problem:
        if problem.code != Code.NOT_FOUND:
            raise
        advice = "run `ringrift-node projects update DIRECTORY` to upload the current code as a new version"
        raise Problem(Code.NOT_FOUND, f"{problem}; {advice}") from None
    if project not in projects:
        raise Problem(
            Code.INVALID, f"version {version.title} belongs to project {project}, which this config does not use"
        )
    return version.digest

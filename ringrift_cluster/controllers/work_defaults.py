"""Fills in the template, parameters, resource needs and model of a submitted work item from its game config."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from executors.engines import modes as engine_modes
from executors.engines.learner_checks import describe_invalid_value
from executors.jobs import templates
from executors.jobs.templates import WEIGHTS
from executors.text.suggestions import find_similar_names, known_names_hint
from ringrift_cluster.compat.names import PARAMETERS
from ringrift_cluster.controllers.work_items import add_upstream_inputs
from statemachine import queries
from statemachine.artifacts import heuristics
from statemachine.commands.work import AddWork, AddWork2
from statemachine.schema.work import Work
from statemachine.settings.game_configs import GameConfig, Stage
from statemachine.settings.search_depth import SIMULATIONS
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.types import Input, Needs, Take
from statemachine.work.assignment import has_active_external_worker

#: The inputs that a game config supplies automatically to programs that read them.
DEFAULT_INPUTS = {"model": queries.champion_digest, WEIGHTS: heuristics.selfplay_weights_digest}


def apply_work_defaults(state: State, command: AddWork) -> AddWork:
    """Return the work item with its defaults filled in. A resubmitted item gets the same defaults as the original."""
    existing = state.work.get(command.work)
    if existing is not None:
        existing_params = {}
        if existing.spec.template and not command.template:
            existing_params = existing.spec.params
        command = _apply_default_template(state, command, existing.spec.template, existing_params)
        command = replace(command, needs=command.needs or existing.spec.needs)
        return add_default_inputs(state, command)
    config = state.config(command.config)
    if config is None and not command.template:
        return command
    stage = config.stages.get(command.work_type) if config is not None else None
    is_left_to_worker = not command.asks_for_gang and has_active_external_worker(
        state, command.work_type, command.config
    )
    if not command.template and stage is not None and not is_left_to_worker:
        stage_item = _apply_stage_defaults(state, command, stage)
        # If only the model is missing, use the template, so that the item is rejected until a model exists. An item
        # that is left to external workers might never run.
        if describe_missing_arguments(state, stage_item) in ("", "{model}"):
            command = stage_item
    command = _apply_default_template(state, command, command.template, {})
    if command.needs is None and command.template and config is not None:
        command = replace(command, needs=_find_default_resource_needs(state, config, command))
    return add_default_inputs(state, command)


def describe_missing_arguments(state: State, command: AddWork) -> str:
    """Describe what a new work item is missing to run its template. Return "" if nothing is missing."""
    template = state.template(command.template)
    if template is None:
        return f"the setting template/{command.template}"
    names = list_input_names(command)
    placeholders = templates.find_placeholders_without_value(template, command, names)
    if placeholders:
        return " and ".join(f"{{{name}}}" for name in placeholders)
    for prefix in templates.list_input_placeholder_prefixes(template):
        if not any(name.startswith(prefix) for name in names):
            return f"inputs {prefix}..."
    config = state.config(command.config)
    is_preprocessing = config is not None and any(step.name == command.work_type for step in config.steps)
    if is_preprocessing and not names:
        return "inputs games..."
    return ""


def describe_missing_stage_arguments(state: State, command: AddWork) -> str:
    """Describe what a work item without a template is missing to run its stage's template, or return ""."""
    config = state.config(command.config)
    if config is not None and command.work_type in config.stages:
        command = _apply_stage_defaults(state, command, config.stages[command.work_type])
    if not command.template:
        return ""
    missing = describe_missing_arguments(state, command)
    if not missing:
        return ""
    return f"{missing} for its config's template {command.template!r}"


def explain_wait_for_external_worker(state: State, command: AddWork) -> str:
    """Explain why a work item without a template waits for an external worker."""
    missing = describe_missing_stage_arguments(state, command)
    detail = f", and is missing {missing}" if missing else ""
    hint = _suggest_config_or_template(state, command)
    return f"the item has no template{detail}; it waits for an external worker to claim it{hint}"


def _suggest_config_or_template(state: State, command: AddWork) -> str:
    """Return a hint on how to run a work item on the cluster, if it has no config and no external worker handles it."""
    if command.config or has_active_external_worker(state, command.work_type, command.config):
        return ""
    suggestion = "a template"
    for key, config in state.configs().items():
        if command.work_type in config.stages:
            suggestion = f"a config, such as {key}, or a template"
            break
    return f"; to run it on the cluster's own nodes, specify {suggestion}"


def list_typo_warnings(state: State, command: AddWork) -> list[str]:
    """Return warnings about likely typos in a work item: an unknown config, or a work type that resembles a stage."""
    configs = state.configs()
    if command.config in configs:
        types = configs[command.config].stages
        if command.work_type not in types and find_similar_names(command.work_type, types):
            return [f"no stage has the type {command.work_type!r}{known_names_hint(command.work_type, types)}"]
    elif command.config and configs:
        return [f"the config {command.config!r} has no settings{known_names_hint(command.config, configs)}"]
    return []


def list_input_names(command: AddWork) -> list[str]:
    """Return the names of a work item's inputs, including those that other items produce."""
    names = [source.name for source in command.inputs]
    if isinstance(command, AddWork2):
        names += [take.name for take in command.takes]
    return names


def explain_unsupported_engine(state: State, name: str, params: Mapping[str, str]) -> str:
    """Explain why a template's program does not support the `engine` in `params`, and list the templates that do.

    Return "" if the engine is supported.
    """
    template = state.template(name)
    if template is None:
        return ""
    reason = engine_modes.describe_unsupported_engine_error(
        template.argv, params.get("engine", ""), lambda engine: list_templates_supporting_engine(state, engine, name)
    )
    return f"template {name!r}: {reason}" if reason else ""


def describe_invalid_stage_params(state: State, config: GameConfig, previous: GameConfig | None = None) -> str:
    """Describe the first obsolete name, unsupported engine or invalid value in a config's stages, or return "".

    A value that `previous` already has is not checked, so that it does not prevent other changes of that config.
    """
    for kind, stage in config.stages.items():
        template = state.template(stage.template)
        previous_values = {item for params in _list_stage_params(previous, kind) for item in params.items()}
        for params in _list_stage_params(config, kind):
            obsolete_names = params.keys() - rename_obsolete_params(template, params).keys()
            if obsolete_names:
                old = min(obsolete_names)
                return (
                    f"{kind}: the template {stage.template!r} expects the parameter {PARAMETERS[old]} instead of {old}"
                )
            reason = explain_unsupported_engine(state, stage.template, params)
            if template is not None and not reason:
                reason = describe_invalid_value(template.argv, dict(params.items() - previous_values))
            if reason and kind == "selfplay" and params.get(SIMULATIONS) == "auto":
                reason += "; only `configs set` and `configs create` accept auto, and a branch follows its parent"
            if reason:
                return f"{kind}: {reason}"
    return ""


def _list_stage_params(config: GameConfig | None, kind: str) -> list[dict[str, str]]:
    """Return the parameters of a stage's jobs, followed by those of each entry of its schedule."""
    if config is None or kind not in config.stages:
        return []
    schedules = {"selfplay": config.selfplay.params_by_games, "training": config.training.params_by_games}
    job_sizes = {
        "selfplay": {"games": str(config.selfplay.games_per_job)},
        "evaluation": {"groups": str(config.gate.groups_per_job)},
    }
    return [config.stages[kind].params | job_sizes.get(kind, {}), *schedules.get(kind, {}).values()]


def list_templates_supporting_engine(state: State, engine: str, template: str) -> list[str]:
    """Return the templates that support an engine, best first.

    If any of them share a project with `template`, return only those.
    """
    ranked = []
    for name, candidate in state.templates().items():
        program = engine_modes.identify_selfplay_program(candidate.argv)
        if program is not None and engine in program.engines:
            ranked.append((engine_modes.get_program_preference_rank(program), name))
    names = [name for _, name in sorted(ranked)]
    names_in_project = [name for name in names if _are_from_same_project(state, name, template)]
    return names_in_project or names


def _apply_stage_defaults(state: State, command: AddWork, stage: Stage) -> AddWork:
    """Return the work item with the template and parameters of a stage.

    If the stage's program does not support the requested engine, another template from the same project is used.
    """
    template = state.template(stage.template)
    params = rename_obsolete_params(template, command.params)
    program = engine_modes.identify_selfplay_program(template.argv) if template is not None else None
    engine = params.get("engine", "")
    if engine and program is not None and program.translate_engine_name(engine) is None:
        alternatives = list_templates_supporting_engine(
            state, engine_modes.canonical_engine_name(engine), stage.template
        )
        if alternatives and _are_from_same_project(state, alternatives[0], stage.template):
            return add_default_inputs(state, replace(command, template=alternatives[0], params=params))
    return add_default_inputs(state, replace(command, template=stage.template, params={**stage.params, **params}))


def _apply_default_template(state: State, command: AddWork, name: str, defaults: Mapping[str, str]) -> AddWork:
    """Return the work item with `name` as its default template, and its parameters renamed for the template."""
    template = state.template(command.template or name)
    params = {**defaults, **rename_obsolete_params(template, command.params)}
    return replace(command, template=command.template or name, params=params)


def rename_obsolete_params(template: Template | None, params: dict[str, str]) -> dict[str, str]:
    """Rename obsolete parameters to their current names, if the template reads only the current names."""
    if template is None or not PARAMETERS.keys() & params.keys():
        return params
    template_params = templates.used_parameter_names(template)
    new_names = {}
    for old_name, new_name in PARAMETERS.items():
        reads_only_new_name = new_name in template_params and old_name not in template_params
        if reads_only_new_name and new_name not in params:
            new_names[old_name] = new_name
    return {new_names.get(name, name): value for name, value in params.items()}


def _find_default_resource_needs(state: State, config: GameConfig, command: AddWork) -> Needs | None:
    """Return the resource needs of the stage with the same template, or with the same work type and project."""
    stages = config.stages
    for stage in stages.values():
        if stage.template == command.template:
            return stage.needs
    same_type_stage = stages.get(command.work_type)
    if same_type_stage is not None and _are_from_same_project(state, same_type_stage.template, command.template):
        return same_type_stage.needs
    return None


def _are_from_same_project(state: State, first_name: str, second_name: str) -> bool:
    """Return whether two templates run programs from the same project, which can read each other's files."""
    first = state.template(first_name)
    second = state.template(second_name)
    if first is None or second is None:
        return False
    first_source = first.tree or first.project
    second_source = second.tree or second.project
    return first_source != "" and first_source == second_source


def add_default_inputs(state: State, command: AddWork) -> AddWork:
    """Add the config's champion and heuristic weights as inputs, if the program reads them and the item omits them.

    If the config's first model is still being created, the work item waits for that model.
    """
    template = state.template(command.template)
    if template is None:
        return command
    template_params = templates.used_parameter_names(template)
    if engine_modes.get_heuristic_weight_arguments(template.argv, {**template.defaults, **command.params}):
        template_params.add(WEIGHTS)
    if templates.MODEL_TREE in template_params:
        template_params.add("model")
    missing_names = template_params.difference(command.params, template.defaults, list_input_names(command))
    existing = state.work.get(command.work)
    if "model" in missing_names:
        producer = _find_item_that_creates_first_model(state, command.config, existing)
        if producer:
            missing_names.remove("model")
            command = add_upstream_inputs(command, Take("model", producer, "model"))

    added_inputs = []
    for name, get_current_digest in DEFAULT_INPUTS.items():
        if name not in missing_names:
            continue
        if existing is None:
            digest = get_current_digest(state, command.config)
        else:
            existing_digests = {source.name: source.digest for source in existing.spec.inputs}
            digest = existing_digests.get(name, "")
        if digest:
            added_inputs.append(Input(name, digest))
    if not added_inputs:
        return command
    return replace(command, inputs=(*command.inputs, *added_inputs))


def _find_item_that_creates_first_model(state: State, config: str, existing: Work | None) -> str:
    """Return the name of the work item that produces the first model for an item, or "" if a champion exists.

    For a resubmitted item (`existing`), return the producer that was chosen when it was first queued.
    """
    if existing is not None:
        for take in existing.takes or ():
            if take.name == "model":
                return take.work
        return ""
    if queries.champion_digest(state, config):
        return ""
    return state.index.unique.get(f"initial/{config}", "")


#: The node reads these parameters itself, to name the players of a match and to build their code versions.
NODE_PARAMS = frozenset({"participant_a", "participant_b"})


def list_unused_names(template: Template, names: Collection[str]) -> list[str]:
    """Return the parameters among `names` that are neither placeholders nor defaults of the template."""
    placeholders, _ = templates.find_single_and_list_placeholders(template)
    # A parameter can replace a built-in value such as {seed}, which `used_parameter_names` leaves out.
    used_names = templates.used_parameter_names(template) | placeholders | NODE_PARAMS
    current_names = rename_obsolete_params(template, dict.fromkeys(names, ""))
    return [name for name in current_names if name not in used_names]

"""Finds the parts of a command that choose which code runs, which only an administrator may do.

The check applies to commands instead of requests, so it covers every route, `POST /propose` and forwarded requests. A
command from which a controller later builds work items is checked with the values that those items will have.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence

from msgspec.structs import replace

from executors.engines import heuristic_weights, player_options, version_players
from executors.engines import modes as engine_modes
from executors.jobs import templates
from executors.jobs.placeholder_roles import NODE_CODE, PlaceholderRole, classify_template_placeholders
from ringrift_cluster.controllers.search_items import TEMPLATE as OPTIMIZER_TEMPLATE
from ringrift_cluster.controllers.work_defaults import rename_obsolete_params
from ringrift_cluster.operations.permissions.outside_paths import contains_path_outside_job
from statemachine.commands import Effect
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.models import ReproduceModel
from statemachine.commands.plans import StartPlan, StartPlan2, StartPlan3
from statemachine.commands.searches import StartOptionSearch, StartSearch, StartSearch2
from statemachine.commands.work import AddWork, AddWork2, RetryWork
from statemachine.evaluation.conditions import select_stage_for_players
from statemachine.models.lineage import find_jobs_that_produced_model
from statemachine.models.registry import participant_model_digest
from statemachine.schema.work import COMMAND_TEMPLATE_PREFIX, Work
from statemachine.settings.projects import ProjectVersions
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.types import Input, Take
from statemachine.work import chains
from statemachine.work.pinned_templates import get_source_template_name
from statemachine.work.project_versions import PROJECT

_NUMBER = re.compile(r"[-+]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]+)?")
_PLAIN_WORD = re.compile(r"[A-Za-z0-9][A-Za-z0-9._,:=@/+-]*")
_OPTION = re.compile(r"-[^0-9.]")
#: The inputs that the pipeline itself passes to its stages. A template reads them as data, wherever it names them.
_DATA_INPUT = re.compile(r"a|b|model|weights|init|state|(?:games|data)(?:-.*)?")
#: The parameters that can replace a stage's template with one that supports the engine.
_ENGINE_NAMES = frozenset({"engine", "engine_mode"})

_ROLE_DESCRIPTIONS = {
    PlaceholderRole.ARGUMENT: "would add an option to the command line",
    PlaceholderRole.SHELL_TEXT: "is parsed by a shell, so it must be a single word without shell syntax",
    PlaceholderRole.SETUP: (
        "is part of the environment, of source code or of a launcher's arguments, so it must be a number"
    ),
    PlaceholderRole.PROGRAM: "selects a program, a command line or a directory of the job",
}


class UnknownTemplateError(Exception):
    """A work item cannot be checked, because this node does not have its template. The argument is the name."""


class UnknownWorkItemError(Exception):
    """A retry cannot be checked, because this node does not have its work item. The argument is the ID."""


def explain_why_command_needs_admin(state: State, command: Effect) -> str:
    """Describe how a command chooses code, or return an empty string.

    Raises UnknownTemplateError and UnknownWorkItemError.
    """
    return next(_find_admin_only_values_in_command(state, command), "")


def _find_admin_only_values_in_command(state: State, command: Effect) -> Iterator[str]:
    match command:
        case AddWork():
            yield from _find_admin_only_values_in_work_item(state, command)
        case StartOptionSearch(evaluation=AddWork() as evaluation):
            yield from _find_admin_only_values_in_option_search(state, command, evaluation)
        case StartSearch(evaluation=AddWork() as evaluation):
            yield from _find_admin_only_values_in_search(state, command, evaluation)
        case StartPlan():
            options = command.options if isinstance(command, StartPlan2) else {}
            yield from _find_admin_only_values_in_players(state, command.config, command.plan, command.players, options)
            if isinstance(command, StartPlan3):
                yield from _find_admin_only_values_in_conditions(state, command)
        case StartGauntlet():
            players = (command.candidate, command.opponent, *command.baselines)
            yield from _find_admin_only_values_in_players(state, command.config, command.gauntlet, players, {})
        case RetryWork() if (item := state.work.get(command.work)) is not None:
            if command.current_code:
                item = replace(item, spec=replace(item.spec, version=""))
            # The state does not record who added an item, and earlier releases accepted any value from any token.
            yield from _find_admin_only_values_in_retried_item(
                state, item, item.reproduces.version if item.reproduces else ""
            )
        case RetryWork():
            # This replica may lag behind the leader, and the item may be a command.
            raise UnknownWorkItemError(command.work)
        case ReproduceModel() if (model := state.models.get(command.model)) is not None:
            for item, job in find_jobs_that_produced_model(state, model):
                renamed_item = replace(item, spec=replace(item.spec, work=command.work))
                yield from _find_admin_only_values_in_retried_item(state, renamed_item, job.version or "")


def _find_admin_only_values_in_retried_item(state: State, item: Work, version: str) -> Iterator[str]:
    """Check a stored item that would run again, with the code version `version` unless that is empty."""
    if item.is_ad_hoc:
        yield f"the work item {item.work!r} runs a command"
    if version:
        yield from _report_if_code_version_not_selected(state, item.spec.config, version)
    yield from _find_admin_only_values_in_work_item(state, item.spec, takes=item.takes or ())


def _find_admin_only_values_in_search(state: State, search: StartSearch, evaluation: AddWork) -> Iterator[str]:
    names = (
        search.names
        if isinstance(search, StartSearch2) and search.names
        else [dimension.name for dimension in search.space]
    )
    varied: dict[str, Sequence[str]] = {
        name: dimension.choices for name, dimension in zip(names, search.space, strict=False)
    }
    for name in _list_templates_search_may_use(
        state, evaluation, has_engine_dimension=bool(varied.keys() & _ENGINE_NAMES)
    ):
        template = state.template(name)
        params = rename_obsolete_params(template, evaluation.params)
        item = replace(evaluation, work=search.search, template=name, params=params)
        yield from _find_admin_only_values_in_work_item(state, item)
        for dimension, choices in varied.items():
            for parameter in {dimension, *rename_obsolete_params(template, {dimension: ""})}:
                # The optimizer chooses the value of a numeric dimension, so no value of the operator's can excuse it.
                for value in choices or (None,):
                    yield from _find_admin_only_values_in_parameter(state, item, template, parameter, value)


def _find_admin_only_values_in_option_search(
    state: State, search: StartOptionSearch, evaluation: AddWork
) -> Iterator[str]:
    """Check the match against the base, and each value that a dimension can add to a candidate's options."""
    item = replace(evaluation, work=search.search)
    yield from _find_admin_only_values_in_work_item(state, item)
    template = state.template(item.template)
    names = search.names or [dimension.name for dimension in search.space]
    option_sets = [search.base_options]
    for name, dimension in zip(names, search.space, strict=False):
        option_sets += [{name: value} for value in dimension.choices or ("0",)]
    for options in option_sets:
        text = player_options.encode_options_as_json(options)
        yield from _find_admin_only_values_in_parameter(state, item, template, "options_a", text)


def _list_templates_search_may_use(state: State, evaluation: AddWork, *, has_engine_dimension: bool) -> list[str]:
    """Return the templates that a search's items may get. An item without one gets a stage's, or its engine's."""
    config = state.config(evaluation.config)
    stage = config.stages.get(evaluation.work_type) if config is not None else None
    if evaluation.template or stage is None or not stage.template:
        return [evaluation.template]
    if not (has_engine_dimension or evaluation.params.keys() & _ENGINE_NAMES):
        return [stage.template]
    return [
        stage.template,
        *(
            name
            for name, template in state.templates().items()
            if engine_modes.identify_selfplay_program(template.argv)
        ),
    ]


def _find_admin_only_values_in_players(
    state: State, key: str, name: str, players: Sequence[str], options: Mapping[str, Mapping[str, str]]
) -> Iterator[str]:
    """Check the values that the evaluations of a gating test, a tournament or an A/B test get for each player."""
    config = state.config(key)
    template = config.gate.stage.template if config is not None else ""
    template = template if state.template(template) is not None else ""  # External workers play the games.
    for player in players:
        base, digest = player_options.strip_player_options(player), participant_model_digest(player)
        values = {"participant_": player} | ({} if digest else {"": base})
        if player in options:
            values["options_"] = player_options.encode_options_as_json(options[player])
        params = {f"{prefix}{side}": value for prefix, value in values.items() for side in "ab"}
        engine = version_players.extract_search_settings(player)
        if engine and (config is None or engine != config.gate.harness):
            params["engine"] = engine
        inputs = tuple(Input(side, digest) for side in "ab" if digest)
        item = AddWork(name, "evaluation", key, template=template, params=params, inputs=inputs)
        yield from _find_admin_only_values_in_work_item(state, item)


def _find_admin_only_values_in_conditions(state: State, command: StartPlan3) -> Iterator[str]:
    """Check the code version and the parameters that are given for one tournament or A/B test."""
    overrides = command.overrides
    if overrides.version:
        yield from _report_if_code_version_not_selected(state, command.config, overrides.version)
    config = state.config(command.config)
    if config is None:
        # This replica may lag behind the leader, which would accept the plan.
        yield f"the conditions cannot be checked, because the config {command.config!r} has no settings"
        return
    stage = select_stage_for_players(config, command.players)
    item = AddWork(command.plan, "evaluation", command.config, template=stage.template, params=overrides.params)
    yield from _find_admin_only_values_in_work_item(state, item)


def _find_admin_only_values_in_pinned_template(state: State, item: AddWork) -> Iterator[str]:
    """Check that a pinned template runs the same code as the setting that it was copied from."""
    pinned = state.pinned_templates.get(item.template)
    if pinned is None:
        return
    if pinned.version:
        yield from _report_if_code_version_not_selected(state, item.config, pinned.version)
    if state.template(pinned.name) != state.template(pinned.source):
        yield f"the template {pinned.name!r} is an earlier value of template/{pinned.source}"


def _find_admin_only_values_in_work_item(state: State, item: AddWork, takes: Sequence[Take] = ()) -> Iterator[str]:
    template = state.template(item.template)
    if item.template.startswith(COMMAND_TEMPLATE_PREFIX):
        yield f"the template {item.template!r} runs a command"
    if item.template and template is None:
        # This replica may lag behind the leader, which would accept the item.
        raise UnknownTemplateError(item.template)
    yield from _find_admin_only_values_in_pinned_template(state, item)
    if item.version:
        yield from _report_if_code_version_not_selected(state, item.config, item.version)
    for name, value in item.params.items():
        yield from _find_admin_only_values_in_parameter(state, item, template, name, value)
    for source in item.inputs:
        artifact = state.artifacts.get(source.digest)
        if artifact is not None and artifact.kind == PROJECT:
            yield f"the input {source.name!r} is the code of a project"
    takes = item.takes if isinstance(item, AddWork2) else takes
    if item.inputs or takes:
        yield from _find_admin_only_input_names(template, [source.name for source in item.inputs], takes)
    if template is not None:
        yield from _find_unsafe_work_id_or_config_name(state, item, template)


def _find_placeholder_role(template: Template | None, name: str) -> PlaceholderRole | None:
    """Return the role of the parameter or input with this name, or None if the template does not use it."""
    if template is None:
        return PlaceholderRole.PROGRAM if name in NODE_CODE else None
    roles = classify_template_placeholders(template)
    listed = (role for key, role in roles.items() if key.endswith("*") and name.startswith(key[:-1]))
    return max(filter(None, (roles.get(name), *listed)), default=None)


def _find_admin_only_values_in_parameter(
    state: State, item: AddWork, template: Template | None, name: str, value: str | None
) -> Iterator[str]:
    """Check one parameter. A value of None stands for any number."""
    if value and name in ("participant_a", "participant_b"):
        prefix = version_players.extract_code_version_prefix(value)
        if prefix:
            yield from _report_if_code_version_not_selected(state, item.config, prefix)
    if item.template == OPTIMIZER_TEMPLATE and name == heuristic_weights.FILE:
        yield f"the parameter {name!r} uploads a file, which another job could load as code"
    role = _find_placeholder_role(template, name)
    if role is None:
        return
    problem = _describe_unsafe_value(role, "0" if value is None else value)
    if problem and (value is None or not _is_value_configured_by_admin(state, item, template, name, value)):
        yield f"the parameter {name!r} {problem}"


def _describe_unsafe_value(role: PlaceholderRole, value: str) -> str:
    """Describe how a value in this role could choose code, or return an empty string."""
    if role is not PlaceholderRole.PROGRAM and _NUMBER.fullmatch(value):
        return ""
    if role >= PlaceholderRole.SETUP or (role is PlaceholderRole.SHELL_TEXT and not _PLAIN_WORD.fullmatch(value)):
        return _ROLE_DESCRIPTIONS[role]
    if role is PlaceholderRole.ARGUMENT and _OPTION.match(value):
        return _ROLE_DESCRIPTIONS[role]
    if contains_path_outside_job(value):
        return "names a path outside the job's directory"
    return ""


def _is_value_configured_by_admin(
    state: State, item: AddWork, template: Template | None, name: str, value: str
) -> bool:
    """Return whether an administrator has set this value, as the template's default or in the item's config."""
    # A node replaces the defaults of its own placeholders, for example with the interpreter of a build.
    if template is not None and name not in NODE_CODE and template.defaults.get(name) == value:
        return True
    config = state.config(item.config)
    if config is None:
        return False
    schedules = {"selfplay": config.selfplay.params_by_games, "training": config.training.params_by_games}
    return any(
        params.get(name) == value
        for kind, stage in config.stages.items()
        if stage.template == get_source_template_name(state, item.template)
        for params in (stage.params, *schedules.get(kind, {}).values())
    )


def _find_admin_only_input_names(
    template: Template | None, names: Iterable[str], takes: Sequence[Take]
) -> Iterator[str]:
    """Check the names of an item's inputs. An input replaces the placeholder with its name."""
    placeholders = (
        [key.removesuffix("*") for key in classify_template_placeholders(template)] if template is not None else []
    )
    names = list(names)
    for take in takes:
        names.append(take.name)
        if take.output.startswith(chains.ALL):
            # The names of these inputs continue with a number and a file name, which are not known yet.
            names += [name for name in placeholders if re.match(rf"{re.escape(take.name)}[0-9]", name)]
    for name in names:
        role = _find_placeholder_role(template, name)
        if role is PlaceholderRole.PROGRAM or (role is PlaceholderRole.SETUP and not _DATA_INPUT.fullmatch(name)):
            yield f"the input {name!r} {_ROLE_DESCRIPTIONS[role]}"


def _find_unsafe_work_id_or_config_name(state: State, item: AddWork, template: Template) -> Iterator[str]:
    """Check the built-in placeholders whose values come from the item's ID and config."""
    roles = classify_template_placeholders(template)
    for role in filter(None, map(roles.get, ("work", "job"))):
        # An ID contains no shell syntax, and templates often pass it in a variable as the name of a run.
        if problem := _describe_unsafe_value(
            PlaceholderRole.SHELL_TEXT if role is PlaceholderRole.SETUP else role, item.work
        ):
            yield f"the ID {item.work!r} {problem}"
    values = {"config": item.config, **templates.parse_config_key(item.config)} if item.config else {}
    for name, value in values.items():
        problem = _describe_unsafe_value(roles[name], value) if name in roles else ""
        if problem and state.config(item.config) is None:
            yield f"the config {item.config!r} has no settings, and {{{name}}} {problem}"


def _report_if_code_version_not_selected(state: State, config: str, prefix: str) -> Iterator[str]:
    """Check that a digest prefix matches only code versions that the config's jobs run anyway."""
    branch = state.branches.get(config)

    def get_selected_version(project: ProjectVersions) -> str:
        return branch.spec.version if branch is not None and project.find(branch.spec.version) else project.selected

    matches = [
        version.digest == get_selected_version(project)
        for project in state.projects().values()
        for version in project.versions
        if version.digest.startswith(prefix)
    ]
    if not matches or not all(matches):
        yield f"the code version {prefix[:12]} is not the selected version"

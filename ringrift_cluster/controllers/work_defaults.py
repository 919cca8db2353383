"""What items that clients queue get from the settings of their config: template, parameters, needs and model."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from executors.engines import modes as engine_modes
from executors.jobs import templates
from executors.jobs.templates import WEIGHTS
from executors.text.suggestions import known_names, similar
from ringrift_cluster.compat.names import PARAMETERS
from ringrift_cluster.controllers.work_items import taking
from statemachine import queries
from statemachine.commands import FEATURE_LEVELS
from statemachine.commands.work import AddWork, AddWork2
from statemachine.experiments import heuristics
from statemachine.schema.work import Work
from statemachine.settings.game_configs import GameConfig, Stage
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.types import Input, Needs, Take
from statemachine.work.queue import taken_by_workers

#: inputs that a config has for the programs that read them
FILES = {"model": queries.champion, WEIGHTS: heuristics.weights}


def complete(state: State, command: AddWork) -> AddWork:
    """The item as it is queued. The same item again gets what it was given."""
    old = state.work.get(command.work)
    if old is not None:
        given = old.spec.params if old.spec.template and not command.template else {}
        command = _with_template(state, command, old.spec.template, given)
        return with_files(state, replace(command, needs=command.needs or old.spec.needs))
    config = state.config(command.config)
    if config is None and not command.template:
        return command
    stage = config.stages.get(command.work_type) if config is not None else None
    if not command.template and stage is not None and not taken_by_workers(state, command.work_type, command.config):
        own = _as_stage(state, command, stage)
        # What lacks a model alone is refused until there is one: left to workers, it might never run.
        command = own if lacking(state, own) in ("", "{model}") else command
    command = _with_template(state, command, command.template, {})
    if command.needs is None and command.template and config is not None:
        command = replace(command, needs=_needs(state, config, command))
    return with_files(state, command)


def lacking(state: State, command: AddWork) -> str:
    """What a new item does not give to its template, in a few words; empty when it has everything."""
    template = state.template(command.template)
    if template is None:
        return f"the setting template/{command.template}"
    names = inputs_of(command)
    if missing := templates.missing(template, command, names):
        return " and ".join(f"{{{name}}}" for name in missing)
    lists = [prefix for prefix in templates.list_prefixes(template) if not any(n.startswith(prefix) for n in names)]
    config = state.config(command.config)
    if lists or (config is not None and not names and command.work_type in [step.name for step in config.steps]):
        return f"inputs {lists[0] if lists else 'games'}..."
    return ""


def left_to_workers(state: State, command: AddWork) -> str:
    """Why an item without a template waits for a worker, in a sentence."""
    config = state.config(command.config)
    stage = config.stages.get(command.work_type) if config is not None else None
    own = _as_stage(state, command, stage) if stage is not None else command
    lacks = lacking(state, own) if own.template else ""
    why = f", and lacks {lacks} for that of its config, {own.template!r}" if lacks else ""
    return f"it names no template{why}; it waits for a worker that claims it{_without_worker(state, command)}"


def _without_worker(state: State, command: AddWork) -> str:
    """What an item needs for the cluster to run it itself, where neither a worker nor a config is named for it."""
    if command.config or taken_by_workers(state, command.work_type, command.config):
        return ""
    config = next((name for name, one in state.configs().items() if command.work_type in one.stages), "")
    given = f"a config, such as {config}, or a template" if config else "a template"
    return f"; items with {given} are run by the cluster itself"


def unknown_words(state: State, command: AddWork) -> list[str]:
    """What is probably misspelt in an item: a config without settings, a type that is nearly that of a stage."""
    configs = state.configs()
    if command.config in configs:
        types = configs[command.config].stages
        if command.work_type not in types and similar(command.work_type, types):
            return [f"no stage has the type {command.work_type!r}{known_names(command.work_type, types)}"]
    elif command.config and configs:
        return [f"the game config {command.config!r} has no settings{known_names(command.config, configs)}"]
    return []


def inputs_of(command: AddWork) -> list[str]:
    """The names of an item's inputs, those included that other items make."""
    takes = command.takes if isinstance(command, AddWork2) else ()
    return [*(one.name for one in command.inputs), *(one.name for one in takes)]


def unplayed(state: State, name: str, params: Mapping[str, str]) -> str:
    """Why the program of a template does not play the engine of these parameters, and what does; empty when it does."""
    template = state.template(name)
    if template is None:
        return ""
    why = engine_modes.unplayed(template.argv, params.get("engine", ""), lambda engine: players_of(state, engine, name))
    return f"template {name!r}: {why}" if why else ""


def stage_problem(state: State, config: GameConfig) -> str:
    """The first parameter in a config's stages with a former name, or engine that its program does not play."""
    by_games = {"selfplay": config.selfplay.params_by_games, "training": config.training.params_by_games}
    for kind, stage in config.stages.items():
        for params in (stage.params, *by_games.get(kind, {}).values()):
            if former := params.keys() - renamed(state.template(stage.template), params).keys():
                old = min(former)
                return f"{kind}: {old} is called {PARAMETERS[old]} by the template {stage.template!r}"
            if why := unplayed(state, stage.template, params):
                return f"{kind}: {why}"
    return ""


def players_of(state: State, engine: str, template: str) -> list[str]:
    """The templates that play an engine, the best first: those of the same checkout as a template, if there are any."""
    found = [
        (engine_modes.rank(program), name)
        for name, one in state.templates().items()
        if (program := engine_modes.program_of(one.argv)) is not None and engine in program.engines
    ]
    names = [name for _, name in sorted(found)]
    return [name for name in names if _related(state, name, template)] or names


def _as_stage(state: State, command: AddWork, stage: Stage) -> AddWork:
    """The item with the template and the parameters of a stage.

    An engine that the program of the stage does not play is played by another program of the same checkout.
    """
    template = state.template(stage.template)
    params = renamed(template, command.params)
    program = engine_modes.program_of(template.argv) if template is not None else None
    engine = params.get("engine", "")
    if engine and program is not None and program.word(engine) is None:
        for name in players_of(state, engine_modes.name_of(engine), stage.template)[:1]:
            if _related(state, name, stage.template):
                return with_files(state, replace(command, template=name, params=params))
    return with_files(state, replace(command, template=stage.template, params={**stage.params, **params}))


def _with_template(state: State, command: AddWork, name: str, defaults: Mapping[str, str]) -> AddWork:
    """The item with a template, where it names none, and its parameters as that calls them."""
    template = state.template(command.template or name)
    params = {**defaults, **renamed(template, command.params)}
    return replace(command, template=command.template or name, params=params)


def renamed(template: Template | None, params: dict[str, str]) -> dict[str, str]:
    """Parameters under the names that a template reads, where it does not read their former ones."""
    if template is None or not PARAMETERS.keys() & params.keys():
        return params
    read = templates.parameters(template)
    names = {old: new for old, new in PARAMETERS.items() if new in read and old not in read and new not in params}
    return {names.get(name, name): value for name, value in params.items()}


def _needs(state: State, config: GameConfig, command: AddWork) -> Needs | None:
    """The needs of the stage that starts the same program, or that does the same work with the same checkout."""
    known = config.stages
    for stage in known.values():
        if stage.template == command.template:
            return stage.needs
    same = known.get(command.work_type)
    return same.needs if same is not None and _related(state, same.template, command.template) else None


def _related(state: State, a: str, b: str) -> bool:
    """Whether two templates run programs of one checkout, which read each other's files."""
    one, other = state.template(a), state.template(b)
    places = {template.tree or template.project for template in (one, other) if template is not None}
    return one is not None and other is not None and len(places) == 1 and "" not in places


def with_files(state: State, command: AddWork) -> AddWork:
    """The item with the files of its config that its program reads and nobody named: champion, heuristic's weights.

    It waits for the first model of its config while that is being made.
    """
    template = state.template(command.template)
    if template is None:
        return command
    read = templates.parameters(template)
    if engine_modes.weighing(template.argv, {**template.defaults, **command.params}):
        read.add(WEIGHTS)
    wanted = read.difference(command.params, template.defaults, inputs_of(command))
    old = state.work.get(command.work)
    if "model" in wanted and (maker := _maker_of_first_model(state, command.config, old)):
        wanted.remove("model")
        command = taking(command, Take("model", maker, "model"))
    given = {one.name: one.digest for one in old.spec.inputs} if old else None
    found = [
        Input(name, digest)
        for name, present in FILES.items()
        if name in wanted and (digest := present(state, command.config) if given is None else given.get(name, ""))
    ]
    return replace(command, inputs=(*command.inputs, *found)) if found else command


def _maker_of_first_model(state: State, config: str, old: Work | None) -> str:
    """The item from which an item takes its model, or took it when it was queued; empty when there is a champion."""
    if old is not None:
        return next((take.work for take in old.takes or () if take.name == "model"), "")
    if state.cluster.feature_level < FEATURE_LEVELS[AddWork2] or queries.champion(state, config):
        return ""
    return state.index.unique.get(f"initial/{config}", "")

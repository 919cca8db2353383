"""Branches that somebody asks for: their changes read by what the parent has, and the control runs that they need."""

from __future__ import annotations

from collections.abc import Iterable
from random import Random
from typing import Any

import msgspec
from msgspec.structs import replace

from executors.jobs.templates import seed_of
from executors.text.suggestions import known_names
from ringrift_cluster.api.admission import versions
from ringrift_cluster.api.reads import unknown_config
from ringrift_cluster.controllers import work_defaults
from ringrift_cluster.controllers.experiments.branch_results import HOUR_MS
from ringrift_cluster.controllers.experiments.population_rules import first_values, varied_setting
from ringrift_cluster.protocol import setting_fields
from ringrift_cluster.protocol.branches import LEAST_GPU_HOURS, BranchStart, PopulationStart
from ringrift_cluster.protocol.decoding import decode_setting
from ringrift_cluster.protocol.problems import Problem
from statemachine import queries
from statemachine.commands.branches import BranchSpec
from statemachine.commands.populations import StartPopulation
from statemachine.errors import Code
from statemachine.settings import codec as settings_codec
from statemachine.settings.branches import makes_other_models, settings_of
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State

CONTROL = "control"


def specs_of(state: State, body: BranchStart) -> tuple[BranchSpec, ...]:
    """The runs of a new way of learning, and its control runs. Raises Problem."""
    config = _config_of(state, body.parent)
    if not body.changes and not body.version:
        raise Problem(Code.INVALID, "a branch differs from its parent: name a field with its value, or a version")
    if 0 < body.gpu_hours < LEAST_GPU_HOURS:
        text = f"gpu_hours: {body.gpu_hours:g} is less than {LEAST_GPU_HOURS}; 0 is until somebody ends it"
        raise Problem(Code.INVALID, text)
    changes = _changes(state, config, body)
    text, is_new = state.settings[f"config/{body.parent}"].value, f"{body.parent}.{body.name}" not in state.branches
    if is_new and not body.version and settings_of(body.parent, text, changes) == settings_of(body.parent, text, {}):
        raise Problem(Code.INVALID, f"{body.parent} has all of these values already, so a branch would be no other way")
    anew = makes_other_models(changes)
    names = [*_names(body.name, body.runs)]
    controls = _names(f"{body.name}-{CONTROL}", body.runs) if anew or body.runs > 1 else []
    _check_length(body, (*names, *controls))
    if not anew and not queries.champion(state, body.parent):
        text = f"{body.parent} has no champion to go on from yet; `ringrift-node models` shows when there is one"
        raise Problem(Code.CONFLICT, text)
    version = _version(state, config, body.version) if body.version else ""
    machine_ms = round(body.gpu_hours * HOUR_MS)
    # One that learns while its parent does not is compared with control runs that do as well.
    same = {path: text for path, text in changes.items() if path == "enabled"}

    def run(name: str) -> BranchSpec:
        return BranchSpec(f"{body.parent}.{name}", body.parent, body.name, machine_ms=machine_ms, anew=anew)

    return (
        *(replace(run(one), changes=changes, version=version) for one in names),
        *(replace(run(one), changes=same, control=True) for one in controls),
    )


def _config_of(state: State, parent: str) -> GameConfig:
    config = state.config(parent)
    if (row := state.branches.get(parent)) is not None:
        raise Problem(Code.INVALID, f"{parent} is a branch itself; start one of {row.spec.parent}, with its changes")
    if config is None:
        raise unknown_config(parent, [key for key in state.configs() if key not in state.branches])
    return config


def _check_length(body: BranchStart | PopulationStart, names: Iterable[str]) -> None:
    most = settings_codec.MAX_KEY - len(body.parent) - 1
    if too_long := max(names, key=len)[most:]:
        left = len(body.name) - len(too_long)
        raise Problem(Code.INVALID, f"the name {body.name!r} is too long; {max(left, 0)} characters are left for it")


def population_of(state: State, body: PopulationStart) -> StartPopulation:
    """A new population, whose members begin all over its ranges. Raises Problem."""
    config = _config_of(state, body.parent)
    if makes_other_models(body.vary):
        raise Problem(Code.INVALID, "members go on from each other's champions, so nothing below `initial` can vary")
    names = [f"{body.name}-{number}" for number in range(1, body.size + 1)]
    _check_length(body, names)
    seed = seed_of(f"{body.parent}.{body.name}")
    rng = Random(seed)
    values: dict[str, tuple[str, ...]] = {}
    for path, text in body.vary.items():
        try:
            found = varied_setting(path, text)
        except ValueError as error:
            raise Problem(Code.INVALID, str(error)) from None
        for end in found.choices or (found.low, found.high):
            _changes(state, config, BranchStart(parent=body.parent, name=body.name, changes={path: end}))
        values[path] = first_values(found, body.size, rng)
    members = []
    for number, name in enumerate(names):
        own = {path: each[number] for path, each in values.items()}
        changes = _changes(state, config, BranchStart(parent=body.parent, name=body.name, changes=own))
        key = f"{body.parent}.{name}"
        members.append(BranchSpec(key, body.parent, body.name, changes, shares_games=True))
    return StartPopulation(tuple(members), body.vary, round(body.gpu_hours * HOUR_MS), seed)


def _names(name: str, runs: int) -> list[str]:
    return [name, *(f"{name}-{number}" for number in range(2, runs + 1))]


def _changes(state: State, config: GameConfig, body: BranchStart) -> dict[str, str]:
    """The changes as the log has them: by path, JSON."""
    name = f"config/{body.parent}"
    value: dict[str, Any] = msgspec.json.decode(settings_codec.encode_all_fields(config))
    found = {}
    for path, given in body.changes.items():
        template = state.template(asked) if (asked := setting_fields.template_asked(path, value)) else None
        if template is not None and (why := setting_fields.unread(path, asked, template)):
            raise Problem(Code.INVALID, why)
        try:
            new = setting_fields.change_field(name, value, path, given)
        except ValueError as error:
            raise Problem(Code.INVALID, str(error)) from None
        found[path] = msgspec.json.encode(new, order="sorted").decode()
    try:
        changed = decode_setting(name, msgspec.json.encode(value).decode())
    except ValueError as error:
        raise Problem(Code.INVALID, str(error)) from None
    assert isinstance(changed, GameConfig)  # the group says so
    if changed.players != config.players:
        raise Problem(Code.INVALID, f"players: a branch plays the game of {body.parent}, which has {config.players}")
    if not changed.enabled:
        advice = f"`ringrift-node settings change {name} enabled=true` has both learn"
        text = "leave out enabled=false" if config.enabled else f"its parent is not enabled; {advice}"
        raise Problem(Code.INVALID, f"a branch would learn nothing: {text}")
    before, after = ({stage.template for stage in one.stages.values()} for one in (config, changed))
    for unknown in sorted(after - before - state.templates().keys()):
        text = f"no setting template/{unknown} exists{known_names(unknown, state.templates())}"
        raise Problem(Code.NOT_FOUND, text)
    if why := work_defaults.stage_problem(state, changed):
        raise Problem(Code.INVALID, why)
    return found


def _version(state: State, config: GameConfig, word: str) -> str:
    """The digest of a version that the programs of a config can run."""
    templates = (state.template(stage.template) for stage in config.stages.values())
    projects = {template.project for template in templates if template is not None and template.project}
    if not projects:
        raise Problem(
            Code.INVALID,
            "no program of this config comes from a project whose code travels; "
            "`ringrift-node workload adopt CHECKOUT` makes a first version",
        )
    try:
        project, version = versions.find(state, word, min(projects) if len(projects) == 1 else "")
    except Problem as problem:
        if problem.code != Code.NOT_FOUND:
            raise
        packs = "`ringrift-node workload update CHECKOUT` packs the code of a checkout as it is then"
        raise Problem(Code.NOT_FOUND, f"{problem}; {packs}") from None
    if project not in projects:
        raise Problem(Code.INVALID, f"version {version.title} is one of {project}, of which this config runs nothing")
    return version.digest

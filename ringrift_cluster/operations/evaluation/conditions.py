"""Validates the conditions that a request gives for one test, and describes the conditions of a test in responses."""

from __future__ import annotations

from collections.abc import Mapping, Set

from executors.engines import version_players
from executors.engines.learner_checks import describe_invalid_value, normalize_values
from executors.engines.learner_parameters import MATCH_ENGINE, find_declared_parameters
from executors.jobs import templates
from executors.text.suggestions import known_names_hint
from ringrift_cluster.operations.projects.versions import resolve_code_version
from ringrift_cluster.protocol.base import param_to_string
from ringrift_cluster.protocol.conditions import PlayingConditions
from ringrift_cluster.protocol.match_plans import NewPlan
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.plans import ConditionOverrides
from statemachine.errors import Code
from statemachine.evaluation.conditions import are_players_run_by_play_stage, select_stage_for_players
from statemachine.schema.conditions import Conditions
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.plans import Plan
from statemachine.settings.game_configs import GameConfig, Stage
from statemachine.settings.templates import Template
from statemachine.state import State

_NAME_THE_PLAYERS = "name the players instead"
#: The parameters that the cluster sets for each job, with what to do instead of overriding them.
_ADVICE_FOR_RESERVED_PARAMS = {
    **dict.fromkeys(("a", "b", "model", "participant_a", "participant_b", *templates.PLAYER_TREES), _NAME_THE_PLAYERS),
    **dict.fromkeys(("options_a", "options_b"), "append the options to a player, as in current,Hash=64"),
    **dict.fromkeys(("seed", "meeting", templates.FIRST_OPENING, templates.OPENING_SEED), "omit the parameter"),
    "engine": "append the search settings to a player, as in g12@gumbel-mcts:64",
    "games": "set the length of the test with --games",
    "groups": "set the size of the jobs with gate.groups_per_job in the config",
    "tree_model": _NAME_THE_PLAYERS,
}


def build_condition_overrides(
    state: State, config: GameConfig, players: tuple[str, ...], body: NewPlan
) -> ConditionOverrides:
    """Return the conditions that a request gives for its test. Raises Problem if they are invalid."""
    stage = select_stage_for_players(config, players)
    template_name = stage.template
    params = {name: param_to_string(value) for name, value in (body.params or {}).items()}
    for name in params:
        require_program_to_receive_parameter(state, template_name, name)
    template = state.template(template_name)
    if template is not None:
        params = normalize_values(template.argv, params)
        if error := describe_invalid_value(template.argv, params):
            raise Problem(Code.INVALID, f"the parameter {error}")
        _refuse_unread_parameters(template, stage, players, params.keys())
    if not body.referee:
        return ConditionOverrides(params)
    if are_players_run_by_play_stage(players):
        problem = "the nodes referee the games of players with @version"
    elif template is None or not template.project:
        problem = f"the template {template_name!r} does not run the uploaded code of a project"
    else:
        _, version = resolve_code_version(state, body.referee, template.project)
        return ConditionOverrides(params, version.digest)
    raise Problem(Code.INVALID, f"cannot use the referee of version {body.referee!r}, because {problem}; omit it")


def _refuse_unread_parameters(template: Template, stage: Stage, players: tuple[str, ...], names: Set[str]) -> None:
    """Raise Problem for a parameter of the built-in evaluation that the engine of no player reads."""
    default_engine = (template.defaults | stage.params).get(MATCH_ENGINE.name, "")
    engine_lists = (version_players.extract_search_settings(player) or default_engine for player in players)
    engines = {engine.strip().partition(":")[0] for text in engine_lists for engine in text.split(",")}
    declarations = find_declared_parameters(template.argv)
    for name in sorted(names & declarations.keys()):
        engine = declarations[name].engine
        if engine and default_engine and engine not in engines:
            raise Problem(
                Code.INVALID,
                f"the parameter {name} applies only to the engine {engine}, which no player uses; omit it, or name a "
                f"player such as champion@{engine}",
            )


def require_program_to_receive_parameter(state: State, template_name: str, name: str) -> None:
    """Raise Problem unless a user can set this parameter of an evaluation program."""
    if advice := _ADVICE_FOR_RESERVED_PARAMS.get(name):
        raise Problem(Code.INVALID, f"invalid parameter {name!r}: the cluster sets it for each job; {advice}")
    template = state.template(template_name)
    used_names = templates.used_parameter_names(template) if template is not None else set()
    if name not in used_names:
        hint = known_names_hint(name, sorted(used_names - _ADVICE_FOR_RESERVED_PARAMS.keys()))
        raise Problem(
            Code.INVALID,
            f"invalid parameter {name!r}: the evaluation program would never receive it, because the template "
            f"{template_name!r} does not use {{{name}}}{hint or '; add the placeholder to its command'}",
        )


def build_conditions_view(state: State, test: Plan | Gauntlet) -> PlayingConditions | None:
    """Describe the conditions of a test, or return None if the test follows the current settings."""
    if not test.conditions:
        return None
    has_referee_version = not (isinstance(test, Plan) and are_players_run_by_play_stage(test.spec.players))
    return describe_conditions(state, test.spec.config, test.conditions, has_referee_version=has_referee_version)


def omit_reserved_params(params: Mapping[str, str]) -> dict[str, str]:
    """Return the parameters of an evaluation without those that the cluster sets for each job."""
    return {name: value for name, value in params.items() if name not in _ADVICE_FOR_RESERVED_PARAMS}


def describe_conditions(
    state: State, key: str, conditions: Conditions, *, has_referee_version: bool = True
) -> PlayingConditions | None:
    """Describe conditions under which games of config `key` are played, or return None if no template is pinned."""
    template, pinned = state.template(conditions.template), state.pinned_templates.get(conditions.template)
    if template is None or pinned is None:
        return None
    config = state.config(key)
    has_harness = has_referee_version and not (config is not None and config.evaluation_only)
    defaults = omit_reserved_params(template.defaults)
    return PlayingConditions(
        template=pinned.source,
        command=[*template.argv],
        env=template.env,
        params=dict(sorted((defaults | conditions.params).items())),
        overridden=[*conditions.overridden],
        project=template.project,
        version=pinned.version if has_referee_version else "",
        commit=pinned.revision if has_referee_version else "",
        harness=conditions.harness if has_harness else "",
        needs=conditions.needs or state.needs_of_template(conditions.template),
    )

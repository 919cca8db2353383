"""Determines the players, lengths and conditions that a new test of a config can have."""

from __future__ import annotations

import math

from executors.engines import version_players
from executors.engines.names import BASELINES
from ringrift_cluster.config.settings_profiles import runs_builtin_program
from ringrift_cluster.operations.evaluation import player_inputs
from ringrift_cluster.operations.evaluation.conditions import omit_reserved_params
from ringrift_cluster.operations.evaluation.players import CHAMPION, PlayerNameResolver
from ringrift_cluster.protocol.gauntlets import Thoroughness
from ringrift_cluster.protocol.player_tests import (
    CodeVersionChoice,
    GatingLength,
    PlayerTestChoices,
    PlayerTestChoicesQuery,
)
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.projects import ProjectVersions
from statemachine.state import State

#: The game limits of a gating test that a user starts. With the default bounds, even winning every game decides only
#: after 34 games.
CAP_GAMES = {Thoroughness.QUICK: 40, Thoroughness.STANDARD: 50, Thoroughness.THOROUGH: 100}


def list_test_choices(state: State, query: PlayerTestChoicesQuery) -> PlayerTestChoices:
    """List the baselines, code versions, parameters and gating lengths that a new test of a config can use."""
    config = PlayerNameResolver(state, query.config).require_config()
    template = state.template(config.gate.stage.template)
    project = state.project(template.project) if template is not None and template.project else None
    is_built_in = runs_builtin_program(template, "evaluation")
    defaults = template.defaults if template is not None else {}
    return PlayerTestChoices(
        baselines=[*(BASELINES if is_built_in else config.gate.baselines)],
        versions=_list_code_versions(state, config, project) if project is not None else [],
        params=dict(sorted(omit_reserved_params(defaults | config.gate.stage.params).items())),
        games_per_opening=config.players,
        gating_lengths=[] if config.evaluation_only else _list_gating_lengths(state, config),
    )


def _list_code_versions(state: State, config: GameConfig, project: ProjectVersions) -> list[CodeVersionChoice]:
    prefix = ""
    if player_inputs.template_uses_placeholders(state, config, player_inputs.VERSION):
        prefix = version_players.GIT if config.evaluation_only else f"{CHAMPION}@{version_players.GIT}"
    elif config.play is not None:
        prefix = f"{CHAMPION}@{version_players.ENGINE}"
    choices = []
    for version in reversed(project.versions):
        digits = version.digest[:12]
        is_selected = version.digest == project.selected
        choices.append(CodeVersionChoice(digits, version.revision(10), is_selected, prefix + digits if prefix else ""))
    return choices


def _list_gating_lengths(state: State, config: GameConfig) -> list[GatingLength]:
    limits = {str(mode): games for mode, games in CAP_GAMES.items()}
    limits[""] = config.gate.cap_games
    lengths = []
    for mode, limit in limits.items():
        games = config.players * math.ceil(limit / config.players)
        lengths.append(GatingLength(mode, games, games >= config.gate.floor_games))
    return lengths

"""Refuses a player whose name, model, settings or code version the evaluation program would never receive."""

from __future__ import annotations

import re

from executors.engines import player_options
from executors.engines.names import ENGINES
from executors.engines.version_players import GIT
from executors.jobs import model_inputs
from executors.jobs.templates import used_parameter_names
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.projects import ProjectVersion
from statemachine.state import State
from statemachine.types import is_valid_id

#: The sets of placeholders through which a program can receive each property of the players.
NAME = (("a", "b"),)
ENGINE = (("engine",), ("participant_a", "participant_b"))
OPTIONS = (("options_a", "options_b"),)
VERSION = (("tree_a", "tree_b"),)

#: Matches search settings that cannot be a mistyped branch or commit, such as `nodes:300`.
_NUMERIC_SETTING = re.compile(r"(?!(?:branch|commit|ref|rev|tag):)[\w-]+:[0-9]+(?:\.[0-9]+)?")

Placeholders = tuple[tuple[str, ...], ...]


def template_uses_placeholders(state: State, config: GameConfig, alternatives: Placeholders) -> bool:
    """Return whether the evaluation template uses one of the sets of placeholders."""
    template = state.template(config.gate.stage.template)
    used_names = used_parameter_names(template) if template is not None else set()
    return any(used_names.issuperset(names) for names in alternatives)


def require_template_placeholders(
    state: State, config: GameConfig, alternatives: Placeholders, word: str, subject: str
) -> None:
    """Raise Problem unless the evaluation program receives `subject` of the player `word`.

    Without a template, external workers play the games, and they receive all parameters.
    """
    name = config.gate.stage.template
    if state.template(name) is not None and not template_uses_placeholders(state, config, alternatives):
        placeholders = " and ".join(f"{{{placeholder}}}" for placeholder in alternatives[0])
        raise Problem(
            Code.INVALID,
            f"invalid player {word[:200]!r}: the evaluation program would never receive {subject}, because the "
            f"template {name!r} does not use {placeholders}; pass that to the program, or list it in the template's "
            "`defaults` if the program reads spec.json",
        )


def must_pass_player_names(state: State, config: GameConfig) -> bool:
    """Return whether models and baselines are known to reach the evaluation program only through its template.

    The program of any other training project may read them from spec.json.
    """
    template = state.template(config.gate.stage.template)
    project = state.project(template.project) if template is not None and template.project else None
    return config.evaluation_only or (project is not None and project.embeds_models)


def require_model_is_received(state: State, config: GameConfig, version: ProjectVersion | None, word: str) -> None:
    """Raise Problem unless the program receives the model of a player, as a file or built into its code version."""
    template = state.template(config.gate.stage.template)
    if template is None or version is None or not template_uses_placeholders(state, config, VERSION):
        require_template_placeholders(state, config, NAME, word, "its model")
        return
    for side in "ab":
        if problem := model_inputs.explain_unreceived_model(template, version, side):
            raise Problem(Code.INVALID, f"invalid player {word[:200]!r}: {problem}")


def require_search_settings_are_received(state: State, config: GameConfig, settings: str, word: str) -> None:
    """Raise Problem unless the program receives the text after `@` as search settings."""
    if "@" in settings or player_options.SEPARATOR in settings or not is_valid_id(settings):
        raise Problem(
            Code.INVALID,
            f"invalid player {word[:200]!r}: expected either search settings or a code version after the model, "
            f"as in g12@gumbel-mcts:64 or g12@{GIT}my-patch",
        )
    require_template_placeholders(state, config, ENGINE, word, repr(f"@{settings}"))
    # The referee of an engine project typically uses the participant placeholders only to label the games.
    plays_versions = template_uses_placeholders(state, config, VERSION)
    looks_like_settings = settings in ENGINES or _NUMERIC_SETTING.fullmatch(settings)
    if plays_versions and not looks_like_settings:
        subject = f"{f'@{settings}'!r} (a code version is written @{GIT}REF, and options follow a comma)"
        require_template_placeholders(state, config, ENGINE[:1], word, subject)

"""Refuses a player whose name, settings or code version the evaluation program would never receive."""

from __future__ import annotations

from executors.jobs.templates import used_parameter_names
from ringrift_cluster.protocol.problems import Problem
from statemachine.errors import Code
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State

#: The sets of placeholders through which a program can receive each property of the players.
NAME = (("a", "b"),)
ENGINE = (("engine",), ("participant_a", "participant_b"))
OPTIONS = (("options_a", "options_b"),)
VERSION = (("tree_a", "tree_b"),)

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

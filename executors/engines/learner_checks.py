"""Finds the values that a built-in program would refuse, before any job runs it."""

from __future__ import annotations

from collections.abc import Mapping

from executors.engines.learner_parameters import (
    LINES,
    MATCH_ENGINE,
    OPENSPIEL_OPTION,
    Parameter,
    find_declared_parameters,
    find_program,
)
from executors.engines.names import parse_engine, parse_engine_list
from statemachine.accounting.speeds import AUTO
from statemachine.evaluation.equal_time import EQUAL_TIME
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template


def uses_builtin_trainer(config: GameConfig, training_template: Template | None) -> bool:
    """Return whether the built-in trainer reads a config's games, without a stage that converts them first."""
    return training_template is not None and not config.steps and find_program(training_template.argv) == "training"


def normalize_values(argv: tuple[str, ...], params: Mapping[str, str]) -> dict[str, str]:
    """Return `params` with the values spelled as a template's built-in program accepts them."""
    declarations = find_declared_parameters(argv)
    return {name: declarations[name].normalize(text) if name in declarations else text for name, text in params.items()}


def describe_invalid_value(argv: tuple[str, ...], params: Mapping[str, str]) -> str:
    """Describe the first of `params` that a template's built-in program would refuse, or return an empty string."""
    for name, parameter in find_declared_parameters(argv).items():
        if name == "games" and params.get(name) == AUTO:
            continue  # The cluster replaces this value with a number before the program starts.
        if name in params and (reason := _explain_refusal(argv, parameter, params[name])):
            return f"{name} cannot be {params[name]!r}; {reason}"
    return ""


def _explain_refusal(argv: tuple[str, ...], parameter: Parameter, text: str) -> str:
    if not parameter.accepts(text):
        return f"expected {parameter.allowed_values}"
    if parameter is LINES and text == "on" and OPENSPIEL_OPTION in argv:
        return "expected off, because only the built-in games have line features"
    return _explain_invalid_engines(text) if parameter is MATCH_ENGINE else ""


def _explain_invalid_engines(text: str) -> str:
    first_engine, _, second_engine = text.partition(",")
    try:
        if first_engine.strip() == EQUAL_TIME:
            parse_engine(second_engine.strip())
        else:
            parse_engine_list(text)
    except ValueError as error:
        return str(error)
    return ""

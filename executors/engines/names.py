"""Names that the built-in programs recognize. This module can be imported without numpy."""

from __future__ import annotations

from executors.engines.learner_parameters import SIMULATIONS, TEMPERATURE

#: Players that need no model.
BASELINES = ("random", "heuristic")
#: Engines that can play a model, each with the parameter that the number in `ENGINE:NUMBER` sets.
ENGINES = {parameter.engine: parameter for parameter in (TEMPERATURE, SIMULATIONS)}


def parse_engine(text: str) -> tuple[str, dict[str, float]]:
    """Parse `gumbel-mcts` or `gumbel-mcts:64` into an engine name and its arguments. Raises ValueError."""
    name, colon, number = text.partition(":")
    if name not in ENGINES:
        raise ValueError(f"unknown engine {name!r} for a model; expected one of: {', '.join(ENGINES)}")
    if not colon:
        return name, {}
    parameter = ENGINES[name]
    if not parameter.accepts(number):
        raise ValueError(
            f"invalid engine {text!r}: the {parameter.name} of {name} must be from {parameter.minimum:g} to "
            f"{parameter.maximum:g}"
        )
    return name, {parameter.name: int(number) if parameter.kind is int else float(number)}


def parse_engine_list(text: str) -> tuple[tuple[str, dict[str, float]], ...]:
    """Parse one engine, or two that are separated by a comma. Raises ValueError."""
    engine_specs = text.split(",")
    if len(engine_specs) > 2:
        raise ValueError(f"{text!r} lists {len(engine_specs)} engines; expected at most 2, one for each side")
    return tuple(parse_engine(engine_spec.strip()) for engine_spec in engine_specs)


#: The variable that holds the path of the user's game: a Python file, or a directory that contains one.
MODULE_VARIABLE = "RINGRIFT_GAME_MODULE"

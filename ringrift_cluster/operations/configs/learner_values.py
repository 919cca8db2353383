"""Applies the declarations of the built-in programs to the values that a request sets in a config."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from executors.engines.learner_parameters import (
    CONSIDERED,
    SIMULATIONS,
    TEMPERATURE,
)
from executors.engines.names import BASELINES, ENGINES
from ringrift_cluster.operations.configs.config_parameters import ConfigParameters
from ringrift_cluster.protocol.base import param_to_string
from statemachine.settings.search_depth import derive_considered_actions

_GATE_ENGINE_PATH = "gate.stage.params.engine"
_SELFPLAY_PARAMS = "selfplay.stage.params"
_SIMULATIONS_PATH, _CONSIDERED_PATH = (f"{_SELFPLAY_PARAMS}.{entry.name}" for entry in (SIMULATIONS, CONSIDERED))


def complete_values(parameters: ConfigParameters, values_by_path: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values as the built-in programs spell them, together with the values that depend on them."""
    values = dict(values_by_path)
    for path, value in values_by_path.items():
        declaration = parameters.find_declaration(path)
        if declaration is not None and isinstance(value, str | int | float):
            values[path] = declaration.normalize(param_to_string(value))
    return values | _derive_considered_value(parameters, values) | _derive_gate_engine(parameters, values)


def _derive_gate_engine(parameters: ConfigParameters, values: Mapping[str, Any]) -> dict[str, str]:
    """Let the gate play with the engine that a new harness names. The harness alone only labels the ratings."""
    harness = str(values.get("gate.harness"))
    is_declared = parameters.find_declaration(_GATE_ENGINE_PATH) is not None
    names_engine = harness.partition(":")[0] in ENGINES
    return {_GATE_ENGINE_PATH: harness} if is_declared and names_engine and _GATE_ENGINE_PATH not in values else {}


def _derive_considered_value(parameters: ConfigParameters, values: Mapping[str, Any]) -> dict[str, str]:
    """Let `considered` follow a change of `simulations`, unless it differs from the usual value."""
    is_declared = all(map(parameters.find_declaration, (_SIMULATIONS_PATH, _CONSIDERED_PATH)))
    if not is_declared or _CONSIDERED_PATH in values or _SIMULATIONS_PATH not in values:
        return {}
    texts = [str(parameters.values.get(_SIMULATIONS_PATH)), str(values[_SIMULATIONS_PATH])]
    if not all(map(SIMULATIONS.accepts, texts)):
        return {}
    old_value, new_value = (str(derive_considered_actions(int(text))) for text in texts)
    has_usual_value = parameters.values.get(_CONSIDERED_PATH) == old_value
    return {_CONSIDERED_PATH: new_value} if has_usual_value and new_value != old_value else {}


def explain_unread_parameter(changed: ConfigParameters, path: str) -> str:
    """Return an error if no engine of its stage reads a parameter, or an empty string. `changed` has the new values."""
    declaration = changed.find_declaration(path)
    stage, name = path.partition(".")[0], path.rpartition(".")[2]
    # A schedule can select further engines.
    engine_texts = [
        str(text)
        for other, text in changed.values.items()
        if other.startswith(f"{stage}.") and other.endswith(".engine")
    ]
    engines = {text.partition(":")[0] for text in engine_texts}
    are_known = engines and engines <= {*BASELINES, *ENGINES} and not any("," in text for text in engine_texts)
    if declaration is None or declaration.engine in ("", *engines) or not are_known:
        return ""
    problem = f"{stage}.{name} applies only to the engine {declaration.engine}, but {stage}.engine is {min(engines)}"
    if name == TEMPERATURE.name:
        return f"{problem}; to vary the games of self-play, raise selfplay.opening_plies"
    return f"{problem}; change the engine too, or omit this value"

"""Changes single fields of a setting from user input, such as `training.stage.params.learning_rate` and `3e-4`.

The field's current type determines how the new value is parsed: a string field keeps it as a string, and a numeric
field reads `1,5` as a number. Stage parameters are always strings. In a list of named objects, such as `steps`, a path
selects an element by its name.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from typing import Any

import msgspec

from executors.engines import modes as engine_modes
from executors.engines.learner_parameters import find_declared_parameters
from executors.jobs import templates
from executors.text import numbers
from executors.text.suggestions import known_names_hint
from ringrift_cluster.protocol.base import param_to_string
from ringrift_cluster.protocol.unit_fields import find_quantity, get_setting_type, parse_units
from statemachine.errors import UNDECODABLE
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template
from statemachine.types import Needs

#: The name of the object that contains a stage's parameters.
PARAMS = "params"


def find_parent_object(value: Any, path: str) -> dict[str, Any] | None:
    """Return the object that contains, or would contain, the field `path`. Return None if there is no such object."""
    for step in path.split(".")[:-1]:
        if isinstance(value, list):
            value = next(
                (element for element in value if isinstance(element, dict) and element.get("name") == step), None
            )
        else:
            value = value.get(step) if isinstance(value, dict) else None
    return value if isinstance(value, dict) else None


def change_field(name: str, value: dict[str, Any], path: str, given: Any) -> Any:
    """Set one field of the setting `name` in place, and return the field's new value.

    `value` is the whole setting as plain data. `given` is either a string to parse or a decoded JSON value. Raises
    ValueError if the path or the value is invalid.
    """
    container = find_parent_object(value, path)
    *parents, field = path.split(".")
    if container is None:
        raise ValueError(f"setting {name} has no object at {'.'.join(parents)}")
    old_setting, old_value = deepcopy(value), container.get(field)
    is_parameter = parents[-1:] == [PARAMS]
    if not isinstance(given, str):
        is_scalar = isinstance(given, bool | int | float)
        if is_parameter and not is_scalar:
            raise ValueError(f"{path}: a parameter must be a string, a number, true or false")
        container[field] = (
            param_to_string(given) if is_parameter or (isinstance(old_value, str) and is_scalar) else given
        )
        return _replace_units_in_field(name, value, path, old_setting)
    # A string field stays a string, even if the new value looks like a number.
    is_text = is_parameter or isinstance(old_value, str)
    # Text that is not JSON is left to the parser of durations and sizes, for which `5M` is not simply a number.
    has_unit = find_quantity(get_setting_type(name), path) is not None
    parsed = given if is_text else _parse_setting_field_value(path, given, None if has_unit else old_value)
    container[field] = given
    if isinstance(parsed, str) or not _is_valid_setting(name, value):
        container[field] = parsed
    return _replace_units_in_field(name, value, path, old_setting)


def reject_default_for_number(
    value: Any, path: str, given: Any, find_template: Callable[[str], Template | None]
) -> None:
    """Raise ValueError if a numeric stage parameter is given no value, or `default`, which resets nothing.

    An unset parameter refuses only the word. One that holds text accepts both, as a program can have such modes.
    """
    if not isinstance(given, str) or given.strip().lower() not in ("default", ""):
        return
    parent_path, _, field = path.rpartition(".")
    stage_path, _, parent = parent_path.rpartition(".")
    if parent != PARAMS and ".params_by_games." not in path:
        return
    current = (find_parent_object(value, path) or {}).get(field)
    template_name = (find_parent_object(value, f"{stage_path}.template") or {}).get("template")
    template = find_template(template_name) if isinstance(template_name, str) else None
    if current is None and template is not None:
        current = template.defaults.get(field)
    # A declared parameter has its own check, whose error names the range.
    is_declared = template is not None and field in find_declared_parameters(template.argv)
    if is_number(str(current)) and not given.strip() and not is_declared:
        raise ValueError(f"{path}: the value is empty; expected a number, such as {current}")
    if given.strip() and (current is None or is_number(str(current))):
        raise ValueError(
            f"{path}: {given!r} does not reset a parameter, and the program would receive that word; specify the value "
            "itself, or run `ringrift-node projects add DIRECTORY --reset` to restore all values of ringrift.toml"
        )


def normalize_job_parameter(value: Any, path: str, text: str, find_template: Callable[[str], Template | None]) -> str:
    """Respell a built-in program's parameter, such as `1e3`, as the program accepts it. Return other text unchanged."""
    parent_path, _, field = path.rpartition(".")
    if parent_path == "defaults":
        argv = value.get("argv", ())
    else:
        part, is_scheduled, _ = path.partition(".params_by_games.")
        stage_path, _, parent = parent_path.rpartition(".")
        if not is_scheduled and parent != PARAMS:
            return text
        stage = find_parent_object(value, f"{part}.stage.template" if is_scheduled else f"{stage_path}.template")
        template_name = (stage or {}).get("template")
        template = find_template(template_name) if isinstance(template_name, str) else None
        argv = template.argv if template else ()
    if not isinstance(argv, list | tuple):
        return text
    declaration = find_declared_parameters(tuple(map(str, argv))).get(field)
    return declaration.normalize(text) if declaration else text


def is_number(text: str) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True


def _replace_units_in_field(name: str, value: dict[str, Any], path: str, old_setting: dict[str, Any]) -> Any:
    """Convert the durations and sizes in a field to numbers, in place, and return the field's value."""
    field = path.rpartition(".")[2]
    container = find_parent_object(value, path)
    converted_container = find_parent_object(parse_units(value, get_setting_type(name), stored=old_setting), path)
    assert container is not None  # The caller has just set the field.
    assert converted_container is not None
    container[field] = converted_container[field]
    return container[field]


def list_stage_paths(config: GameConfig) -> dict[str, str]:
    """Return the field path of each pipeline stage in a config's setting, by the work type of the stage's items."""
    return {
        "initial": "initial",
        "selfplay": "selfplay.stage",
        **{step.name: f"steps.{step.name}.stage" for step in config.steps},
        "training": "training.stage",
        **{step.name: f"after_training.{step.name}.stage" for step in config.after_training},
        "evaluation": "gate.stage",
    }


def copy_inherited_needs(value: Any, path: str, find_template: Callable[[str], Template | None]) -> dict[str, Any]:
    """If `path` is one requirement of a stage that has no `needs`, give the stage those of its template, in place.

    A stage's `needs` replace all those of its template, so changing one requirement would otherwise drop the others.
    Return the copied requirements that differ from the defaults.
    """
    parent = path.rpartition(".")[0]
    owner = find_parent_object(value, parent)
    if parent.rpartition(".")[2] != "needs" or owner is None or owner.get("needs") is not None:
        return {}
    template = find_template(owner["template"]) if isinstance(owner.get("template"), str) else None
    inherited = msgspec.structs.asdict((template.needs if template else None) or Needs())
    defaults = msgspec.structs.asdict(Needs())
    copied = {field: amount for field, amount in inherited.items() if amount != defaults[field]}
    owner["needs"] = dict(copied)
    return copied


def find_template_name_if_parameter_is_new(path: str, value: Any) -> str:
    """Return the stage's template name if `path` adds a new stage parameter, which the template must then use.

    Return an empty string for any other field. An existing parameter is not checked, because the job may read it
    directly.
    """
    stage, _, parent = path.rpartition(".")[0].rpartition(".")
    if parent != PARAMS or path.rpartition(".")[2] in (find_parent_object(value, path) or ()):
        return ""
    template_name = (find_parent_object(value, f"{stage}.template") or {}).get("template")
    return template_name if isinstance(template_name, str) else ""


def explain_unused_template_parameter(path: str, name: str, template: Template) -> str:
    """Return an error message if the template `name` does not use the parameter at `path`, or an empty string."""
    parameter, parameters = path.rpartition(".")[2], templates.used_parameter_names(template)
    program = engine_modes.identify_selfplay_program(template.argv)
    if program is not None and program.weights:
        # These programs get tuned weights without a placeholder. An empty parameter restores the original weights.
        parameters.add(templates.WEIGHTS)
    return (
        ""
        if parameter in parameters
        else f"template {name!r} has no parameter {parameter!r}{known_names_hint(parameter, sorted(parameters))}"
    )


def _is_valid_setting(name: str, value: object) -> bool:
    try:
        settings_codec.decode_setting_json(name, msgspec.json.encode(value).decode())
    except ValueError:
        return False
    return True


def _parse_setting_field_value(path: str, text: str, old: object) -> Any:
    """Parse `text` as JSON, or as a loosely written number or boolean if `old` is one. Return other text unchanged."""
    try:
        parsed = msgspec.json.decode(text.lower() if isinstance(old, bool) else text)
    except UNDECODABLE:
        if isinstance(old, bool) or not isinstance(old, int | float) or numbers.parse_number(text) is None:
            return text
        try:
            parsed = numbers.parse_finite_number(text)
        except ValueError as error:
            raise ValueError(f"{path}: {text!r} {error}") from error
    return int(parsed) if isinstance(old, int) and isinstance(parsed, float) and parsed.is_integer() else parsed

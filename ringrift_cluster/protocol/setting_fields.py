"""Single fields of a setting as people name and type them: `training.stage.params.learning_rate` and `3e-4`.

What stands in a field decides how its new value is read: text stays text, and 1,5 is a number where one stands. The
parameters of stages are text. A list of named things, such as `steps`, is entered by the name of one.
"""

from __future__ import annotations

from typing import Any

import msgspec

from executors.jobs import templates
from executors.text import numbers
from executors.text.suggestions import known_names
from ringrift_cluster.protocol.base import as_text
from statemachine.errors import UNDECODABLE
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template

#: the last object on the path of a parameter
PARAMS = "params"


def find_object(value: Any, path: str) -> dict[str, Any] | None:
    """The object that has the field `path` of a setting, or would have it; None when there is no such object."""
    for step in path.split(".")[:-1]:
        if isinstance(value, list):
            value = next((one for one in value if isinstance(one, dict) and one.get("name") == step), None)
        else:
            value = value.get(step) if isinstance(value, dict) else None
    return value if isinstance(value, dict) else None


def change_field(name: str, value: dict[str, Any], path: str, given: Any) -> Any:
    """Give one field of the setting `name` another value, in place, and return what stands there now.

    `value` has all fields of the setting as plain data, and `given` is text, or already what JSON has in its place.
    Raises ValueError with a sentence.
    """
    place = find_object(value, path)
    *above, last = path.split(".")
    if place is None:
        raise ValueError(f"{name} has no object {'.'.join(above)}")
    before = place.get(last)
    is_parameter = above[-1:] == [PARAMS]
    if not isinstance(given, str):
        scalar = isinstance(given, bool | int | float)
        if is_parameter and not scalar:
            raise ValueError(f"{path}: a parameter is a text, a number, true or false")
        place[last] = as_text(given) if is_parameter or (isinstance(before, str) and scalar) else given
        return place[last]
    # What is text stays so, also where it looks like a number.
    read = given if is_parameter or isinstance(before, str) else _read(path, given, before)
    place[last] = given
    if isinstance(read, str) or not _is_good(name, value):
        place[last] = read
    return place[last]


def template_asked(path: str, value: Any) -> str:
    """The template that has to read what `path` names: a parameter that its stage does not have yet.

    Empty for any other field. A parameter that is there already may be one that the program reads by itself.
    """
    stage, _, above = path.rpartition(".")[0].rpartition(".")
    if above != PARAMS or path.rpartition(".")[2] in (find_object(value, path) or ()):
        return ""
    found = (find_object(value, f"{stage}.template") or {}).get("template")
    return found if isinstance(found, str) else ""


def unread(path: str, name: str, template: Template) -> str:
    """Why a parameter would change nothing: the template `name` does not read it. Empty when it does."""
    last, known = path.rpartition(".")[2], templates.parameters(template)
    return "" if last in known else f"template {name!r} has no parameter {last!r}{known_names(last, sorted(known))}"


def _is_good(name: str, value: object) -> bool:
    try:
        settings_codec.decode(name, msgspec.json.encode(value).decode())
    except ValueError:
        return False
    return True


def _read(path: str, text: str, old: object) -> Any:
    """JSON, or in place of a number or of true and false what people write for it; any other text as itself."""
    try:
        found = msgspec.json.decode(text.lower() if isinstance(old, bool) else text)
    except UNDECODABLE:
        if isinstance(old, bool) or not isinstance(old, int | float) or numbers.read(text) is None:
            return text
        try:
            found = numbers.value(text)
        except ValueError as error:
            raise ValueError(f"{path}: {text!r} {error}") from error
    return int(found) if isinstance(old, int) and isinstance(found, float) and found.is_integer() else found

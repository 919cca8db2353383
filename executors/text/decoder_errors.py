"""Rewrites msgspec's validation errors as messages that name the field and the value that it must have."""

from __future__ import annotations

import copy
import re
from collections.abc import Callable
from typing import Any

from statemachine.types import HEX, HEX_OR_NOTHING, NAME

#: Human-readable descriptions of the string patterns, for error messages.
PATTERN_DESCRIPTIONS = {
    NAME: "a name (letters, digits and . _ : @ / + -, starting with a letter or digit)",
    HEX: "a sha256 (64 lower-case hex digits)",
    HEX_OR_NOTHING: "a sha256 (64 lower-case hex digits)",
}

_TYPE_NAMES = {
    "int": "an integer",
    "float": "a number",
    "str": "a string",
    "bool": "a boolean (true or false)",
    "array": "a list",
    "object": "an object",
}
_BOUNDS = {">=": "at least", "<=": "at most", ">": "more than", "<": "less than"}
_LOCATED = re.compile(r"(.*) - at (`key` in )?`\$([^`]*)`(.*)", re.DOTALL)
_EXPECTED = re.compile(r"Expected `([^`]+)`(.*?)(?:, got `?([^`]+)`?)?", re.DOTALL)
_BOUND = re.compile(r" (of length )?([<>]=?) (\S+)")


def explain(error: Exception, root: str = "$") -> str:
    """Return a readable message for a decoding error. Errors of other kinds keep their text.

    Field paths start with `root`: JSONPath's `$` by default, or the name of the enclosing TOML table, or nothing.
    """
    text = str(error)
    problem, is_key, path, suffix = text, "", "", ""
    if match := _LOCATED.fullmatch(text):
        problem, is_key, path, suffix = match.groups()
    is_json_path = root == "$" and bool(path)
    field = root + path if is_json_path else (root.removesuffix("$") + path).lstrip(".")
    subject = f"{'each key of ' if is_key else ''}field `{field}`" if field else "the value"
    location = f" in `{field}`" if field else ""
    if expected := _EXPECTED.fullmatch(problem):
        actual = f", not {_describe_type_union(expected[3])}" if expected[3] else ""
        return f"{subject} must be {_describe_constrained_type(expected[1], expected[2])}{actual}{suffix}"
    if problem.startswith("Object missing required field "):
        return f"{problem.removeprefix('Object ')}{location}{suffix}"
    if problem.startswith("Object contains unknown field "):
        return f"{problem.removeprefix('Object contains ')}{location}{suffix}"
    if invalid := re.fullmatch(r"Invalid (?:enum )?value (.*)", problem, re.DOTALL):
        return f"{subject} cannot be {invalid[1]}{suffix}"
    return f"{subject}: {problem}{suffix}" if field else text


def add_map_key_to_error(message: str, error: Exception, data: Any, convert: Callable[[Any], object]) -> str:
    """Replace the first `[...]` in the message for `error` with the key of the map entry that `convert` rejects.

    msgspec does not report map keys, so each entry is converted separately.
    """
    located = _LOCATED.fullmatch(str(error))
    if not located or "[...]" not in located[3]:
        return message
    entries = data = copy.deepcopy(data)
    for field, index in re.findall(r"\.([^.\[]+)|\[(\d+)\]", located[3].partition("[...]")[0]):
        entries = entries[field or int(index)]
    candidates = dict(entries)
    for key, value in candidates.items():
        entries.clear()
        entries[key] = value
        try:
            convert(data)
        except ValueError as entry_error:
            if str(entry_error) == str(error):
                return message.replace("[...]", f".{key}", 1)
    return message


def _describe_type_union(union: str) -> str:
    return " or ".join(_TYPE_NAMES.get(name, name) for name in union.split(" | "))


def _describe_constrained_type(union: str, constraint: str) -> str:
    """Describe a type with its constraint, such as `int` and ` >= 1`."""
    for pattern, description in PATTERN_DESCRIPTIONS.items():
        if constraint == f" matching regex {pattern!r}":
            return description
    if bound := _BOUND.fullmatch(constraint):
        constraint = f" {'with a length ' if bound[1] else ''}of {_BOUNDS[bound[2]]} {bound[3]}"
    return _describe_type_union(union) + constraint

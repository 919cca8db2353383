"""The schema of each command, row and setting at a feature level: all nested fields and their bounds."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

import msgspec
from msgspec import Struct

from statemachine import commands
from statemachine.schema.tables import TABLE_LEVELS, TABLES
from statemachine.settings import codec as settings_codec
from statemachine.versioned_structs import struct_type_at_level

GOLDEN = Path(__file__).parents[1] / "compat" / "golden"
#: JSON Schema keys to omit: annotations that do not constrain a value, and nested fields that are listed separately.
NOT_SAID = frozenset({"title", "description", "$ref", "$defs", "anyOf", "properties", "items"})

#: Category -> type name -> field path (`needs.cpu_slots`, `inputs[].name`) -> allowed values.
Shapes = dict[str, dict[str, dict[str, str]]]


def build_shapes(level: int) -> Shapes:
    """Return all schemas of a feature level."""
    effects = {commands.command_wire_name(kind): kind for kind in get_args(commands.Effect)}
    levels = {name: kind.required_level for name, kind in effects.items()}
    groups = {name: settings_codec.get_setting_type_at_level(name, level) for name in settings_codec.GROUPS}
    known = {
        "commands": (effects, levels),
        "rows": (TABLES, TABLE_LEVELS),
        "settings": (groups, settings_codec.GROUP_LEVELS),
    }
    return {
        what: {
            name: list_nested_fields(struct_type_at_level(kind, level))
            for name, kind in kinds.items()
            if came.get(name, 1) <= level
        }
        for what, (kinds, came) in known.items()
    }


def list_nested_fields(kind: type[Struct]) -> dict[str, str]:
    """Return all nested fields of a Struct, ignoring the names of nested Structs."""
    document = msgspec.json.schema(kind)

    def resolved(node: Any) -> Any:
        return {**document["$defs"][node["$ref"].rpartition("/")[2]], **node} if "$ref" in node else node

    def held(node: Any) -> str:
        listed_below = NOT_SAID | ({"additionalProperties"} if node.get("additionalProperties") else set())
        said = {name: value for name, value in node.items() if name not in listed_below}
        if "propertyNames" in said:
            # The order of these constraints depends on the version of msgspec.
            said["propertyNames"] = dict(sorted(said["propertyNames"].items()))
        return ", ".join(f"{name} {value!r}" for name, value in sorted(said.items()))

    def listed(node: Any, path: str) -> Iterator[tuple[str, str]]:
        parts = [resolved(part) for part in node.get("anyOf", ())]
        yield path, " or ".join(sorted(map(held, parts))) + held(node)
        for part in (node, *parts):
            for name, field in part.get("properties", {}).items():
                yield from listed(resolved(field), f"{path}.{name}" if path else name)
            for name, mark in (("items", "[]"), ("additionalProperties", "{}")):
                if part.get(name):
                    yield from listed(resolved(part[name]), path + mark)

    return dict(listed(resolved(document), ""))


def describe_differences(before: Any, now: Any, where: str = "") -> Iterator[str]:
    """Yield a description of each added, removed or changed field."""
    for name in sorted(before.keys() | now.keys()):
        place = f"{where} {name}".strip()
        if name not in before:
            yield f"{place} is new"
        elif name not in now:
            yield f"{place} is gone"
        elif isinstance(now[name], dict):
            yield from describe_differences(before[name], now[name], place)
        elif before[name] != now[name]:
            yield f"{place} was ({before[name]}) and is ({now[name]})"


def write_shapes(level: int, folder: Path) -> None:
    for what, known in build_shapes(level).items():
        (folder / f"{what}.json").write_text(json.dumps(known, indent=1, sort_keys=True) + "\n")


def read_recorded_shapes(folder: Path) -> Shapes:
    """Read the schemas that `write_shapes` wrote."""
    return {what: json.loads((folder / f"{what}.json").read_text()) for what in ("commands", "rows", "settings")}

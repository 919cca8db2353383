"""Generates the JSON Schema of `ringrift.toml` from the structs that parse the file."""

from __future__ import annotations

from functools import cache
from typing import Any

import msgspec
from msgspec import Struct

from ringrift_cluster.projects.manifest import STAGES
from ringrift_cluster.projects.manifest_tables import (
    OTHER_STAGE_DESCRIPTION,
    STAGE_DESCRIPTIONS,
    TEMPLATE_KEYS,
    ProjectFile,
    StageTomlOptions,
)
from ringrift_cluster.protocol.source_comments import read_field_comments
from ringrift_cluster.protocol.unit_fields import find_quantity
from statemachine.quantities import Quantity
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template

Schema = dict[str, Any]

_DURATION: Schema = {
    "type": "string",
    "pattern": r"^ *([0-9]+(\.[0-9]+)? *[dhmsDHMS][A-Za-z]* *)+$",
    "not": {"pattern": r"^ *[0-9.]+ *M *$"},
    "examples": ["8h"],
}
_SIZE: Schema = {
    "type": "string",
    "pattern": r"^ *[0-9][0-9.,_ ]*([kmgtpeKMGTPE]([iI][bB]?|[bB])|[bB])? *$",
    "examples": ["8GiB"],
}
#: The keys of [loop] that `ringrift.toml` is meant to set. The other fields of a config come from the stages.
_LOOP_TABLES = ("selfplay", "training", "gate")


def build_project_file_schema() -> Schema:
    """Return the JSON Schema of `ringrift.toml`. Every key has a description.

    The keys of a stage are in `definitions.stage`, to which each stage's table refers. There are no other references.
    """
    template_keys = _build_struct_schema(Template)["properties"]
    template_keys["cwd"] |= {
        "default": "{tree}",
        "description": "The working directory of the program. The default is the job's copy of the project.",
    }
    rule = template_keys["outputs"]["items"]
    rule["properties"]["dir"] = {
        "type": "string",
        "description": "A directory inside `{out}`, or a pattern of directories, to use instead of `glob`. Each "
        "directory is stored as one artifact.",
    }
    rule |= {"required": ["kind"], "oneOf": [{"required": ["glob"]}, {"required": ["dir"]}]}
    stage = {
        "type": "object",
        "properties": _build_struct_schema(StageTomlOptions)["properties"]
        | {key: template_keys[key] for key in TEMPLATE_KEYS},
        "additionalProperties": False,
        "anyOf": [{"required": ["run"]}, {"required": ["template"]}],
    }
    config_keys = _build_struct_schema(GameConfig)["properties"]
    loop_tables = {
        name: {key: value for key, value in table.items() if key not in ("required", "default")}
        for name, table in config_keys.items()
        if name in _LOOP_TABLES
    }
    keys = _build_struct_schema(ProjectFile)["properties"]
    for name in ("loop", "loop_on_cpu"):
        keys[name] |= {"properties": loop_tables, "propertyNames": {"enum": [*config_keys]}}

    def stage_table(description: str) -> Schema:
        return {"description": description, "allOf": [{"$ref": "#/definitions/stage"}]}

    return {
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "ringrift.toml",
        "description": "The pipeline of a project: its configs, the command of each stage, and its build.",
        "type": "object",
        "required": ["configs", "evaluation"],
        "dependencies": {name: [*STAGES] for name in STAGE_DESCRIPTIONS if name != "evaluation"},
        "properties": keys | {name: stage_table(text) for name, text in STAGE_DESCRIPTIONS.items()},
        "additionalProperties": stage_table(OTHER_STAGE_DESCRIPTION),
        "definitions": {"stage": stage},
    }


def describe_config_field(path: str) -> str:
    """Return the description of a config's field, such as `training.window_games`, or "" if the path has none."""
    schema = _build_config_schema()
    for name in path.split("."):
        schema = schema.get("properties", {}).get(name, {})
    return str(schema.get("description", ""))


@cache
def _build_config_schema() -> Schema:
    return _build_struct_schema(GameConfig)


def _build_struct_schema(kind: type[Struct]) -> Schema:
    """Return the schema of a struct, with nested structs inlined and the `#:` comments as descriptions."""
    (root,), definitions = msgspec.json.schema_components([kind], ref_template="{name}")
    for struct in _find_struct_types(msgspec.inspect.type_info(kind)):
        properties = definitions[struct.__name__]["properties"]
        for field, comment in read_field_comments(struct).items():
            properties[field]["description"] = comment
        for field, schema in properties.items():
            if quantity := find_quantity(struct, field):
                properties[field] = _allow_units(schema, quantity)

    def inline_references(node: Any) -> Any:
        if isinstance(node, list):
            return [inline_references(child) for child in node]
        if not isinstance(node, dict):
            return node
        node = {**definitions.get(node.get("$ref", ""), {}), **node}
        # TOML has no null, so an optional value is described by its other types.
        options = [option for option in node.pop("anyOf", ()) if option.get("type") != "null"]
        if len(options) == 1:
            node = inline_references(options[0]) | node
        elif options:
            node["anyOf"] = options
        if "pattern" in node:
            node["pattern"] = node["pattern"].removesuffix(r"(?!\n)")  # Not every validator supports lookahead.
        return {
            key: inline_references(value)
            for key, value in node.items()
            if key not in ("$ref", "title") and value is not None
        }

    # Defaults may be tuples or structs, which encoding turns into JSON values.
    return msgspec.json.decode(msgspec.json.encode(inline_references(root)), type=Schema)


def _allow_units(schema: Schema, quantity: Quantity) -> Schema:
    """Return the schema of a field in milliseconds or bytes: a number in its range, or text with a unit."""
    annotations = {key: value for key, value in schema.items() if key in ("description", "default")}
    number_form = {key: value for key, value in schema.items() if key not in annotations}
    if quantity.minimum:
        number_form["not"] = {"exclusiveMinimum": 0, "exclusiveMaximum": quantity.minimum}
    text_form = _DURATION if quantity.dimension == "duration" else _SIZE
    return annotations | {"anyOf": [number_form, text_form]}


def _find_struct_types(node: object) -> set[type[Struct]]:
    """Return the struct types that occur anywhere in a `msgspec.inspect` type."""
    if isinstance(node, Struct):
        children = msgspec.structs.astuple(node)
    elif isinstance(node, tuple):
        children = node
    else:
        return set()
    nested = {struct for child in children for struct in _find_struct_types(child)}
    return nested | {node.cls} if isinstance(node, msgspec.inspect.StructType) else nested

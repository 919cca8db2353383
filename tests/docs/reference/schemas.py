"""Describes the types and units of fields from their JSON Schemas and names."""

from __future__ import annotations

import json
import re
from typing import Any

from tests.docs.reference.markdown import code

Schema = dict[str, Any]
#: Maps a pattern of field names to their unit. The first match applies.
UNITS = {
    r"bytes_per_s$": "bytes per second",
    r"_per_s$": "per second",
    r"_ms$": "ms",
    r"_s$|seconds$": "seconds",
    r"bytes$": "bytes",
    r"_gb$": "GB",
    r"_gib$": "GiB",
    r"cents$": "cents",
    r"percent$": "%",
    r"_milli$|_permille$": "1/1000",
    r"elo\d?$": "Elo",
    r"^games_|(?<!_by)(?<!thousand)_games$": "games",
}
#: Bounds at least this large only protect the wire format, so they would distract the reader.
PRACTICAL_LIMIT = 10**9


def unit(name: str) -> str:
    return next((unit for pattern, unit in UNITS.items() if re.search(pattern, name)), "")


def literal(value: object) -> str:
    """Format a value as JSON in a code span."""
    return code(json.dumps(value, default=str))


def field_description(schema: Schema) -> str:
    """Return the description that a field's annotation gives, or an empty string."""
    variants = (schema, *schema.get("anyOf", ()))
    return next((variant["description"] for variant in variants if "description" in variant), "")


def type_name(schema: Schema, *, link: bool = False) -> str:
    """Describe a schema in a few words. With `link`, a named type links to the heading of that name."""
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        return f"[{name}](#{name.lower()})" if link else name
    if "enum" in schema or "const" in schema:
        return " or ".join(map(code, schema.get("enum") or [schema["const"]]))
    if variants := schema.get("anyOf") or schema.get("oneOf"):
        return " or ".join(dict.fromkeys(type_name(variant, link=link) for variant in variants))
    match schema.get("type"):
        case "array" if isinstance(schema.get("items"), dict):
            return f"list of {type_name(schema['items'], link=link)}"
        case "object" if isinstance(schema.get("additionalProperties"), dict):
            return f"map to {type_name(schema['additionalProperties'], link=link)}"
        case "integer" | "number" if schema.get("maximum", PRACTICAL_LIMIT) < PRACTICAL_LIMIT and "minimum" in schema:
            return f"{schema['type']} ({schema['minimum']:,.10g} to {schema['maximum']:,.10g})"
        case name:
            return str(name or "any")

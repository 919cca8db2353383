"""Describes the types and units of fields from their JSON Schemas and annotations."""

from __future__ import annotations

import json
import re
from typing import Any

from executors.text.units import format_readable_duration, format_readable_size
from statemachine.quantities import GB, GIB, SECOND, Quantity
from tests.docs.reference.markdown import code

Schema = dict[str, Any]
#: The unit of each kind of number that is not a duration or a size, by a pattern of its name. The first match applies.
UNITS = {
    r"_per_s$": "per second",
    r"cents$": "cents",
    r"percent$": "%",
    r"_milli$|_permille$": "1/1000",
    r"elo\d?$": "Elo",
    r"^games_|(?<!_by)(?<!thousand)_games$": "games",
}
QUANTITY_UNITS = {
    ("duration", 1): "ms",
    ("duration", SECOND): "seconds",
    ("size", 1): "bytes",
    ("size", GB): "GB",
    ("size", GIB): "GiB",
}
#: Bounds at least this large only protect the wire format, so they would distract the reader.
PRACTICAL_LIMIT = 10**9


def unit(name: str, quantity: Quantity | None) -> str:
    """Return a field's unit. That of a duration or a size is followed by the range of a number without a unit."""
    if quantity is None:
        return next((unit for pattern, unit in UNITS.items() if re.search(pattern, name)), "")
    format_amount = format_readable_duration if quantity.dimension == "duration" else format_readable_size
    bounds = {"from": quantity.minimum, "up to": quantity.maximum}
    limits = " ".join(f"{word} {format_amount(amount)}" for word, amount in bounds.items() if amount)
    return ", ".join(filter(None, (QUANTITY_UNITS[quantity.dimension, quantity.unit], limits)))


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

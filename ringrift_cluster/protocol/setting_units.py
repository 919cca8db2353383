"""Converts the durations and sizes in a setting between numbers, which are stored, and text such as `8h` or `8GiB`.

A field's name gives its unit: `_ms` or `_bytes`. The conversion follows the setting's type, so that a job parameter
with such a name stays as the user wrote it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

from msgspec import inspect

from executors.text import units
from statemachine.settings import codec as settings_codec

#: Endings of the `_ms` fields that hold a point in time or a cost instead of a duration.
_NOT_DURATIONS = (
    "at_ms",
    "since_ms",
    "launched_ms",
    "ending_ms",
    "queued_ms",
    "started_ms",
    "before_ms",
    "billed_ms",
    "cent_ms",
)

#: Converts one value. The arguments are the field's name, its path and the value.
_Converter = Callable[[str, str, Any], Any]
_get_type_info = cache(inspect.type_info)


def is_duration_field(field: str) -> bool:
    return field.endswith("_ms") and not f"_{field}".endswith(tuple(f"_{ending}" for ending in _NOT_DURATIONS))


def is_size_field(field: str) -> bool:
    return field.endswith("_bytes")


def parse_units(value: Any, kind: Any, path: str = "") -> Any:
    """Return plain data of the type `kind` with its durations and sizes as numbers. Raises ValueError.

    Data that does not fit the type is returned unchanged, for the decoder to reject.
    """
    return _convert_quantities(value, _get_type_info(kind), "", path, parse_quantity)


def parse_setting_units(name: str, value: Any) -> Any:
    """Return the plain data of the setting `name` with its durations and sizes as numbers. Raises ValueError."""
    return parse_units(value, get_setting_type(name))


def format_setting_units(name: str, value: Any) -> Any:
    """Return the plain data of the setting `name` with its durations and sizes as text that parses back exactly."""
    return _convert_quantities(value, _get_type_info(get_setting_type(name)), "", "", _format_quantity)


def list_integer_fields(value: Any, kind: Any, path: str = "") -> list[tuple[str, str, Any]]:
    """Return the name, the path and the unconverted value of each integer field in plain data of the type `kind`."""
    fields = []

    def record_field(field: str, field_path: str, given: Any) -> Any:
        fields.append((field, field_path.lstrip("."), given))
        return given

    _convert_quantities(value, _get_type_info(kind), "", path, record_field)
    return fields


def build_element_path(path: str, element: Any) -> str:
    """Return the path of a list element, which includes the element's name if it has one."""
    return f"{path}.{element['name']}" if isinstance(element, dict) and "name" in element else path


def get_setting_type(name: str) -> Any:
    return settings_codec.GROUPS.get(name.partition("/")[0], Any)


def _convert_quantities(value: Any, kind: inspect.Type, field: str, path: str, convert: _Converter) -> Any:
    """Apply `convert` to each integer field. The values of a map count as values of the field that holds the map."""
    match kind:
        case inspect.Metadata():
            return _convert_quantities(value, kind.type, field, path, convert)
        case inspect.UnionType():
            for member in kind.types:
                value = _convert_quantities(value, member, field, path, convert)
        case inspect.IntType():
            return convert(field, path, value)
        case inspect.StructType() if isinstance(value, dict):
            types = {member.encode_name: member.type for member in kind.fields}
            return {
                name: _convert_quantities(child, types.get(name, inspect.AnyType()), name, f"{path}.{name}", convert)
                for name, child in value.items()
            }
        case inspect.DictType() if isinstance(value, dict):
            return {
                key: _convert_quantities(child, kind.value_type, field, f"{path}.{key}", convert)
                for key, child in value.items()
            }
        case inspect.CollectionType() if isinstance(value, list | tuple):
            return [
                _convert_quantities(child, kind.item_type, field, build_element_path(path, child), convert)
                for child in value
            ]
    return value


def parse_quantity(field: str, path: str, value: Any) -> Any:
    """Convert the text of a duration or size field to a number. Return other values unchanged. Raises ValueError."""
    if not isinstance(value, str):
        return value
    try:
        if is_duration_field(field):
            return round(units.parse_duration_ms(value))
        if is_size_field(field):
            size = units.parse_size(value, base=1024)
            return round(size.amount * size.bytes_per_unit)
    except ValueError as error:
        raise ValueError(f"field `{path.lstrip('.')}` cannot be {value!r}: {error}") from None
    return value


def _format_quantity(field: str, path: str, value: Any) -> Any:
    if not isinstance(value, int) or not value:
        return value
    if is_duration_field(field):
        return units.format_exact_duration(value)
    return units.format_exact_size(value) if is_size_field(field) else value

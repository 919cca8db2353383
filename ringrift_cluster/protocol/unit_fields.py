"""Finds, parses and formats the durations and sizes in a setting, a request or a table of `ringrift.toml`.

The functions take a Struct or plain data, and follow the `Quantity` annotations of its type. A job parameter therefore
stays as the user wrote it, whatever its name. Data that does not fit the type is left for the decoder to reject.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import cache
from types import UnionType
from typing import Annotated, Any, NamedTuple, Union, cast, get_args, get_origin, get_type_hints

from msgspec import Struct, structs

from executors.text import units
from statemachine.quantities import Quantity
from statemachine.settings import codec as settings_codec


class UnitField(NamedTuple):
    """One duration or size in a value."""

    #: The dotted path. It selects an element of a list by the element's name, if there is one.
    path: str
    quantity: Quantity
    is_integer: bool
    #: A number in the field's unit, or text.
    value: Any

    def describe(self) -> str:
        """Return the path and the amount in readable units, such as `work_ms: 7 d`. The value must be a number."""
        return f"{self.path}: {units.format_readable_quantity(self.value, self.quantity)}"


@dataclass
class _Layout:
    """The places in a type that hold a duration or a size. Other fields are omitted, so that walking is fast."""

    quantity: Quantity | None = None
    is_integer: bool = False
    fields: dict[str, _Layout] = field(default_factory=dict)
    map_values: _Layout | None = None
    list_elements: _Layout | None = None


def get_setting_type(name: str) -> Any:
    return settings_codec.GROUPS.get(name.partition("/")[0], Any)


def has_unit_fields(kind: Any) -> bool:
    return _find_layout(kind) is not None


def find_quantity(kind: Any, path: str = "") -> Quantity | None:
    """Return the annotation at a path within a type. A map of durations or sizes has the annotation of its values."""
    layout = _find_layout(kind)
    for step in filter(None, path.split(".")):
        layout = layout and (layout.fields.get(step) or layout.map_values or layout.list_elements)
    return (layout.map_values or layout).quantity if layout else None


def list_unit_fields(value: Any, kind: Any, path: str = "") -> list[UnitField]:
    """Return the durations and sizes in a value of the type `kind`, whose own path is `path`."""
    unit_fields = []

    def record_field(unit_field: UnitField) -> Any:
        unit_fields.append(unit_field)
        return unit_field.value

    _convert_fields(value, _find_layout(kind), path, record_field)
    return unit_fields


def parse_units[T](value: T, kind: Any, path: str = "", *, stored: object = None) -> T:
    """Return a value that a user has written, with its durations and sizes as numbers.

    Raises ValueError for an invalid or ambiguous spelling, and for a number that is outside its range unless the value
    `stored` has the same number in that field.
    """
    stored_numbers = {entry.path: entry.value for entry in list_unit_fields(stored, kind, path)}

    def parse_field(entry: UnitField) -> Any:
        if entry.value == stored_numbers.get(entry.path):
            return stored_numbers[entry.path]
        try:
            return units.parse_quantity(entry.value, entry.quantity, is_integer=entry.is_integer)
        except ValueError as error:
            raise ValueError(f"field `{entry.path}` cannot be {entry.value!r}: {error}") from None

    return cast(T, _convert_fields(value, _find_layout(kind), path, parse_field))


def add_units_to_unusual_numbers[T](value: T, kind: Any) -> T:
    """Return a value that has passed `parse_units` in a form that passes it again, for sending it to a node.

    Each number outside its range becomes text with a unit, also in a Struct, which is then fit only for encoding.
    """

    def add_unit(entry: UnitField) -> Any:
        if isinstance(entry.value, str) or units.is_usual_number(entry.value, entry.quantity):
            return entry.value
        return units.format_exact_quantity(entry.value, entry.quantity)

    return cast(T, _convert_fields(value, _find_layout(kind), "", add_unit))


def format_setting_units(name: str, value: Any) -> Any:
    """Return the plain data of the setting `name` with its milliseconds and bytes as text that parses back exactly."""

    def format_field(entry: UnitField) -> Any:
        needs_unit = isinstance(entry.value, int) and entry.value and entry.quantity.unit == 1
        return units.format_exact_quantity(entry.value, entry.quantity) if needs_unit else entry.value

    return _convert_fields(value, _find_layout(get_setting_type(name)), "", format_field)


def _convert_fields(value: Any, layout: _Layout | None, path: str, convert: Callable[[UnitField], Any]) -> Any:
    """Apply `convert` to each duration and size. A Struct is copied only if one of its fields changes."""
    if layout is None or value is None:
        return value
    if layout.quantity and type(value) in (int, float, str):
        return convert(UnitField(path, layout.quantity, layout.is_integer, value))
    prefix = f"{path}." if path else ""
    if isinstance(value, Struct):
        changes = {}
        for name, field_layout in layout.fields.items():
            old_value = getattr(value, name, None)
            if (
                old_value
                and (new_value := _convert_fields(old_value, field_layout, prefix + name, convert)) != old_value
            ):
                changes[name] = new_value
        return structs.replace(value, **changes) if changes else value
    if isinstance(value, dict):
        return {
            key: _convert_fields(child, layout.fields.get(key, layout.map_values), f"{prefix}{key}", convert)
            for key, child in value.items()
        }
    if isinstance(value, list | tuple):
        return type(value)(
            _convert_fields(element, layout.list_elements, _build_element_path(path, element), convert)
            for element in value
        )
    return value


def _build_element_path(path: str, element: Any) -> str:
    name = element.get("name") if isinstance(element, dict) else getattr(element, "name", None)
    return f"{path}.{name}" if path and name else path


@cache
def _find_layout(hint: Any) -> _Layout | None:
    """Return the layout of a type, or None if it has no durations or sizes. A union combines its members' layouts."""
    layout = _Layout()
    for member, quantity in _iter_union_members(hint, None):
        origin, arguments = get_origin(member), get_args(member)
        if quantity and member in (int, float):
            layout.quantity, layout.is_integer = quantity, member is int
        elif origin is dict:
            layout.map_values = _find_layout(arguments[1])
        elif origin in (list, tuple):
            layout.list_elements = _find_layout(arguments[0])
        elif isinstance(member, type) and issubclass(member, Struct):
            hints = get_type_hints(member, include_extras=True)
            layout.fields |= {name: child for name in member.__struct_fields__ if (child := _find_layout(hints[name]))}
    return None if layout == _Layout() else layout


def _iter_union_members(hint: Any, quantity: Quantity | None) -> Iterator[tuple[Any, Quantity | None]]:
    """Yield each member of a union, or the type itself, with the annotation that applies to it."""
    origin = get_origin(hint)
    if origin is Annotated:
        inner, *annotations = get_args(hint)
        yield from _iter_union_members(inner, next((a for a in annotations if isinstance(a, Quantity)), quantity))
    elif origin in (Union, UnionType):
        for member in get_args(hint):
            yield from _iter_union_members(member, quantity)
    else:
        yield hint, quantity

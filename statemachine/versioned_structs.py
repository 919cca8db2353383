"""Tracks the feature level at which each field was added, and derives the Struct types of older releases."""

from __future__ import annotations

from functools import cache
from types import SimpleNamespace, UnionType
from typing import Any, NamedTuple, Union, get_args, get_origin, get_type_hints

import msgspec
from msgspec import NODEFAULT, UNSET, Struct, field
from msgspec.structs import FieldInfo, asdict, fields

from statemachine.feature_levels import BASE_LEVEL


class SinceLevel(NamedTuple):
    """Annotates a field, or a member of a union, with the rule of `feature_levels` that added it. Default: level 1."""

    level: int


class NarrowerBelowLevel(NamedTuple):
    """Annotates a field whose range a rule of `feature_levels` has widened with its type at the earlier levels."""

    level: int
    earlier_type: Any


@cache
def struct_type_at_level(kind: type[Struct], level: int) -> type[Struct]:
    """Return a Struct type as it was at a feature level, with later fields removed recursively.

    Return the type itself if no fields were added later.
    """
    current_hints = get_type_hints(kind, include_extras=True)
    hints_at_level = {
        name: _convert_type_hint_to_level(hint, level)
        for name, hint in current_hints.items()
        if _read_since_level_annotation(hint) <= level
    }
    if hints_at_level == current_hints:
        return kind
    field_specs = [
        (info.name, hints_at_level[info.name], field(default=info.default, default_factory=info.default_factory))  # type: ignore[call-overload]
        for info in fields(kind)
        if info.name in hints_at_level
    ]
    config = kind.__struct_config__
    return msgspec.defstruct(
        kind.__name__,
        field_specs,
        frozen=config.frozen,
        forbid_unknown_fields=config.forbid_unknown_fields,
        omit_defaults=config.omit_defaults,
        tag_field=config.tag_field,
        tag=config.tag,
        kw_only=True,
    )


def convert_to_feature_level(value: Struct, level: int) -> Struct:
    """Convert a value to its type at a feature level, dropping the fields that were added later."""
    return convert_struct_to_type(value, struct_type_at_level(type(value), level))


def convert_struct_to_type[S: Struct](value: Struct, kind: type[S]) -> S:
    """Convert a value between the types of two feature levels."""
    if type(value) is kind:
        return value
    return msgspec.convert(_omit_unset_fields(value), kind, from_attributes=True)


def _omit_unset_fields(value: Struct) -> SimpleNamespace:
    """msgspec rejects UNSET as the value of an attribute, also in a nested value, but accepts a missing attribute."""
    set_fields = {name: field_value for name, field_value in asdict(value).items() if field_value is not UNSET}
    for name, field_value in set_fields.items():
        if isinstance(field_value, tuple):
            set_fields[name] = tuple(map(_omit_nested_unset_fields, field_value))
        else:
            set_fields[name] = _omit_nested_unset_fields(field_value)
    return SimpleNamespace(**set_fields)


def _omit_nested_unset_fields(value: object) -> object:
    return _omit_unset_fields(value) if isinstance(value, Struct) and UNSET in asdict(value).values() else value


def minimum_feature_level(value: object) -> int:
    """Return the lowest feature level that can represent a value, because all later fields have their defaults.

    Fields count at any depth. Only those that a level has changed are visited, because every proposal passes here.
    """
    if isinstance(value, dict):
        value = tuple(value.values())
    if isinstance(value, (tuple, list)):
        return max(map(minimum_feature_level, value), default=BASE_LEVEL)
    level = BASE_LEVEL
    kind: type = type(value)
    for versioned in _list_versioned_fields(kind):
        field_value = getattr(value, versioned.name)
        if field_value != versioned.default:
            level = max(level, _compute_level_of_field(versioned, field_value))
    return level


class _VersionedField(NamedTuple):
    """A field that a feature level has added or changed, or whose value can contain such a field."""

    name: str
    default: object
    level: int
    #: The type of the field before each level that has allowed more values.
    earlier_types: list[NarrowerBelowLevel]


@cache
def _list_versioned_fields(kind: type) -> list[_VersionedField]:
    if not issubclass(kind, Struct):
        return []
    hints = get_type_hints(kind, include_extras=True)
    versioned_fields = []
    for info in fields(kind):
        hint = hints[info.name]
        level = _read_since_level_annotation(hint)
        if level > BASE_LEVEL or _convert_type_hint_to_level(hint, BASE_LEVEL) != hint:
            earlier_types = [
                NarrowerBelowLevel(wider_level, _convert_type_hint_to_level(hint, wider_level - 1))
                for wider_level in _list_widening_levels(hint)
            ]
            versioned_fields.append(_VersionedField(info.name, read_field_default(info), level, earlier_types))
    return versioned_fields


def read_field_default(info: FieldInfo) -> object:
    """Return the default value of a field, or NODEFAULT if the field is required."""
    return info.default if info.default_factory is NODEFAULT else info.default_factory()


def _list_widening_levels(hint: Any) -> set[int]:
    """Return the levels that have widened a range or added a member to a union, without entering Struct types."""
    narrower = _read_narrower_annotation(hint)
    levels = {narrower.level} if narrower else set()
    for part in get_args(hint):
        levels |= {_read_since_level_annotation(part), *_list_widening_levels(part)}
    return levels - {BASE_LEVEL}


def _compute_level_of_field(versioned: _VersionedField, value: object) -> int:
    level = max(versioned.level, minimum_feature_level(value))
    for narrower in versioned.earlier_types:
        if not _has_type(msgspec.to_builtins(value), narrower.earlier_type):
            level = max(level, narrower.level)
    return level


def reset_later_fields[S: Struct](value: S, level: int) -> S:
    """Return a value in which the fields that a feature level lacks have their defaults."""
    return convert_struct_to_type(convert_to_feature_level(value, level), type(value))


def _has_type(value: object, hint: Any) -> bool:
    try:
        msgspec.convert(value, hint)
    except msgspec.ValidationError:
        return False
    return True


def find_field_above_feature_level(value: Struct, level: int) -> str:
    """Return the dotted path of the first field that a feature level cannot represent, or an empty string."""
    for versioned in _list_versioned_fields(type(value)):
        name = versioned.name
        field_value = getattr(value, name)
        if field_value != versioned.default and _compute_level_of_field(versioned, field_value) > level:
            inner = find_field_above_feature_level(field_value, level) if isinstance(field_value, Struct) else ""
            return f"{name}.{inner}" if inner else name
    return ""


def convert_to_lowest_feature_level(value: Struct) -> Struct:
    """Drop the later fields that have their default values, so that older releases can decode the value."""
    return convert_to_feature_level(value, minimum_feature_level(value))


def _read_since_level_annotation(hint: Any) -> int:
    return max(
        (annotation.level for annotation in getattr(hint, "__metadata__", ()) if isinstance(annotation, SinceLevel)),
        default=BASE_LEVEL,
    )


def _read_narrower_annotation(hint: Any) -> NarrowerBelowLevel | None:
    annotations = getattr(hint, "__metadata__", ())
    return next((annotation for annotation in annotations if isinstance(annotation, NarrowerBelowLevel)), None)


def _convert_type_hint_to_level(hint: Any, level: int) -> Any:
    """Return a type hint with every Struct type in it replaced by that type at a feature level."""
    if isinstance(hint, type) and issubclass(hint, Struct):
        return struct_type_at_level(hint, level)
    narrower = _read_narrower_annotation(hint)
    if narrower is not None and level < narrower.level:
        return narrower.earlier_type
    current_args = get_args(hint)
    args_at_level = tuple(
        _convert_type_hint_to_level(part, level) for part in current_args if _read_since_level_annotation(part) <= level
    )
    if args_at_level == current_args:
        return hint
    origin: Any = Union if isinstance(hint, UnionType) else get_origin(hint)
    return origin[args_at_level]

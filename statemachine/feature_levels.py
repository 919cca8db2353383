"""Since which feature level a field of a setting or a row is known, and a shape as older releases know it."""

from __future__ import annotations

from functools import cache
from itertools import count
from types import UnionType
from typing import Any, NamedTuple, Union, get_args, get_origin, get_type_hints

import msgspec
from msgspec import Struct, field
from msgspec.structs import fields

#: above every level that a cluster can be at
NEWEST = 1_000


class Since(NamedTuple):
    """Annotates a field with the feature level at which it was added; without it that is 1."""

    level: int


@cache
def type_at(kind: type[Struct], level: int) -> type[Struct]:
    """A shape as a release of that level knows it: without the fields that came later, at any depth.

    It is the shape itself where nothing came later.
    """
    now = get_type_hints(kind, include_extras=True)
    then = {name: _as_of(hint, level) for name, hint in now.items() if _since(hint) <= level}
    if then == now:
        return kind
    known = [
        (one.name, then[one.name], field(default=one.default, default_factory=one.default_factory))  # type: ignore[call-overload]
        for one in fields(kind)
        if one.name in then
    ]
    config = kind.__struct_config__
    return msgspec.defstruct(
        kind.__name__,
        known,
        frozen=config.frozen,
        forbid_unknown_fields=config.forbid_unknown_fields,
        omit_defaults=config.omit_defaults,
        tag_field=config.tag_field,
        tag=config.tag,
        kw_only=True,
    )


def as_known_at(value: Struct, level: int) -> Struct:
    """A value as a release of that level holds it."""
    return msgspec.convert(value, type_at(type(value), level), from_attributes=True)


def level_of(value: Struct) -> int:
    """The lowest feature level at which nothing of a value is lost, since what came later is at its default."""
    kind = type(value)
    levels = count(1)
    return next(n for n in levels if msgspec.convert(as_known_at(value, n), kind, from_attributes=True) == value)


def later_field(value: Struct, level: int) -> str:
    """The first field that a release of that level would lose, with a point before a nested one; empty if none."""
    kept = msgspec.convert(as_known_at(value, level), type(value), from_attributes=True)
    for name in value.__struct_fields__:
        if (now := getattr(value, name)) != getattr(kept, name):
            inner = later_field(now, level) if isinstance(now, Struct) else ""
            return f"{name}.{inner}" if inner else name
    return ""


def without_later_defaults(value: Struct) -> Struct:
    """A value without fields that came later than it needs: what an older release may be told and can read."""
    return as_known_at(value, level_of(value))


def _since(hint: Any) -> int:
    return max((one.level for one in getattr(hint, "__metadata__", ()) if isinstance(one, Since)), default=1)


def _as_of(hint: Any, level: int) -> Any:
    """A field's type with the shapes in it as of a level."""
    if isinstance(hint, type) and issubclass(hint, Struct):
        return type_at(hint, level)
    now = get_args(hint)
    then = tuple(_as_of(part, level) for part in now)
    if then == now:
        return hint
    origin: Any = Union if isinstance(hint, UnionType) else get_origin(hint)
    return origin[then]

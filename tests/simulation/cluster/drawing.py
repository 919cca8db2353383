"""Draws settings and commands from their schemas, so that a new field or command is explored without a new action."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping

import msgspec
from msgspec import Struct
from msgspec import inspect as types
from msgspec.structs import replace

#: The chance that an optional field gets another value than its default.
CHANGE_CHANCE = 0.3
#: Larger numbers would only make a run longer.
MAX_NUMBER = 120
#: The factors by which a number in a setting differs from the scenario's value.
FACTORS = (0.5, 2, 3)


def vary_numbers[S: Struct](rng: random.Random, settings: S) -> S:
    """Return settings in which some numbers and switches have other values within their bounds."""
    changes: dict[str, object] = {}
    for field in types.type_info(type(settings)).fields:
        value = getattr(settings, field.name)
        if rng.random() >= CHANGE_CHANCE:
            continue
        if isinstance(field.type, types.BoolType):
            changes[field.name] = not value
        elif isinstance(field.type, types.IntType):
            scaled_values = {int(value * factor) for factor in FACTORS} - {value}
            valid_values = sorted(number for number in scaled_values if _is_within_bounds(number, field.type))
            changes[field.name] = rng.choice(valid_values or [value])
    return replace(settings, **changes)


def _is_within_bounds(number: int, kind: types.IntType) -> bool:
    return (kind.ge is None or number >= kind.ge) and (kind.le is None or number <= kind.le)


class StructDrawer:
    """Draws values that match a schema. A random string names nothing, so `sources` has likely values by field name."""

    def __init__(self, rng: random.Random, sources: Mapping[str, Callable[[], object]]) -> None:
        self._rng = rng
        self._sources = sources

    def draw[S: Struct](self, kind: type[S]) -> S | None:
        """Return a value, or None if a source has produced something that the schema rejects."""
        value = self._draw_struct(types.type_info(kind))
        try:
            return msgspec.msgpack.decode(msgspec.msgpack.encode(value), type=kind)
        except msgspec.ValidationError:
            return None

    def _draw_struct(self, kind: types.StructType) -> Struct:
        values = {}
        for field in kind.fields:
            source = self._sources.get(f"{kind.cls.__name__}.{field.name}") or self._sources.get(field.name)
            if source is not None and (field.required or self._rng.random() < 0.9):
                values[field.name] = source()
            elif field.required or self._rng.random() < CHANGE_CHANCE / 3:
                values[field.name] = self._draw_value(field.type)
        return kind.cls(**values)

    def _draw_value(self, kind: types.Type) -> object:
        rng = self._rng
        match kind:
            case types.StructType():
                return self._draw_struct(kind)
            case types.UnionType():
                return self._draw_value(rng.choice(kind.types))
            case types.VarTupleType():
                return tuple(self._draw_value(kind.item_type) for _ in range(kind.min_length or 1))
            case types.DictType():
                return {self._draw_value(kind.key_type): self._draw_value(kind.value_type)}
            case types.IntType():
                lowest = max(kind.ge or 0, -MAX_NUMBER)
                return rng.randint(lowest, min(MAX_NUMBER if kind.le is None else kind.le, MAX_NUMBER))
            case types.BoolType():
                return rng.random() < 0.5
            case types.EnumType():
                return rng.choice(list(kind.cls))
            case types.LiteralType():
                return rng.choice(kind.values)
            case types.StrType():
                return str(rng.randrange(10))
            case types.NoneType():
                return None
        raise TypeError(f"cannot draw a value of the type {kind}; add a case for it")

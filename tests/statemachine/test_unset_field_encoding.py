"""A field of a later feature level must not change how a row is encoded while that field is unset."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, get_args, get_type_hints

from msgspec import Struct

from statemachine.schema.tables import TABLES
from statemachine.versioned_structs import struct_type_at_level

#: msgspec chooses the header of a map from the number of fields, including unset fields.
MAX_SHORT_HEADER_FIELDS = 15
RELEASED_LEVEL = 3


def nested_structs(hint: Any) -> Iterator[type[Struct]]:
    is_struct = isinstance(hint, type) and issubclass(hint, Struct)
    if is_struct:
        yield hint
    for part in get_type_hints(hint).values() if is_struct else get_args(hint):
        yield from nested_structs(part)


def has_short_header(kind: type[Struct]) -> bool:
    return len(kind.__struct_fields__) + (kind.__struct_config__.tag is not None) <= MAX_SHORT_HEADER_FIELDS


def test_no_row_outgrows_the_map_header_of_the_released_level() -> None:
    kinds = {kind for row_type in TABLES.values() for kind in nested_structs(row_type)}
    assert len(kinds) > len(TABLES)
    outgrown = [
        kind.__name__
        for kind in kinds
        if has_short_header(kind) != has_short_header(struct_type_at_level(kind, RELEASED_LEVEL))
    ]
    assert not outgrown, "replicas of the previous release would compute another digest; nest the new fields"

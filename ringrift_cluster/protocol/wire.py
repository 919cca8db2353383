"""Encodes requests and decodes responses so that the other side can run another release.

Requests, settings and the values in commands refuse unknown fields, which catches a user's misspelling. The same types
must not refuse a field of a later release in a response, or send an unused field to an earlier release.
"""

from __future__ import annotations

from functools import cache
from typing import Any

import msgspec
from msgspec import UNSET, Raw, Struct, inspect

from statemachine.feature_levels import NEWEST
from statemachine.versioned_structs import read_field_default, struct_type_at_level

#: The request header in which a client states the newest feature level whose fields it knows.
FEATURE_LEVEL_HEADER = "ringrift-feature-level"
#: Marks a response whose state may be old, because the node has no leader or is catching up.
STALE_HEADER = "ringrift-stale"

_inspect_type = cache(inspect.type_info)


def encode_request(body: object) -> bytes:
    """Encode a request as JSON, without the fields that have their default values."""
    return msgspec.json.encode(_omit_defaults(body))


def _omit_defaults(value: object) -> object:
    if isinstance(value, dict):
        return {key: _omit_defaults(element) for key, element in value.items()}
    if isinstance(value, (list, tuple)):
        return [_omit_defaults(element) for element in value]
    if not isinstance(value, Struct):
        return value
    config = value.__struct_config__
    data: dict[str, object] = {config.tag_field: config.tag} if config.tag_field else {}
    for name, encoded_name, default in _list_field_defaults(type(value)):
        field_value = getattr(value, name)
        if field_value is not UNSET and field_value != default:
            data[encoded_name] = _omit_defaults(field_value)
    return data


@cache
def _list_field_defaults(kind: type[Struct]) -> list[tuple[str, str, object]]:
    return [(info.name, info.encode_name, read_field_default(info)) for info in msgspec.structs.fields(kind)]


def decode_response[T](body: bytes | str | Raw, kind: type[T]) -> T:
    """Decode a response or a setting's value from it, ignoring unknown fields. Raises a msgspec error.

    Writing such a setting back loses nothing, because a node keeps the fields that are newer than the client.
    """
    try:
        return msgspec.json.decode(body, type=kind)
    except msgspec.ValidationError:
        return msgspec.json.decode(drop_unknown_fields(body, kind), type=kind)


def drop_unknown_fields(body: bytes | str | Raw, kind: Any, level: int = NEWEST) -> bytes:
    """Return JSON without the fields that the type `kind` refuses at a feature level."""
    data = msgspec.json.decode(body)
    _remove_unknown_fields(data, _inspect_type(kind), level)
    return msgspec.json.encode(data)


def _remove_unknown_fields(data: object, node: inspect.Type, level: int) -> None:
    match node, data:
        case inspect.Metadata(type=inner), _:
            _remove_unknown_fields(data, inner, level)
        case inspect.UnionType(types=members), _:
            for member in members:
                _remove_unknown_fields(data, member, level)
        case inspect.CollectionType(item_type=element_type), list(elements):
            for element in elements:
                _remove_unknown_fields(element, element_type, level)
        case inspect.TupleType(item_types=element_types), list(elements):
            for element, element_type in zip(elements, element_types, strict=False):
                _remove_unknown_fields(element, element_type, level)
        case inspect.DictType(value_type=element_type), dict(entries):
            for element in entries.values():
                _remove_unknown_fields(element, element_type, level)
        case inspect.StructType() as struct, dict(entries) if entries.get(struct.tag_field, struct.tag) == struct.tag:
            if struct.forbid_unknown_fields:
                known_names = struct_type_at_level(struct.cls, level).__struct_encode_fields__
                for name in entries.keys() - {struct.tag_field, *known_names}:
                    del entries[name]
            for field in struct.fields:
                _remove_unknown_fields(entries.get(field.encode_name), field.type, level)

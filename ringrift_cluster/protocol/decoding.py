"""Decodes requests into Structs. Field aliases are accepted, and errors for unknown fields list the valid fields."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator
from types import UnionType
from typing import Any, get_args

import msgspec
from msgspec import Struct, inspect

from executors.text import decoder_errors
from executors.text import files as text_files
from executors.text.suggestions import known_names_hint
from ringrift_cluster.compat.names import FIELDS
from ringrift_cluster.protocol.unit_fields import get_setting_type, has_unit_fields, parse_units
from statemachine.errors import UNDECODABLE
from statemachine.settings import codec as settings_codec

#: Maximum number of field aliases that are resolved in one request.
MAX_RENAMED = 8
#: Maximum size of malformed JSON that is parsed a second time to produce a better error message.
MAX_EXPLAINED_BYTES = 1 << 20

_UNKNOWN_FIELD = re.compile(r"Object contains unknown field `(.*?)`(?: - at `\$(.*)`)?", re.DOTALL)
_INVALID_ENUM_VALUE = re.compile(r"Invalid enum value '?(.*?)'?(?: - at `\$(.*)`)?", re.DOTALL)
_STEP = re.compile(r"\.([^.\[]+)|\[(?:\.\.\.|\d+)\]")


class RequestDecodeError(ValueError):
    """A request cannot be decoded. The message gives the reason and, if a field is unknown, the valid fields."""


def decode_json[T](decode: Callable[[bytes], T], raw: bytes, kind: Any) -> T:
    """Decode JSON of type `kind` with `decode`, resolving field aliases. Raises RequestDecodeError."""
    try:
        if json.detect_encoding(raw) != "utf-8":
            # Windows saves files with a byte order mark or as UTF-16, and msgspec reads neither.
            raw = text_files.decode_text(raw).encode()
        return _decode_with_aliases(decode, raw, kind, msgspec.json.decode, msgspec.json.encode)
    except text_files.InvalidTextError as error:
        raise RequestDecodeError(f"JSON is malformed: {error}") from error
    except RequestDecodeError as error:
        if isinstance(error.__cause__, msgspec.ValidationError) or len(raw) > MAX_EXPLAINED_BYTES:
            raise
        try:
            text_files.parse_json(text_files.decode_text(raw))
        except text_files.InvalidTextError as syntax_error:
            raise RequestDecodeError(f"JSON is malformed: {syntax_error}") from error
        raise


def decode_msgpack[T](decode: Callable[[bytes], T], raw: bytes, kind: Any) -> T:
    """Decode msgpack of type `kind` with `decode`, resolving field aliases. Raises RequestDecodeError."""
    return _decode_with_aliases(decode, raw, kind, msgspec.msgpack.decode, msgspec.msgpack.encode)


def wrap_decoder_with_units[T](decode: Callable[[bytes], T], kind: Any, codec: Any) -> Callable[[bytes], T]:
    """Return a decoder that accepts units in durations and sizes, and checks the range of numbers without a unit.

    `codec` is the module of msgspec for the format. The decoder raises the errors of msgspec.
    """

    def parse_or_refuse(value: Any) -> Any:
        try:
            return parse_units(value, kind)
        except ValueError as error:
            raise msgspec.ValidationError(str(error)) from None

    def decode_with_units(raw: bytes) -> T:
        if not has_unit_fields(kind):
            return decode(raw)
        try:
            value = decode(raw)
        except msgspec.ValidationError:
            # Most requests have no units, so only a refused request takes the slower path.
            document = codec.decode(raw)
            converted = parse_or_refuse(document)
            if converted == document:
                raise
            return decode(codec.encode(converted))
        parse_or_refuse(value)
        return value

    return decode_with_units


def decode_untyped_json(raw: bytes) -> Any:
    """Decode JSON as plain data, or return None if it is malformed."""
    try:
        return msgspec.json.decode(raw)
    except UNDECODABLE:
        return None


def coerce_values_to_type[T](values: Any, kind: type[T]) -> T:
    """Convert values that may be strings, such as query parameters or saved JSON tables. Raises RequestDecodeError."""
    return _decode_with_aliases(
        lambda data: msgspec.convert(data, kind, strict=False), values, kind, _return_unchanged, _return_unchanged
    )


def drop_nulls_and_convert_whole_floats(value: Any, depth: int = 0) -> Any:
    """Remove null fields from a JSON value and convert whole-number floats to integers. Raises ValueError."""
    if depth > settings_codec.MAX_DEPTH:
        raise ValueError(f"brackets are nested more than {settings_codec.MAX_DEPTH} levels deep")
    if isinstance(value, dict):
        fields = ((name, child) for name, child in value.items() if child is not None)
        return {name: drop_nulls_and_convert_whole_floats(child, depth + 1) for name, child in fields}
    if isinstance(value, list):
        return [drop_nulls_and_convert_whole_floats(child, depth + 1) for child in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value


def decode_setting(name: str, value: str) -> Struct:
    """Decode a setting's JSON text in its stored form. Raises ValueError, which lists the valid fields."""
    try:
        return settings_codec.decode_setting_json(name, value)
    except ValueError as error:
        if not isinstance(error.__cause__, msgspec.MsgspecError):
            raise
        kind = settings_codec.GROUPS[name.partition("/")[0]]
        raise ValueError(f"setting {name}: {describe_error(error.__cause__, kind)}") from error.__cause__


def decode_written_setting(name: str, text: str, stored: Struct | None = None) -> Struct:
    """Decode the JSON text that a user has written to replace the setting `stored`. Raises ValueError.

    Durations and sizes may have units. A number without a unit must be in its range, or be the stored number.
    """
    value = (
        decode_untyped_json(text.encode()) if settings_codec.nesting_depth(text) <= settings_codec.MAX_DEPTH else None
    )
    if isinstance(value, dict) and settings_codec.drop_removed_fields(name, text) != text:
        raise ValueError(
            f"setting {name}: `failed_checks` no longer exists, because idle machines are returned after `idle_ms`; "
            "omit the field, and set `min_nodes` to keep machines"
        )
    try:
        converted = parse_units(value, get_setting_type(name), stored=stored)
    except ValueError as error:
        raise ValueError(f"setting {name}: {error}") from None
    return decode_setting(name, text if converted == value else msgspec.json.encode(converted).decode())


def describe_error(error: Exception, kind: Any = None, root: str = "$") -> str:
    """Return the message of `decoder_errors.explain`, followed by the names or values that `kind` allows."""
    text = decoder_errors.explain(error, root)
    if match := _UNKNOWN_FIELD.fullmatch(str(error)):
        return text + known_names_hint(
            match[1], _list_field_names_at_path(kind, match[2] or ""), FIELDS.get(match[1], ())
        )
    if match := _INVALID_ENUM_VALUE.fullmatch(str(error)):
        types = _find_types_at_path(kind, match[2] or "")
        allowed_values = _list_allowed_values(types)
        if any(isinstance(node, inspect.IntType) for node in types):
            return f"{text}; expected {' or '.join(['an integer without quotes', *map(repr, allowed_values)])}"
        return text + known_names_hint(match[1], allowed_values)
    return text


def _return_unchanged(data: Any) -> Any:
    return data


def _decode_with_aliases[T](
    decode: Callable[[Any], T], payload: Any, kind: Any, read: Callable[[Any], Any], write: Callable[[Any], Any]
) -> T:
    for _ in range(MAX_RENAMED):
        try:
            return decode(payload)
        except UNDECODABLE as error:
            match = _UNKNOWN_FIELD.fullmatch(str(error))
            canonical_name = (
                _resolve_field_alias(match[1], _list_field_names_at_path(kind, match[2] or "")) if match else ""
            )
            if not match or not canonical_name:
                raise RequestDecodeError(describe_error(error, kind)) from error
            data = read(payload)
            if not _rename_field(data, match[2] or "", match[1], canonical_name):
                raise RequestDecodeError(describe_error(error, kind)) from error
            payload = write(data)
    raise RequestDecodeError(f"too many fields use an alias (limit {MAX_RENAMED}); use the documented field names")


def _resolve_field_alias(name: str, known: list[str]) -> str:
    return next((candidate for candidate in FIELDS.get(name, ()) if candidate in known), "")


def _list_field_names_at_path(kind: Any, path: str) -> list[str]:
    """Return the field names of the objects at `path` within the type `kind`."""
    struct_types = [node for node in _find_types_at_path(kind, path) if isinstance(node, inspect.StructType)]
    return list(dict.fromkeys(field.encode_name for struct in struct_types for field in struct.fields))


def _list_allowed_values(types: list[inspect.Type]) -> list[str]:
    """Return the values of the enums and literals among the types."""
    enums = [str(value.value) for node in types if isinstance(node, inspect.EnumType) for value in node.cls]
    return enums + [str(value) for node in types if isinstance(node, inspect.LiteralType) for value in node.values]


def _find_types_at_path(kind: Any, path: str) -> list[inspect.Type]:
    """Return the types at `path` within the type `kind`, with the members of each union in its place.

    The path uses msgspec's notation without the leading $.
    """
    # msgspec rejects a union of several object types (these have custom decoders), so inspect each member separately.
    kinds = get_args(kind) if isinstance(kind, UnionType) else (kind,)
    nodes: list[inspect.Type] = [inspect.type_info(member) for member in kinds]
    for step in _STEP.finditer(path):
        nodes = [child for node in nodes for child in _find_child_types(node, step[1])]
    return [member for node in nodes for member in _flatten_union(node)]


def _flatten_union(node: inspect.Type) -> Iterator[inspect.Type]:
    """Yield a type without its metadata, or each member if it is a union."""
    if isinstance(node, inspect.Metadata):
        yield from _flatten_union(node.type)
    elif isinstance(node, inspect.UnionType):
        for member in node.types:
            yield from _flatten_union(member)
    else:
        yield node


def _find_child_types(node: inspect.Type, field: str | None) -> Iterator[inspect.Type]:
    """Yield the types of `field`, or the element types of a list or map if `field` is None."""
    for member in _flatten_union(node):
        if field is not None:
            if isinstance(member, inspect.StructType):
                yield from (struct_field.type for struct_field in member.fields if struct_field.encode_name == field)
        elif isinstance(member, inspect.CollectionType):
            yield member.item_type
        elif isinstance(member, inspect.DictType):
            yield member.value_type


def _get_container_elements(data: Any) -> Iterable[Any]:
    """Return the elements of a list or the values of a map. Other data has none, and the decoder rejects it later."""
    if isinstance(data, dict):
        return data.values()
    return data if isinstance(data, list) else ()


def _rename_field(data: Any, path: str, name: str, canonical_name: str) -> bool:
    """Rename the field `name` to `canonical_name` in all objects at `path`. Return False if an object has both fields.

    `board_type` and `num_players` are combined into one config key.
    """
    objects = [data]
    for step in _STEP.finditer(path):
        if step[1] is not None:
            objects = [obj[step[1]] for obj in objects if isinstance(obj, dict) and step[1] in obj]
        else:
            objects = [child for obj in objects for child in _get_container_elements(obj)]
    affected = [obj for obj in objects if isinstance(obj, dict) and name in obj]
    if any(canonical_name in obj or (name == "num_players" and "board_type" not in obj) for obj in affected):
        return False
    for obj in affected:
        if name in ("board_type", "num_players"):
            obj[canonical_name] = f"{obj.pop('board_type')}_{obj.pop('num_players', 2)}p"
        else:
            obj[canonical_name] = obj.pop(name)
    return bool(affected)

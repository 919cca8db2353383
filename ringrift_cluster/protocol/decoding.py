"""Requests read into Structs: other names of a field are taken, and an error names the fields that there are."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from types import UnionType
from typing import Any, TypeVar, get_args

import msgspec
from msgspec import Struct, inspect

from executors.text import files as text_files
from executors.text.suggestions import known_names
from ringrift_cluster.compat.names import FIELDS
from statemachine.errors import UNDECODABLE
from statemachine.feature_levels import NEWEST, type_at
from statemachine.settings import codec as settings_codec
from statemachine.types import HEX, HEX_OR_NOTHING, NAME

T = TypeVar("T")

#: fields of one request that are renamed
MAX_RENAMED = 8
#: bytes of JSON that are read once more to say what is wrong with it
MAX_EXPLAINED_BYTES = 1 << 20
#: the patterns of texts, as people say them
PATTERN_WORDS = {
    NAME: "a name (letters, digits and . _ : @ / + -, the first a letter or digit)",
    HEX: "a sha256 (64 digits of lower-case hex)",
    HEX_OR_NOTHING: "a sha256 (64 digits of lower-case hex)",
}

_UNKNOWN = re.compile(r"Object contains unknown field `(.*?)`(?: - at `\$(.*)`)?", re.DOTALL)
_UNKNOWN_WORD = re.compile(r"Invalid enum value '?(.*?)'?(?: - at `\$(.*)`)?", re.DOTALL)
_STEP = re.compile(r"\.([^.\[]+)|\[(?:\.\.\.|\d+)\]")


class Undecodable(ValueError):  # noqa: N818 - it is an answer
    """A request that cannot be read; the text says why, and which fields there are."""


def decode_json(decode: Callable[[bytes], T], raw: bytes, kind: Any) -> T:
    """What `decode` makes of JSON that should be of this type. Raises Undecodable."""
    try:
        return _decoded(decode, raw, kind, msgspec.json.decode, msgspec.json.encode)
    except Undecodable as error:
        if isinstance(error.__cause__, msgspec.ValidationError) or len(raw) > MAX_EXPLAINED_BYTES:
            raise
        try:
            text_files.parse_json(text_files.decode(raw))
        except text_files.BadText as found:
            raise Undecodable(f"JSON is malformed: {found}") from error
        if text_files.is_marked(raw):
            raise Undecodable("JSON begins with a byte order mark; save or send it as UTF-8 without one") from error
        raise


def decode_msgpack(decode: Callable[[bytes], T], raw: bytes, kind: Any) -> T:
    """The same for msgpack."""
    return _decoded(decode, raw, kind, msgspec.msgpack.decode, msgspec.msgpack.encode)


def decode_plain(raw: bytes) -> Any:
    """JSON as plain data; None when it is none."""
    try:
        return msgspec.json.decode(raw)
    except UNDECODABLE:
        return None


def decode_values(given: Any, kind: type[T]) -> T:
    """Values that may be texts, as in a query and in tables saved as JSON. Raises Undecodable."""
    return _decoded(lambda data: msgspec.convert(data, kind, strict=False), given, kind, _same, _same)


def decode_setting(name: str, value: str, level: int = NEWEST) -> Struct:
    """`setting_texts.decode` with the known fields in its error. Raises ValueError."""
    try:
        return settings_codec.decode(name, value, level)
    except ValueError as error:
        if not isinstance(error.__cause__, msgspec.MsgspecError):
            raise
        kind = type_at(settings_codec.GROUPS[name.partition("/")[0]], level)
        raise ValueError(f"setting {name}: {describe_error(error.__cause__, kind)}") from error.__cause__


def describe_error(error: Exception, kind: Any = None) -> str:
    """What is wrong with something that cannot be decoded as `kind`, without regular expressions."""
    text = str(error)
    if found := _UNKNOWN.fullmatch(text):
        return text + known_names(found[1], _fields(kind, found[2] or ""), FIELDS.get(found[1], ()))
    if found := _UNKNOWN_WORD.fullmatch(text):
        return text + known_names(found[1], _words(kind, found[2] or ""))
    for pattern, words in PATTERN_WORDS.items():
        text = text.replace(f"`str` matching regex {pattern!r}", words)
    return text


def _same(data: Any) -> Any:
    return data


def _decoded(
    decode: Callable[[Any], T], given: Any, kind: Any, read: Callable[[Any], Any], write: Callable[[Any], Any]
) -> T:
    for _ in range(MAX_RENAMED):
        try:
            return decode(given)
        except UNDECODABLE as error:
            found = _UNKNOWN.fullmatch(str(error))
            meant = _meant(found[1], _fields(kind, found[2] or "")) if found else ""
            if not found or not meant:
                raise Undecodable(describe_error(error, kind)) from error
            data = read(given)
            if not _rename(data, found[2] or "", found[1], meant):
                raise Undecodable(describe_error(error, kind)) from error
            given = write(data)
    raise Undecodable(f"over {MAX_RENAMED} fields have other names than here")


def _meant(name: str, known: list[str]) -> str:
    return next((one for one in FIELDS.get(name, ()) if one in known), "")


def _fields(kind: Any, path: str) -> list[str]:
    """The fields of the objects that stand at a place of a type."""
    found = [struct for node in _at(kind, path) for struct in _structs(node)]
    return list(dict.fromkeys(field.encode_name for struct in found for field in struct.fields))


def _words(kind: Any, path: str) -> list[str]:
    """The words that may stand at a place of a type."""
    found = [one for node in _at(kind, path) for one in _members(node)]
    enums = [str(word.value) for one in found if isinstance(one, inspect.EnumType) for word in one.cls]
    return enums + [str(word) for one in found if isinstance(one, inspect.LiteralType) for word in one.values]


def _at(kind: Any, path: str) -> list[inspect.Type]:
    """What stands at a place (in msgspec's words, without its $) of a type."""
    if kind is None:
        return []
    # Several objects in one union are read by functions of their own, and msgspec would not take them together.
    kinds = get_args(kind) if isinstance(kind, UnionType) else (kind,)
    nodes: list[inspect.Type] = [inspect.type_info(one) for one in kinds]
    for step in _STEP.finditer(path):
        nodes = [below for node in nodes for below in _below(node, step[1])]
    return nodes


def _members(node: inspect.Type) -> Iterator[inspect.Type]:
    """A type without what is said about it, a union as its members."""
    if isinstance(node, inspect.Metadata):
        yield from _members(node.type)
    elif isinstance(node, inspect.UnionType):
        for one in node.types:
            yield from _members(one)
    else:
        yield node


def _structs(node: inspect.Type) -> Iterator[inspect.StructType]:
    return (one for one in _members(node) if isinstance(one, inspect.StructType))


def _below(node: inspect.Type, field: str | None) -> Iterator[inspect.Type]:
    """What stands under a field, or (None) what a list or a map holds."""
    for one in _members(node):
        if field is not None:
            if isinstance(one, inspect.StructType):
                yield from (known.type for known in one.fields if known.encode_name == field)
        elif isinstance(one, inspect.CollectionType):
            yield one.item_type
        elif isinstance(one, inspect.DictType):
            yield one.value_type


def _items(data: Any) -> Iterable[Any]:
    """What a list or a map holds; nothing of anything else, which the decoder refuses later."""
    if isinstance(data, dict):
        return data.values()
    return data if isinstance(data, list) else ()


def _rename(data: Any, path: str, name: str, meant: str) -> bool:
    """Rename a field of all objects at a place of plain data; False when one of them has the other field too.

    A board and its seats make a config.
    """
    objects = [data]
    for step in _STEP.finditer(path):
        if step[1] is not None:
            objects = [one[step[1]] for one in objects if isinstance(one, dict) and step[1] in one]
        else:
            objects = [below for one in objects for below in _items(one)]
    concerned = [one for one in objects if isinstance(one, dict) and name in one]
    if any(meant in one or (name == "num_players" and "board_type" not in one) for one in concerned):
        return False
    for one in concerned:
        if name in ("board_type", "num_players"):
            one[meant] = f"{one.pop('board_type')}_{one.pop('num_players', 2)}p"
        else:
            one[meant] = one.pop(name)
    return bool(concerned)

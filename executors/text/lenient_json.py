"""Reads JSON that is not quite standard, as programs write it, and writes standard JSON.

Python's `json` writes NaN and Infinity, which a loss may become, and unpaired surrogates, which stand for file names
that are not text. Other programs begin a file with a byte order mark, or write counts as floats or as text.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Mapping
from typing import Any, TypeVar

import msgspec

from executors.text import files as text_files
from executors.text import numbers
from statemachine.errors import UNDECODABLE

T = TypeVar("T")

#: in this field 3.0 stays as it was written
METRICS = "metrics"
#: in these fields texts are read as whole numbers
COUNTS = ("counts", "total")


def decoder(kind: type[T]) -> Callable[[bytes], T]:
    """A function that decodes a type from such JSON. It raises the errors of msgspec (UNDECODABLE)."""
    decode = msgspec.json.Decoder(kind).decode

    def read(data: bytes) -> T:
        try:
            return decode(data)
        except UNDECODABLE:
            try:
                value = json.loads(text_files.decode(data, "surrogatepass"))
            except (ValueError, RecursionError):
                value = None
            if value is None:
                raise  # it is no JSON at all, and the error of msgspec says where
        value = _with_counts(value)
        try:
            return decode(dumps(value, whole=True))
        except msgspec.ValidationError as error:
            raise msgspec.ValidationError(f"{error}{_no_count(value)}") from None

    return read


def _with_counts(value: Any) -> Any:
    """The same value, in whose counts texts such as 12,345 are whole numbers."""
    if isinstance(value, list):
        return [_with_counts(item) for item in value]
    if not isinstance(value, dict):
        return value
    return {
        key: {name: _count(text) for name, text in inner.items()}
        if key in COUNTS and isinstance(inner, dict)
        else _with_counts(inner)
        for key, inner in value.items()
    }


def _count(value: Any) -> Any:
    whole = numbers.count(value) if isinstance(value, str) else None
    return value if whole is None else whole


def _no_count(value: Any) -> str:
    """Names the first count that is no whole number, since msgspec names its field alone."""
    counts = value.get("counts") if isinstance(value, dict) else None
    for name, found in counts.items() if isinstance(counts, dict) else ():
        if not isinstance(found, int) and not (isinstance(found, float) and found.is_integer()):
            return f": {name} is {found!r}"
    return ""


def dumps(value: Any, *, whole: bool = False, indent: int | None = None) -> bytes:
    """Encode a value, with NaN and Infinity as text. With `whole`, counts that were written as 3.0 become 3."""
    return json.dumps(_plain(value, whole), allow_nan=False, indent=indent).encode()


def _plain(value: Any, whole: bool) -> Any:
    match value:
        case float():
            if not math.isfinite(value):
                return repr(value)
            return int(value) if whole and value.is_integer() else value
        case str():
            return value.encode("utf-8", "replace").decode()
        case Mapping():
            return {_plain(k, False): _plain(v, whole and k != METRICS) for k, v in value.items()}
        case list() | tuple():
            return [_plain(item, whole) for item in value]
    return value

"""Reads the slightly nonstandard JSON that programs often produce, and writes standard JSON.

Python's `json` module writes NaN and Infinity (for example, for a diverged loss) and unpaired surrogates (for
undecodable file names). Other programs start a file with a byte order mark, or write counts as floats or strings.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from executors.text import files as text_files
from executors.text import numbers
from statemachine.errors import UNDECODABLE

#: The field in which whole floats such as 3.0 are not converted to integers.
METRICS = "metrics"
#: The fields in which numeric strings are converted to integers.
COUNTS = ("counts", "total")


def create_lenient_decoder[T](kind: type[T]) -> Callable[[bytes], T]:
    """Return a function that decodes lenient JSON into `kind`. The function raises msgspec errors (`UNDECODABLE`)."""
    decode = msgspec.json.Decoder(kind).decode

    def read(data: bytes) -> T:
        try:
            return decode(data)
        except UNDECODABLE:
            try:
                value = json.loads(text_files.decode_text(data, "surrogatepass"))
            except ValueError, RecursionError:
                value = None
            if value is None:
                raise  # The data is not JSON at all, and msgspec's error gives the position.
        value = _convert_count_strings_to_ints(value)
        try:
            return decode(dumps(value, whole=True))
        except msgspec.ValidationError as error:
            raise msgspec.ValidationError(f"{error}{_describe_invalid_count(value)}") from None

    return read


def _convert_count_strings_to_ints(value: Any) -> Any:
    """Return a copy of `value` in which count strings such as "12,345" are converted to integers."""
    if isinstance(value, list):
        return [_convert_count_strings_to_ints(item) for item in value]
    if not isinstance(value, dict):
        return value
    converted = {}
    for key, inner in value.items():
        if key in COUNTS and isinstance(inner, dict):
            converted[key] = {name: _parse_count_if_valid(text) for name, text in inner.items()}
        else:
            converted[key] = _convert_count_strings_to_ints(inner)
    return converted


def _parse_count_if_valid(value: Any) -> Any:
    count = numbers.parse_count(value) if isinstance(value, str) else None
    return value if count is None else count


def _describe_invalid_count(value: Any) -> str:
    """Return an error suffix that identifies the first non-integer count, because msgspec names only the field."""
    counts = value.get("counts") if isinstance(value, dict) else None
    if not isinstance(counts, dict):
        return ""
    for name, count in counts.items():
        if not isinstance(count, int) and not (isinstance(count, float) and count.is_integer()):
            return f": {name} is {count!r}"
    return ""


def dumps(value: Any, *, whole: bool = False, indent: int | None = None) -> bytes:
    """Encode a value as JSON, with NaN and Infinity as strings. If `whole` is set, counts such as 3.0 become 3."""
    return json.dumps(_sanitize_numbers(value, whole), allow_nan=False, indent=indent).encode()


def _sanitize_numbers(value: Any, whole: bool) -> Any:
    match value:
        case float():
            if not math.isfinite(value):
                return repr(value)
            return int(value) if whole and value.is_integer() else value
        case str():
            return value.encode("utf-8", "replace").decode()
        case Mapping():
            return {_sanitize_numbers(k, False): _sanitize_numbers(v, whole and k != METRICS) for k, v in value.items()}
        case list() | tuple():
            return [_sanitize_numbers(item, whole) for item in value]
    return value

"""Encodes and decodes JSON with the C core of `json`, whose own import would add half to the CPU time of a shim.

The shim imports this module, so its rules apply here too.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_json = __import__("_json")


class _DecoderSettings:
    """The attributes of `json.JSONDecoder` that the scanner reads."""

    strict = True
    object_hook = object_pairs_hook = None
    parse_int = int
    parse_float = parse_constant = float


def decode(text: str) -> Any:
    """Like `json.loads`. Raises ValueError."""
    text = text.strip(" \t\n\r")
    try:
        value, end = _json.make_scanner(_DecoderSettings)(text, 0)
    except (StopIteration, SystemError) as error:  # Python 3.10 and 3.11 cannot build their error without `json`.
        raise ValueError("invalid JSON") from error
    if end < len(text):
        raise ValueError(f"invalid JSON: unexpected text at character {end}")
    return value


def encode(value: Any) -> str:
    """Like `json.dumps`, for values that consist of JSON's own types."""
    encoder = _json.make_encoder(None, None, _json.encode_basestring_ascii, None, ": ", ", ", False, False, True)
    return "".join(encoder(value, 0))

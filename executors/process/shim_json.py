"""Encodes and decodes JSON with the C core of `json`, whose own import would add half to the CPU time of a shim.

That core is private, and an SSH host can have any Python. `json` therefore repeats each call that fails, which also
gives invalid input its usual error. The shim imports this module, so its rules apply here too.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class _DecoderSettings:
    """The attributes of `json.JSONDecoder` that the scanner reads."""

    strict = True
    array_hook = object_hook = object_pairs_hook = None
    parse_int = int
    parse_float = parse_constant = float


def decode(text: str) -> Any:
    """Like `json.loads`."""
    try:
        value, end = __import__("_json").make_scanner(_DecoderSettings)(text, 0)
        if not text[end:].strip(" \t\n\r"):
            return value
    except (ImportError, AttributeError, TypeError, StopIteration, SystemError):
        pass  # Python 3.10 and 3.11 raise SystemError for invalid input unless `json` has been imported.
    import json

    return json.loads(text)


def encode(value: Any) -> str:
    """Like `json.dumps`."""
    try:
        core = __import__("_json")
        encoder = core.make_encoder(None, None, core.encode_basestring_ascii, None, ": ", ", ", False, False, True)
        return "".join(encoder(value, 0))
    except (ImportError, AttributeError, TypeError):
        import json

        return json.dumps(value)

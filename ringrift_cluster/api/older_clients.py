"""Reads a client's feature level, and encodes responses without the fields that its release would refuse."""

from __future__ import annotations

import msgspec

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.operations.settings.hidden_fields import has_refused_fields
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.wire import FEATURE_LEVEL_HEADER, drop_unknown_fields
from statemachine.errors import Code
from statemachine.feature_levels import BASE_LEVEL, SUPPORTED_FEATURE_LEVEL

_HEADER = FEATURE_LEVEL_HEADER.encode()
#: The newest level from before the header existed. A program without the header may know no later field.
_LEVEL_BEFORE_HEADER = 6


def read_client_level(call: RequestContext) -> int:
    """Return the newest feature level that both the client and this node know. Raises Problem."""
    text = call.headers.get(_HEADER)
    if text is None:
        return SUPPORTED_FEATURE_LEVEL
    if not text.isdigit() or len(text) > 9 or int(text) < BASE_LEVEL:
        raise Problem(
            Code.INVALID,
            f"invalid Ringrift-Feature-Level header {call.header(_HEADER)[:20]!r}: expected a positive integer; "
            f"send {SUPPORTED_FEATURE_LEVEL} to get all fields of this release",
        )
    return min(int(text), SUPPORTED_FEATURE_LEVEL)


def read_writer_level(call: RequestContext) -> int:
    """Return the level above which a write keeps the stored fields that it omits. Raises Problem."""
    return read_client_level(call) if _HEADER in call.headers else _LEVEL_BEFORE_HEADER


def encode_response(result: object, level: int) -> bytes:
    """Encode a response as JSON, without the fields that a client of this level would refuse."""
    body = msgspec.json.encode(result)
    kind: type = type(result)
    if level < SUPPORTED_FEATURE_LEVEL and has_refused_fields(kind, level):
        return drop_unknown_fields(body, kind, level)
    return body
